//! The Kerberos backend that uses the system's GSSAPI library.

mod credential;

use crate::codes::{Side, refusal};
use crate::{Answer, Binding, Client, Error, Refusal, Result, SERVICE, Step};
use credential::Usage;
use libgssapi::context::{ClientCtx, CtxFlags, SecurityContext, ServerCtx};
use libgssapi::credential::Cred;
use libgssapi::name::Name;
use libgssapi::oid::{
    GSS_MECH_KRB5, GSS_MECH_SPNEGO, GSS_NT_HOSTBASED_SERVICE, GSS_NT_KRB5_PRINCIPAL,
    GSS_NT_USER_NAME,
};
use libgssapi_sys::GSS_C_CHANNEL_BOUND_FLAG;
use std::path::Path;
use std::time::SystemTime;

pub struct Initiator {
    context: ClientCtx,
    binding: Binding,
    /// The client's credential, kept to diagnose a realm mismatch.
    ticket: Cred,
    service: Name,
}

impl Initiator {
    pub fn new(host: &str, ccache: Option<&Path>, binding: &Binding) -> Result<Initiator> {
        let failed = |error| failure(Side::Initiator, error);
        let service = format!("{SERVICE}@{host}");
        let service =
            Name::new(service.as_bytes(), Some(GSS_NT_HOSTBASED_SERVICE)).map_err(failed)?;
        let ticket =
            credential::acquire(Usage::Initiate(ccache), &[GSS_MECH_KRB5]).map_err(failed)?;
        // Without mutual authentication the context would complete before the server is verified.
        let flags = CtxFlags::GSS_C_MUTUAL_FLAG | CtxFlags::GSS_C_INTEG_FLAG;
        let target = service.duplicate().map_err(failed)?;
        let context = ClientCtx::new(Some(ticket.clone()), target, flags, Some(GSS_MECH_KRB5));
        Ok(Initiator { context, binding: binding.clone(), ticket, service })
    }

    pub fn step(&mut self, token: Option<&[u8]>) -> Result<Step> {
        let failed = |error| failure(Side::Initiator, error);
        let reply = self.context.step(token, Some(self.binding.bytes())).map_err(|error| {
            let error = failed(error);
            if error.refusal() == Refusal::UnknownService && self.is_cross_realm() {
                return Error::new(Refusal::WrongRealm, error.detail().to_owned());
            }
            error
        })?;
        let reply = reply.map(|token| token.to_vec());
        if !self.context.is_complete() {
            return Ok(Step::Send(reply.unwrap_or_default()));
        }
        let flags = self.context.flags().map_err(failed)?;
        if !flags.contains(CtxFlags::GSS_C_MUTUAL_FLAG) {
            return Err(Error::new(Refusal::ServerUnproven, String::new()));
        }
        Ok(Step::Done(reply))
    }

    /// Whether the ticket's realm differs from the server's according to `krb5.conf`. A KDC returns
    /// the same error for an unknown service and for an unreachable realm.
    fn is_cross_realm(&self) -> bool {
        let realm = |name: Name| text(&name).ok()?.rsplit_once('@').map(|(_, r)| r.to_owned());
        let server = self.service.canonicalize(Some(GSS_MECH_KRB5)).ok().and_then(realm);
        let client = self.ticket.name().ok().and_then(realm);
        matches!((client, server), (Some(ours), Some(theirs)) if !theirs.is_empty() && theirs != ours)
    }
}

pub struct Acceptor {
    context: ServerCtx,
    binding: Option<Binding>,
    /// Whether clients must supply a channel binding.
    is_binding_needed: bool,
}

impl Acceptor {
    pub fn new(keytab: Option<&Path>, binding: &Binding) -> Result<Acceptor> {
        let key = credential::acquire(Usage::Accept(SERVICE, keytab), &[GSS_MECH_KRB5]);
        Acceptor::with(key, Some(binding), true)
    }

    pub fn http(keytab: Option<&Path>, binding: Option<&Binding>) -> Result<Acceptor> {
        let mechanisms = [GSS_MECH_KRB5, GSS_MECH_SPNEGO];
        let key = credential::acquire(Usage::Accept("HTTP", keytab), &mechanisms);
        Acceptor::with(key, binding, false)
    }

    fn with(
        key: std::result::Result<Cred, libgssapi::error::Error>,
        binding: Option<&Binding>,
        is_binding_needed: bool,
    ) -> Result<Acceptor> {
        let key = key.map_err(|error| failure(Side::Keytab, error))?;
        let context = ServerCtx::new(Some(key));
        Ok(Acceptor { context, binding: binding.cloned(), is_binding_needed })
    }

    pub fn step(&mut self, token: &[u8]) -> Result<Answer> {
        let failed = |error| failure(Side::Acceptor, error);
        let binding = self.binding.as_ref().map(Binding::bytes);
        let reply = self.context.step(token, binding).map_err(failed)?;
        let token = reply.map(|token| token.to_vec());
        if !self.context.is_complete() {
            return Ok(Answer::Send(token.unwrap_or_default()));
        }
        // MIT accepts a client without a channel binding and reports that only through this flag.
        let flags = self.context.flags().map_err(failed)?;
        if self.is_binding_needed && flags.bits() & GSS_C_CHANNEL_BOUND_FLAG == 0 {
            return Err(Error::new(Refusal::OtherChannel, "no channel binding".to_owned()));
        }
        // SPNEGO may negotiate another installed mechanism, whose names are not principals.
        if self.context.mechanism().map_err(failed)? != GSS_MECH_KRB5 {
            return Err(Error::new(Refusal::Malformed, "negotiated another mechanism".to_owned()));
        }
        let principal = text(&self.context.source_name().map_err(failed)?)?;
        let until = SystemTime::now() + self.context.lifetime().map_err(failed)?;
        Ok(Answer::Done { client: Client { principal, until }, token })
    }
}

/// Finds the default realm by canonicalizing a user name that has none.
pub fn default_realm() -> Result<String> {
    let failed = |error| failure(Side::Keytab, error);
    let user = Name::new(b"user", Some(GSS_NT_USER_NAME)).map_err(failed)?;
    let user = text(&user.canonicalize(Some(GSS_MECH_KRB5)).map_err(failed)?)?;
    Ok(user.trim_start_matches("user@").to_owned())
}

/// A principal that no rule matches is an error in GSSAPI, like one that cannot be parsed.
pub fn auth_to_local(principal: &str) -> Option<String> {
    let name = Name::new(principal.as_bytes(), Some(GSS_NT_KRB5_PRINCIPAL)).ok()?;
    String::from_utf8(name.local_name(Some(GSS_MECH_KRB5)).ok()?.to_vec()).ok()
}

fn text(name: &Name) -> Result<String> {
    let bytes = name.display_name().map_err(|error| failure(Side::Acceptor, error))?;
    let name = String::from_utf8(bytes.to_vec());
    name.map_err(|_| Error::new(Refusal::Other, "the name is not UTF-8".to_owned()))
}

fn failure(side: Side, error: libgssapi::error::Error) -> Error {
    /// MIT's generic prefix before the actual cause.
    const EMPTY: &str = "Unspecified GSS failure.  Minor code may provide more information (";
    let detail = error.to_string();
    let cause = detail.strip_prefix(EMPTY).and_then(|cause| cause.strip_suffix(')'));
    Error::new(refusal(side, error.major, error.minor), cause.unwrap_or(&detail).to_owned())
}
