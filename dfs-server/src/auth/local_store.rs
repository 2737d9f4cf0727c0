//! Invites a new file store that runs on the machine of its name server, as root or as the same user.
//!
//! That user can read the CA key, so an invitation by hand would prove nothing more.

use super::{channel, conversion};
use crate::storage::disk;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::{InviteReq, Rights};
use dfs_tls::local::LocalServer;
use dfs_tls::{Connector, Invitation};
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;
use tokio::net::TcpStream;

const REPLY_WAIT: Duration = Duration::from_secs(10);

/// Whether an address is one of this machine.
fn is_local(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// An invitation for the store `address`. `None` if `server` is on another machine, has no
/// authentication or belongs to another user; `Unavailable` while a local one is down. Must not be
/// called inside a runtime.
pub(crate) fn invitation(server: &str, address: &str) -> Result<Option<Invitation>> {
    if !server.to_socket_addrs().is_ok_and(|mut found| found.all(is_local)) {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| disk::failed("start a runtime", &e))?;
    runtime.block_on(Box::pin(invite(server, address)))
}

async fn invite(server: &str, address: &str) -> Result<Option<Invitation>> {
    let down = |error| FsError::new(Code::Unavailable, format!("name server {server}: {error}"));
    let stream = TcpStream::connect(server).await.map_err(down)?;
    let local = LocalServer::behind(&stream).await.map_err(down)?;
    let Some(owner) = local.filter(LocalServer::is_owned).and_then(LocalServer::owner_identity)
    else {
        return Ok(None);
    };
    let mut client = channel::auth(server, &Connector::of(&owner)?).await?;
    for name in conversion::store_names(address) {
        let rights = Some(Rights { store: true, ..Rights::default() });
        let request = InviteReq { name, rights, ..InviteReq::default() };
        match answer(REPLY_WAIT, client.invite(request)).await {
            // The directory of an earlier store with this address was replaced.
            Err(error) if error.code == Code::Exists => {}
            reply => return Ok(Some(Invitation { server: server.into(), ..reply?.line.parse()? })),
        }
    }
    Ok(None)
}
