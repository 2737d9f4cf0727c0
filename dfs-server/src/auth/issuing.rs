//! Issues and checks the credentials of members: HTTP tokens, and certificates for an invitation, for
//! a Kerberos ticket and as renewals.

use super::authority::{self, Kind};
use super::{
    HttpUser, Member, Security, UNAUTHENTICATED, machine, no_program, now, seconds, tokens,
};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Rights;
use dfs_tls::{Pin, VerifiedTicket, digest};
use rustls::pki_types::CertificateDer;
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
        self.join_as(secret, request, store, false).map(|(certified, _)| certified)
    }

    /// Like [`join`](Security::join). A caller that `is_server` may also become a name server,
    /// and then gets the private key of the CA.
    pub(crate) fn join_as(
        &self,
        secret: &[u8],
        request: &[u8],
        store: bool,
        is_server: bool,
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
        let who = joined.as_ref().map_or(UNAUTHENTICATED, |it| &it.name).to_owned();
        let joined = self.audit.outcome("join", &who, joined, |it| it.name.clone());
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
        let who = certified.as_ref().map_or(UNAUTHENTICATED, |(it, _)| &it.name).to_owned();
        self.audit.outcome("ticket", &who, certified, |(certified, _)| certified.name.clone())
    }

    /// Authenticates an HTTP request by its Kerberos ticket. Also returns the token that
    /// authenticates the server. Blocks on a helper process.
    pub fn over_http(&self, token: &[u8]) -> Result<(HttpUser, Vec<u8>)> {
        let shown = VerifiedTicket::verify_http(token).map_err(no_program)?;
        let Member { name, rights, .. } = self.member_of(&shown)?;
        let (speaker, reach) = self.trust_and_scope(&rights)?;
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
        let _exclusive = self.member_changes.lock();
        let key = authority::key_of(request)?;
        let (mut member, until) = find(&key)?;
        let kind = if member.rights.store { Kind::Store } else { Kind::Client };
        let certificate = self.authority.certify(&member.name, kind, &key, until)?;
        member.add_certificate(&Pin::of(&certificate), seconds(until), now());
        self.members.put(&member)?;
        let authority = self.authority.certificate().clone();
        Ok(IssuedCertificate { name: member.name, certificate, authority })
    }

    /// Creates a user's token on behalf of the administrator `by`, and audits that. Fails with
    /// `Invalid` unless `rights` are those of one user. An empty name becomes a random one.
    pub fn create_token(&self, by: &str, name: &str, rights: Rights, days: u32) -> Result<String> {
        self.create_link(by, name, rights, days, false)
    }

    /// Like [`create_token`](Security::create_token). With `history`, a confined read-only token
    /// also shows earlier files.
    pub(crate) fn create_link(
        &self,
        by: &str,
        name: &str,
        rights: Rights,
        days: u32,
        history: bool,
    ) -> Result<String> {
        let name = if name.is_empty() { tokens::random_name()? } else { name.into() };
        let invalid = |text| Err(FsError::new(Code::Invalid, text));
        let created = if rights.user.is_empty() {
            invalid("a token acts as one user: 'user' is missing")
        } else if rights.admin || rights.root || rights.store {
            invalid("a token cannot be combined with 'admin', 'root' or 'store'")
        } else {
            tokens::create(&self.members, &name, rights, days, history)
        };
        self.audit.outcome("token", by, created, |_| name)
    }

    /// Whether this is the operator's token.
    pub fn is_token(&self, token: &str) -> bool {
        // Digests are compared, so that timing reveals nothing about the token.
        digest(token.as_bytes()) == digest(self.token.lock().as_bytes())
    }

    /// The caller that a user's token stands for. Waits for the disk. Fails with `NotPermitted`.
    pub fn user_of_token(&self, token: &str) -> Result<HttpUser> {
        Ok(self.verify_token(token)?.0)
    }

    /// Like [`user_of_token`](Security::user_of_token), and whether it shows only present files.
    pub(crate) fn verify_token(&self, token: &str) -> Result<(HttpUser, bool)> {
        let refused = |text: &str| FsError::new(Code::NotPermitted, text);
        let member = match self.members.get(token.rsplit_once('.').unwrap_or_default().0) {
            Ok(member) if member.has_token(&digest(token.as_bytes())) => member,
            Err(error) if error.code != Code::NotPermitted => return Err(error),
            _ => return Err(refused("the token is unknown or was revoked")),
        };
        if member.until() <= now() {
            return Err(refused("the token has expired"));
        }
        let (speaker, reach) = self.trust_and_scope(&member.rights)?;
        let who = speaker.admit(machine::user(&member.rights.user)?, reach);
        Ok((HttpUser { name: member.name, who, admin: member.rights.admin }, member.present_only))
    }
}
