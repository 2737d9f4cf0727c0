//! The client and server sides of an exchange. The API is the same with and without GSSAPI.

use crate::{Binding, Result, engine};
use std::path::Path;
use std::time::SystemTime;

/// The client side, which authenticates with a ticket.
pub struct Initiator(engine::Initiator);

/// What an [`Initiator`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this token and call `step` with the reply.
    Send(Vec<u8>),
    /// The server is authenticated. The token, if any, must still be sent.
    Done(Option<Vec<u8>>),
}

impl Initiator {
    /// For the server on `host`, whose principal is `dfs/HOST`, with the ticket in `ccache` or in this
    /// process's default cache. `ccache` is a file, or the name of another cache such as `KCM:1000`
    /// or `KEYRING:persistent:1000`.
    pub fn new(host: &str, ccache: Option<&Path>, binding: &Binding) -> Result<Initiator> {
        engine::Initiator::new(host, ccache, binding).map(Initiator)
    }

    /// Processes the server's token (`None` on the first call). Do not reuse after an error.
    pub fn step(&mut self, token: Option<&[u8]>) -> Result<Step> {
        self.0.step(token)
    }
}

/// The server side, which verifies a client with a keytab. Use one per connection.
pub struct Acceptor(engine::Acceptor);

/// What an [`Acceptor`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Send this token and call `step` with the reply.
    Send(Vec<u8>),
    /// The client is authenticated. The token, if any, authenticates the server to the client.
    Done {
        /// The client's identity.
        client: Client,
        /// To be sent to the client.
        token: Option<Vec<u8>>,
    },
}

/// A client identity authenticated by the KDC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// `alice@REALM`; [`mapped_user`](crate::mapped_user) maps it to a local user.
    pub principal: String,
    /// The ticket's expiry plus the allowed clock skew (5 minutes unless set in `krb5.conf`). After
    /// this time the client needs a new ticket.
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
    /// Most HTTP clients send no channel binding and are accepted regardless of `binding`; a
    /// mismatched binding is rejected. Other failures are mostly
    /// [`Refusal::Other`](crate::Refusal::Other), because SPNEGO uses its own status codes;
    /// [`Error::detail`](crate::Error::detail) has the reason.
    pub fn http(keytab: Option<&Path>, binding: Option<&Binding>) -> Result<Acceptor> {
        engine::Acceptor::http(keytab, binding).map(Acceptor)
    }

    /// Processes the client's token. Do not reuse after an error.
    pub fn step(&mut self, token: &[u8]) -> Result<Answer> {
        self.0.step(token)
    }
}

/// The default realm in `krb5.conf`.
pub fn default_realm() -> Result<String> {
    engine::default_realm()
}
