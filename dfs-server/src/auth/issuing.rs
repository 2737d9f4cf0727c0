//! Issues certificates to members: for an invitation, for a Kerberos ticket, and as renewals.

use super::authority::{self, Kind};
use super::{HttpUser, Member, Security, UNAUTHENTICATED, machine, no_program, now, seconds};
use dfs_core::{Code, FsError, Result};
use dfs_tls::{Pin, VerifiedTicket, digest};
use rustls::pki_types::CertificateDer;
use std::sync::PoisonError;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The lifetime of client certificates. Clients renew them earlier.
const CERTIFIED: Duration = Duration::from_secs(90 * 24 * 3600);

/// A certificate for a client.
pub struct IssuedCertificate {
    /// The member name.
    pub name: String,
    /// The certificate.
    pub certificate: CertificateDer<'static>,
    /// The CA certificate.
    pub authority: CertificateDer<'static>,
}

impl Security {
    /// Exchanges an invitation for a certificate. A client that lost the reply may retry with the
    /// same key. `store` says that the caller is a file store.
    pub fn join(&self, secret: &[u8], request: &[u8], store: bool) -> Result<IssuedCertificate> {
        self.join_as(secret, request, (store, false)).map(|(certified, _)| certified)
    }

    /// Like [`join`](Security::join). A caller that `is_server` may also become a name server,
    /// and then gets the private key of the CA.
    pub(crate) fn join_as(
        &self,
        secret: &[u8],
        request: &[u8],
        (store, is_server): (bool, bool),
    ) -> Result<(IssuedCertificate, Option<Vec<u8>>)> {
        let mut authority_key = None;
        let joined = self.certify(request, |key| {
            let member = self.members.redeem(&digest(secret), &digest(key.spki()), now())?;
            let refused = |text| Err(FsError::new(Code::NotPermitted, text));
            match (member.is_name_server(), member.rights.store) {
                (true, _) if is_server => authority_key = Some(self.authority.key()),
                (true, _) => return refused("this invitation is for a name server: use --join"),
                (_, false) if store => {
                    return refused("this invitation is for a client: `dfs login LINE`");
                }
                (_, true) if !store => {
                    return refused("this invitation is for a file store: `dfs-server join LINE`");
                }
                _ => {}
            }
            Ok((member, SystemTime::now() + CERTIFIED))
        });
        if store {
            // Other stores must recognize its certificate as soon as it connects.
            self.reload_members();
        }
        let joined = self.audit.outcome("join", UNAUTHENTICATED, joined, |it| it.name.clone());
        Ok((joined?, authority_key))
    }

    /// Exchanges a Kerberos ticket, bound to this connection, for a certificate. Also returns the
    /// token that authenticates the server. Blocks on a helper process.
    pub fn ticket(
        &self,
        token: &[u8],
        binding: &[u8],
        request: &[u8],
    ) -> Result<(IssuedCertificate, Vec<u8>)> {
        let certified =
            VerifiedTicket::verify(token, binding).map_err(no_program).and_then(|shown| {
                let certified = self.certify(request, |_| {
                    let until = UNIX_EPOCH + Duration::from_secs(shown.until);
                    let member = self.member_of(&shown)?;
                    Ok((member, until.min(SystemTime::now() + CERTIFIED)))
                });
                Ok((certified?, shown.token))
            });
        self.audit
            .outcome("ticket", UNAUTHENTICATED, certified, |(certified, _)| certified.name.clone())
    }

    /// Authenticates an HTTP request by its Kerberos ticket. Also returns the token that
    /// authenticates the server. Blocks on a helper process.
    pub fn over_http(&self, token: &[u8]) -> Result<(HttpUser, Vec<u8>)> {
        let shown = VerifiedTicket::verify_http(token).map_err(no_program)?;
        let Member { name, rights, .. } = self.member_of(&shown)?;
        let (speaker, reach) = self.reach(&rights)?;
        let who = speaker.admit(machine::user(&shown.user)?, reach);
        Ok((HttpUser { name, who, admin: rights.admin }, shown.token))
    }

    /// Renews a member's certificate.
    pub fn renew(&self, name: &str, request: &[u8]) -> Result<IssuedCertificate> {
        let renewed = self.certify(request, |_| {
            let member = self.members.get(name)?;
            if member.is_external() {
                let text = "your certificate expires with your Kerberos ticket: \
                            `kinit`, then `dfs login --krb5`";
                return Err(FsError::new(Code::NotPermitted, text));
            }
            Ok((member, SystemTime::now() + CERTIFIED))
        });
        self.audit.outcome("renew", name, renewed, |certified| certified.name.clone())
    }

    /// Issues a certificate for the key of `request`. `find` returns the member and the expiry.
    fn certify(
        &self,
        request: &[u8],
        find: impl FnOnce(&authority::Key) -> Result<(Member, SystemTime)>,
    ) -> Result<IssuedCertificate> {
        let _alone = self.joining.lock().unwrap_or_else(PoisonError::into_inner);
        let key = authority::key_of(request)?;
        let (mut member, until) = find(&key)?;
        let kind = if member.rights.store { Kind::Store } else { Kind::Client };
        let certificate = self.authority.certify((&member.name, kind), &key, until)?;
        member.add_certificate(&Pin::of(&certificate), seconds(until), now());
        self.members.put(&member)?;
        let authority = self.authority.certificate().clone();
        Ok(IssuedCertificate { name: member.name, certificate, authority })
    }
}
