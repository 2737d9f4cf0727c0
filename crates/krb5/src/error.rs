//! What was wrong, in one sentence, and what helps.

/// Why there is no proof of who somebody is.
///
/// It displays as one sentence that may be told to the other end. [`Error::detail`] is for the logs.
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

    /// Which of the known reasons it is.
    pub fn refusal(&self) -> Refusal {
        self.refusal
    }

    /// What the Kerberos library said, with names of files and principals; empty if it said nothing.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// What a person can do about it.
    pub fn hint(&self) -> Option<&'static str> {
        self.refusal.hint()
    }
}

/// The reasons that lead to different advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// The crate's feature `gssapi` is off.
    #[error("this program was built without Kerberos")]
    NotBuilt,
    /// The ticket cache is missing or empty.
    #[error("there is no Kerberos ticket")]
    NoTicket,
    /// The ticket was good once.
    #[error("the Kerberos ticket has expired")]
    Expired,
    /// No way leads from the ticket's realm to the server's.
    #[error("the ticket is of a realm that the server's does not trust")]
    WrongRealm,
    /// The realm has no principal for the server.
    #[error("the realm knows no dfs service on this host")]
    UnknownService,
    /// No KDC of a realm can be reached.
    #[error("no Kerberos server of the realm answers")]
    NoKdc,
    /// The same token came before.
    #[error("the token was used before")]
    Replayed,
    /// The clocks of the machines differ too much.
    #[error("the clocks of client and server differ by more than Kerberos allows")]
    ClockSkewed,
    /// The ticket is for a service that is not this one.
    #[error("the ticket is for another service")]
    OtherService,
    /// The service has a new key, or client and server have different ideas of it.
    #[error("the ticket was made for another key than the server has")]
    OtherKey,
    /// Somebody passed the token on from another connection, or the client named none.
    #[error("the token was made for another connection")]
    OtherChannel,
    /// The server has not shown that it has the service's key.
    #[error("the server did not prove who it is")]
    ServerUnproven,
    /// There is no keytab, or none of its keys is for the service.
    #[error("there is no key for this service")]
    NoKey,
    /// The bytes are no token of Kerberos.
    #[error("the token is damaged or not one of Kerberos")]
    Malformed,
    /// Anything else; [`Error::detail`] says more.
    #[error("Kerberos refused")]
    Other,
}

impl Refusal {
    /// What a person can do about it.
    pub fn hint(self) -> Option<&'static str> {
        Some(match self {
            Refusal::NotBuilt => "build it with `--features gssapi`",
            Refusal::NoTicket | Refusal::Expired => "`kinit` gets a new ticket",
            Refusal::WrongRealm => "`kinit USER@REALM` gets a ticket of the server's realm",
            Refusal::UnknownService => {
                "use the server's full name; its principal, dfs/HOST, is made by `kadmin addprinc -randkey`"
            }
            Refusal::NoKdc => "see the realm's `kdc` in krb5.conf, and whether the network is up",
            Refusal::ClockSkewed => "set the clocks of both machines, best by NTP",
            Refusal::OtherService => "`klist -k` on the server shows for which names it has keys",
            Refusal::OtherKey => {
                "`kdestroy` and `kinit` get tickets for the present key; `kadmin ktadd` gives it to the server"
            }
            Refusal::OtherChannel => "connect without anything in between that ends TLS",
            Refusal::NoKey => {
                "`kadmin ktadd -k KEYTAB dfs/HOST` on the server puts it there, for browsers HTTP/HOST"
            }
            Refusal::Replayed | Refusal::ServerUnproven | Refusal::Malformed | Refusal::Other => {
                return None;
            }
        })
    }
}
