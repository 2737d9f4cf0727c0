//! The users of the server's machine, who need no login (`dfs_tls::local`).
//!
//! The kernel names the user of a Unix socket with the ID of the server's user namespace, so neither
//! `fakeroot` nor a namespace of the client changes it. An ordinary user is admitted like a member
//! with `--as`, but has no record in the member list.

use super::{AuthenticatedMember, Security, machine, owner, random};
use crate::storage::disk;
use crate::tasks::Tasks;
use dfs_core::access::{AccessScope, Credentials, TrustLevel};
use dfs_core::{Result, hex};
use dfs_proto::v1::Rights;
use dfs_tls::Pin;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;

/// The start of a local user's name in logs and listings. No member's name contains a colon.
const PREFIX: &str = "uid:";
/// The expiry of a local user's access, in Unix seconds: the end of the year 9999.
const NEVER: u64 = 253_402_300_799;
/// Pause after a failed `accept`.
const PAUSE: Duration = Duration::from_millis(100);

/// The user and the group of the process at the other end of a Unix socket.
#[derive(Clone, Copy, Debug)]
pub struct LocalUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl LocalUser {
    /// The local user that a member stands for, if any.
    pub(super) fn of(member: &AuthenticatedMember) -> Option<LocalUser> {
        let TrustLevel::One(who) = &member.speaker else { return None };
        member.name.starts_with(PREFIX).then_some(LocalUser { uid: who.uid, gid: who.gid })
    }

    /// Whether it is root or the server's user, who can both read the data directory.
    pub(super) fn is_owner(self) -> bool {
        self.uid == 0 || self.uid == disk::own_user()
    }

    /// The name in logs and listings.
    pub(super) fn name(self) -> String {
        format!("{PREFIX}{}", self.uid)
    }
}

/// The permissions of an ordinary local user. Blocks on the user database. Fails with
/// `NotPermitted` if the user was revoked.
pub(super) fn admit(security: &Security, local: LocalUser) -> Result<AuthenticatedMember> {
    let (name, user) = (local.name(), local.uid.to_string());
    require!(
        !security.members.is_user_revoked(&user)?,
        NotPermitted,
        "user {user} was revoked, and needs a login"
    );
    let without_account = |_| Credentials::new(local.uid, local.gid, Vec::new());
    let speaker = TrustLevel::One(machine::user(&user).unwrap_or_else(without_account));
    security.subtrees.prepare_checks();
    let (rights, reach) = (Rights { user, ..Rights::default() }, AccessScope::default());
    Ok(AuthenticatedMember { name, rights, pin: Pin([0; 32]), until: NEVER, speaker, reach })
}

/// Opens a socket for the local clients of this TCP address, and announces it until `tasks`
/// end. Clients with a login do not depend on it, so a failure is only logged.
pub(crate) fn listen_locally(
    security: &Security,
    tasks: &Tasks,
    address: SocketAddr,
) -> Option<UnixListener> {
    owner::record_address(&security.directory, address);
    let listen = || {
        let failed = |e| disk::failed("open a Unix socket", &e);
        let name = format!("dfs-server/calls/{}", hex::encode(&random::<16>()?));
        let calls = UnixListener::bind(format!("\0{name}")).map_err(failed)?;
        let identity = std::path::absolute(security.directory.join(owner::IDENTITY));
        let announcement = dfs_tls::local::announcement(&identity.map_err(failed)?, &name);
        let listener = UnixListener::bind(dfs_tls::local::socket_name(address));
        tasks.spawn("local announcement", announce(listener.map_err(failed)?, announcement));
        Result::<_>::Ok(calls)
    };
    listen()
        .inspect_err(|error| {
            tracing::error!(%error, %address, "the users of this machine need a login");
        })
        .ok()
}

async fn announce(listener: UnixListener, announcement: Vec<u8>) {
    loop {
        match listener.accept().await {
            // It fits into the buffer of a new socket. A client that has left does not need it.
            Ok((mut stream, _)) => drop(stream.write_all(&announcement).await),
            Err(error) => {
                // No event signals that a descriptor is free again.
                tracing::warn!(%error, "cannot accept a request for the local socket");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
