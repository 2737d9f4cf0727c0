//! The channel to a server, and the credentials that its requests carry.

use super::retries::{with_grace_retries, with_read_retries};
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::status;
use dfs_proto::v1::User;
use dfs_proto::v1::paths_client::PathsClient;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

/// What all parts of a client share.
pub struct Connection {
    pub channel: Channel,
    pub user: User,
    /// Whether a reconnect waits for a standby to replace a silent server.
    pub has_failover: bool,
}

impl Connection {
    pub fn user(&self) -> Option<User> {
        Some(self.user.clone())
    }

    pub fn paths(&self) -> PathsClient<Channel> {
        PathsClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_MAX)
    }

    /// Makes a unary call of the service `Paths`, and repeats it during the grace period.
    pub async fn call<Q: Clone, R: Reply>(
        &self,
        request: &Q,
        send: impl AsyncFn(&mut PathsClient<Channel>, Q) -> Result<Response<R>, Status>,
    ) -> Result<R> {
        with_grace_retries(|| async { decode(send(&mut self.paths(), request.clone()).await) })
            .await
    }

    /// Like [`call`](Connection::call) for an idempotent call, which survives a lost connection.
    pub async fn read<Q: Clone, R: Reply>(
        &self,
        request: &Q,
        send: impl AsyncFn(&mut PathsClient<Channel>, Q) -> Result<Response<R>, Status>,
    ) -> Result<R> {
        let attempt = || async { decode(send(&mut self.paths(), request.clone()).await) };
        match with_read_retries(&attempt).await {
            Err(error) if error.code == Code::Unavailable && self.has_failover => {}
            result => return result,
        }
        with_read_retries(&attempt).await
    }
}

/// The reply of a unary call, or the error of the transport or the server.
pub fn decode<R: Reply>(reply: Result<Response<R>, Status>) -> Result<R> {
    body(reply)?.into_result()
}

/// The reply or the stream of replies of a call, or the error of the transport.
pub fn body<T>(reply: Result<Response<T>, Status>) -> Result<T> {
    reply.map(Response::into_inner).map_err(|s| status::to_error(&s))
}

/// The next reply of a stream. If the stream has ended, the error has the message `ended`.
pub async fn next_reply<R: Reply>(replies: &mut Streaming<R>, ended: &'static str) -> Result<R> {
    let message = replies.message().await.map_err(|s| status::to_error(&s))?;
    message.ok_or_else(|| FsError::new(Code::Unavailable, ended))?.into_result()
}
