//! Authentication errors, with hints for the user.

/// A Kerberos authentication failure.
///
/// Its `Display` text is safe to send to the peer. [`Error::detail`] is for logs only.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{refusal}")]
pub struct Error {
    refusal: Refusal,
    detail: String,
}

impl Error {
    pub(crate) fn new(refusal: Refusal, detail: String) -> Error {
        Error { refusal, detail }
    }

    /// The classified reason.
    pub fn refusal(&self) -> Refusal {
        self.refusal
    }

    /// The Kerberos library's message, which may name files and principals. May be empty.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// A suggested remedy.
    pub fn hint(&self) -> Option<&'static str> {
        self.refusal.hint()
    }
}

/// Failure reasons, distinguished by their remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// The crate's feature `gssapi` is off.
    #[error("this program was built without Kerberos")]
    NotBuilt,
    /// The ticket cache is missing or empty.
    #[error("there is no Kerberos ticket")]
    NoTicket,
    /// The ticket has expired.
    #[error("the Kerberos ticket has expired")]
    Expired,
    /// There is no trust path from the ticket's realm to the server's.
    #[error("the server's realm does not trust the realm of the ticket")]
    WrongRealm,
    /// The realm has no principal for the server.
    #[error("the realm has no dfs service principal for this host")]
    UnknownService,
    /// No KDC of a realm can be reached.
    #[error("cannot reach a KDC for the realm")]
    NoKdc,
    /// The token is a replay.
    #[error("the token was used before")]
    Replayed,
    /// The clocks of the machines differ too much.
    #[error("the clocks of client and server differ by more than Kerberos allows")]
    ClockSkewed,
    /// The ticket was issued for a different service.
    #[error("the ticket is for another service")]
    OtherService,
    /// The ticket's key version does not match the keytab, for example after key rotation.
    #[error("the ticket does not match the key in the server's keytab")]
    OtherKey,
    /// The token was relayed from another connection, or has no channel binding.
    #[error("the token is not bound to this connection")]
    OtherChannel,
    /// The server has not shown that it has the service's key.
    #[error("the server failed mutual authentication")]
    ServerUnproven,
    /// There is no keytab, or none of its keys is for the service.
    #[error("there is no key for this service")]
    NoKey,
    /// The bytes are not a Kerberos token.
    #[error("the token is not a valid Kerberos token")]
    Malformed,
    /// Anything else; [`Error::detail`] says more.
    #[error("Kerberos authentication failed")]
    Other,
}

impl Refusal {
    /// A suggested remedy.
    pub fn hint(self) -> Option<&'static str> {
        Some(match self {
            Refusal::NotBuilt => "build it with `--features gssapi`",
            Refusal::NoTicket | Refusal::Expired => "`kinit` gets a new ticket",
            Refusal::WrongRealm => "`kinit USER@REALM` gets a ticket for the server's realm",
            Refusal::UnknownService => {
                "use the server's full host name; create its principal dfs/HOST with `kadmin addprinc -randkey`"
            }
            Refusal::NoKdc => "check the realm's `kdc` in krb5.conf and the network",
            Refusal::ClockSkewed => "synchronize both clocks, for example with NTP",
            Refusal::OtherService => "`klist -k` on the server lists the principals in its keytab",
            Refusal::OtherKey => {
                "`kdestroy` and `kinit` get tickets for the current key; `kadmin ktadd` adds it to the keytab"
            }
            Refusal::OtherChannel => "connect without a proxy that terminates TLS",
            Refusal::NoKey => {
                "`kadmin ktadd -k KEYTAB dfs/HOST` on the server adds the key (HTTP/HOST for browsers)"
            }
            Refusal::Replayed | Refusal::ServerUnproven | Refusal::Malformed | Refusal::Other => {
                return None;
            }
        })
    }
}
