//! The identity with which the owner of the data directory calls the server over TCP.
//!
//! Each start replaces it, and only the newest certificate is accepted. It gives no more than the
//! CA key beside it does.

use super::authority::{self, CertificateAuthority, Kind};
use super::{AuthenticatedMember, channel, seconds};
use crate::storage::datadir;
use dfs_core::access::{AccessScope, Credentials, TrustLevel};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1::change::What;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::transactions_client::TransactionsClient;
use dfs_proto::v1::{self, Rights};
use dfs_tls::{Connector, Identity, IdentityDir, Key, Pin, SERVER_NAME};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tonic::transport::Channel;

/// The owner's name in logs and listings. No member can have it.
pub const NAME: &str = "@owner";
/// The directory of the identity, in `security`.
pub(super) const IDENTITY: &str = "owner";
/// The file in `security` with a TCP address of the server.
const LOCAL_ADDRESS: &str = "local-address";
/// Longest wait of a command for the server.
const REPLY_WAIT: Duration = Duration::from_secs(10);

/// Replaces the identity. Returns what its certificate permits.
pub fn issue(directory: &Path, authority: &CertificateAuthority) -> Result<AuthenticatedMember> {
    let (key, until) = (Key::generate()?, SystemTime::now() + authority::LASTS);
    let public = authority::key_of(&key.request()?)?;
    let certificate = authority.certify(NAME, Kind::Client, &public, until)?;
    let pin = Pin::of(&certificate);
    let identity = Identity::new(SERVER_NAME, authority.certificate().clone(), certificate, key);
    IdentityDir::new(directory.join(IDENTITY)).put(&identity)?;
    Ok(AuthenticatedMember {
        name: NAME.into(),
        rights: Rights { root: true, admin: true, ..Rights::default() },
        pin,
        until: seconds(until),
        speaker: TrustLevel::Everybody,
        reach: AccessScope::default(),
    })
}

/// Records a TCP address of the server for the administrative commands. Clients do not depend on
/// it, so a failure is only logged.
pub(super) fn record_address(directory: &Path, address: SocketAddr) {
    let noted = datadir::replace(directory, LOCAL_ADDRESS, address.to_string().as_bytes());
    if let Err(error) = noted {
        tracing::warn!(%error, "cannot record the address for `dfs-server invite`");
    }
}

/// The address that the server has recorded last.
pub(super) fn local_address(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(LOCAL_ADDRESS)).ok()
}

/// Runs `work` with a connection to the running server. Must not be called inside a runtime.
fn as_owner<T>(directory: &Path, work: impl AsyncFnOnce(Channel) -> Result<T>) -> Result<T> {
    let never_started = || FsError::new(Code::Unavailable, "the server has not been started");
    let address = local_address(directory).ok_or_else(never_started)?;
    let identity = IdentityDir::new(directory.join(IDENTITY)).find()?.ok_or_else(never_started)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| crate::storage::disk::failed("start a runtime", &e))?;
    runtime
        .block_on(async { work(channel::once(&address, &Connector::of(&identity)?).await?).await })
}

fn root() -> Option<v1::User> {
    Some(v1::User { client: "dfs-server invite".into(), ..v1::User::default() })
}

fn place(path: &[u8]) -> Option<v1::Place> {
    Some(v1::Place { at: Some(v1::place::At::RawPath(path.to_vec().into())) })
}

async fn stat(server: Channel, path: &[u8]) -> Result<Option<v1::Attr>> {
    let request = v1::StatReq { user: root(), place: place(path) };
    match answer(REPLY_WAIT, PathsClient::new(server).stat(request)).await {
        Ok(reply) => Ok(reply.node.and_then(|node| node.attr)),
        Err(error) if matches!(error.code, Code::NotFound | Code::NotDirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Asks the running server whether a path is a directory. Must not be called inside a runtime.
pub fn is_directory(directory: &Path, path: &[u8]) -> Result<bool> {
    let found = as_owner(directory, async |server| stat(server, path).await)?;
    Ok(found.is_some_and(|attr| attr.kind() == v1::Kind::Directory))
}

/// Has the running server create a private directory of a user, unless the user owns it already.
/// Must not be called inside a runtime.
pub(super) fn make_home(directory: &Path, path: &str, user: &Credentials) -> Result<()> {
    let made = as_owner(directory, async |server| {
        match stat(server.clone(), path.as_bytes()).await? {
            Some(found) if found.kind() == v1::Kind::Directory && found.uid == user.uid => {
                return Ok(());
            }
            Some(_) => {
                fail!(Exists, "it exists and is not a directory of that user; see `dfs chown`");
            }
            None => {}
        }
        let above = path.trim_end_matches('/').rsplit_once('/').unwrap_or_default().0;
        let (above, mode) = (place(above.as_bytes()), Some(0o755));
        let parents = v1::MakeDirReq { user: root(), place: above, mode, parents: true };
        answer(REPLY_WAIT, PathsClient::new(server.clone()).make_dir(parents)).await?;
        let owner = v1::SetAttr { uid: Some(user.uid), gid: Some(user.gid), ..Default::default() };
        let changes = [What::MakeDir(0o700), What::Set(owner)]
            .map(|what| v1::Change { place: place(path.as_bytes()), what: Some(what) })
            .into();
        let request = v1::TransactReq { user: root(), changes, end: true, ..Default::default() };
        let mut transactions = TransactionsClient::new(server);
        answer(REPLY_WAIT, transactions.transact(tokio_stream::once(request))).await.map(drop)
    });
    made.map_err(|error| {
        FsError::new(error.code, format!("cannot create '{path}': {}", error.message))
    })
}
