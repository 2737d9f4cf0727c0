//! Presents the Kerberos tickets of local users to the server.

use super::certificates::{Opened, answer, on_blocking_thread, open};
use crate::config::Address;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::credentials_from;
use dfs_proto::v1::auth_client::AuthClient;
use dfs_proto::v1::{IntroduceRep, IntroduceReq};
use dfs_tls::{Connector, Identities, Ticket, TicketOwner};
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::transport::Channel;

/// Presents tickets over a dedicated connection, because a token is bound to its connection.
pub struct TicketAuthenticator {
    server: String,
    connection: Mutex<Option<Opened>>,
}

impl TicketAuthenticator {
    /// Creates an introducer that connects on first use.
    pub fn new(server: &Address) -> TicketAuthenticator {
        TicketAuthenticator { server: server.to_string(), connection: Mutex::default() }
    }

    /// Fails with the reason if ticket authentication cannot work with this server.
    pub async fn check(&self) -> Result<()> {
        let channel = self.connection().await?.channel;
        on_blocking_thread(Ticket::is_supported).await?;
        self.send(channel, Vec::new()).await.map(drop)
    }

    /// Presents a ticket. Returns the user's server credentials and their lifetime. Errors:
    /// `Unavailable`; `NotPermitted` without a valid ticket.
    pub(crate) async fn authenticate(
        &self,
        bearer: TicketOwner,
    ) -> Result<(Credentials, Duration)> {
        let Opened { channel, host, binding } = self.connection().await?;
        let (token, ticket) =
            on_blocking_thread(move || Ticket::initiate(&host, &binding, Some(&bearer))).await?;
        let IntroduceRep { token, user, lasts_ms, .. } = self.send(channel, token).await?;
        on_blocking_thread(move || ticket.verify_reply(&token)).await?;
        let user = user.ok_or_else(|| FsError::new(Code::Invalid, "reply without a user"))?;
        Ok((credentials_from(&user), Duration::from_millis(lasts_ms)))
    }

    async fn send(&self, channel: Channel, token: Vec<u8>) -> Result<IntroduceRep> {
        let request = IntroduceReq { token: token.into() };
        let reply = answer(AuthClient::new(channel).introduce(request)).await;
        if reply.is_err() {
            *self.connection.lock().await = None;
        }
        reply
    }

    async fn connection(&self) -> Result<Opened> {
        let mut connection = self.connection.lock().await;
        if let Some(opened) = &*connection {
            return Ok(opened.clone());
        }
        let text = "requires a server with authentication and a login: `dfs login INVITATION`";
        let identity = Identities::of_caller().find(&self.server)?;
        let identity = identity.ok_or_else(|| FsError::new(Code::NotPermitted, text))?;
        let opened = Box::pin(open(&self.server, Connector::of(&identity)?)).await?;
        Ok(connection.insert(opened).clone())
    }
}
