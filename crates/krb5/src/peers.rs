//! The two ends of a connection. What they say is the same with and without Kerberos built in.

use crate::{Binding, Result, engine};
use std::path::Path;
use std::time::SystemTime;

/// The end that has a ticket and wants to be known.
pub struct Initiator(engine::Initiator);

/// What an [`Initiator`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this token and call `step` with the answer.
    Send(Vec<u8>),
    /// The server is who it should be. A token, if there is one, is still to be sent.
    Done(Option<Vec<u8>>),
}

impl Initiator {
    /// For the server on `host`, whose principal is `dfs/HOST`, with the ticket in `ccache` or in this
    /// process's default cache. `ccache` is a file, or the name of another cache such as `KCM:1000`
    /// or `KEYRING:persistent:1000`.
    pub fn new(host: &str, ccache: Option<&Path>, binding: &Binding) -> Result<Initiator> {
        engine::Initiator::new(host, ccache, binding).map(Initiator)
    }

    /// Takes what the server sent, `None` at first. After an error the initiator is of no more use.
    pub fn step(&mut self, token: Option<&[u8]>) -> Result<Step> {
        self.0.step(token)
    }
}

/// The end that has a keytab and wants to know who is there. One for each connection.
pub struct Acceptor(engine::Acceptor);

/// What an [`Acceptor`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Send this token and call `step` with the answer.
    Send(Vec<u8>),
    /// The client is known. The token, if there is one, proves the server to the client.
    Done {
        /// Who it is.
        client: Client,
        /// To be sent to the client.
        token: Option<Vec<u8>>,
    },
}

/// Who is at the other end, as the realm's KDC vouches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// `alice@REALM`; [`mapped_user`](crate::mapped_user) says which user of this machine that is.
    pub principal: String,
    /// The end of the ticket, and the clock skew that Kerberos allows, 5 minutes unless `krb5.conf`
    /// says otherwise. Later than this the client has to come with a new ticket.
    pub until: SystemTime,
}

impl Acceptor {
    /// With the keys of `dfs/...` principals in `keytab`, or in this process's default keytab. Fails if
    /// there are none.
    pub fn new(keytab: Option<&Path>, binding: &Binding) -> Result<Acceptor> {
        engine::Acceptor::new(keytab, binding).map(Acceptor)
    }

    /// For HTTP clients (RFC 4559), with the keys of `HTTP/...` principals: `step` takes the decoded value
    /// of `Authorization: Negotiate`, and its token goes back in `WWW-Authenticate: Negotiate`.
    ///
    /// Most such clients name no connection. They are accepted with or without `binding`; one that
    /// names another is refused. Other refusals are mostly [`Refusal::Other`](crate::Refusal::Other),
    /// since SPNEGO has numbers of its own for them; [`Error::detail`](crate::Error::detail) has the reason.
    pub fn http(keytab: Option<&Path>, binding: Option<&Binding>) -> Result<Acceptor> {
        engine::Acceptor::http(keytab, binding).map(Acceptor)
    }

    /// Takes what the client sent. After an error the acceptor is of no more use.
    pub fn step(&mut self, token: &[u8]) -> Result<Answer> {
        self.0.step(token)
    }
}

/// The realm of this machine by its `krb5.conf`.
pub fn default_realm() -> Result<String> {
    engine::default_realm()
}
