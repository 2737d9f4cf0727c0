//! Whether a file system requires authentication, and the record of that in the metadata.
//!
//! A new file system requires it unless the operator disables it. For an existing one without it,
//! the operator must choose, because enabling it locks out all other machines.
//!
//! The keys are in each name server's data directory, but the metadata can be served from any
//! directory. The record keeps a name server without keys from serving the files to everyone.

use super::channel;
use crate::storage::datadir::{self, DataDir};
use crate::storage::metadata::number_names::AUTHENTICATION_REQUIRED;
use crate::storage::metadata::{self, MetaStore, Read};
use crate::storage::offline;
use dfs_core::{Code, FsError, Result};
use dfs_proto::status;
use dfs_proto::v1::StatusReq;
use dfs_proto::v1::admin_client::AdminClient;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout of a request to the leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The operator's choice for a data directory that has no credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    /// Only a new file system gets authentication, and no other is served.
    Default,
    /// `--secure`: any file system gets it.
    Enabled,
    /// `--no-authentication`.
    Disabled,
}

/// Whether the metadata requires authentication.
pub(crate) fn is_recorded(store: &dyn Read) -> Result<bool> {
    Ok(store.number(AUTHENTICATION_REQUIRED)?.is_some_and(|flag| flag != 0))
}

/// Fails with `Invalid` if the data directory has no credentials, although the metadata requires
/// them or the operator has not chosen.
pub(crate) fn check(store: &dyn MetaStore, data: &Path, choice: Authentication) -> Result<()> {
    if datadir::is_secured(data)? {
        return Ok(());
    }
    if is_recorded(store)? {
        return Err(refusal("the file system", data));
    }
    require!(
        choice != Authentication::Default || store.inodes()? == 0,
        Invalid,
        "the file system of {} has no authentication, so every client could read and change all \
         files\nhint: add --secure to enable it, and invite the other machines; or add \
         --no-authentication (DFS_NO_AUTHENTICATION=1) to serve it as before",
        data.display()
    );
    Ok(())
}

/// Fails with `Invalid` if a file store has no credentials, and the operator has not chosen that.
pub(crate) fn check_store(data: &DataDir, choice: Authentication) -> Result<()> {
    require!(
        choice == Authentication::Disabled || data.is_secured()?,
        Invalid,
        "the file store {} has no authentication, so every client could read and change its \
         data\nhint: add --join with the output of `dfs-server invite NAME --store`; or, if the \
         name server has no authentication, add --no-authentication (DFS_NO_AUTHENTICATION=1)",
        data.path().display()
    );
    Ok(())
}

/// Whether the leader at `host:port` refuses an unauthenticated request; `None` without a reply.
/// A leader of an earlier release requires authentication without recording it.
pub(crate) async fn is_enforced_by(leader: &str) -> Option<bool> {
    let channel = channel::unencrypted(leader)?;
    match timeout(PROBE_TIMEOUT, AdminClient::new(channel).status(StatusReq {})).await.ok()? {
        Ok(reply) => Some(reply.into_inner().secured),
        Err(refused) => (status::to_error(&refused).code == Code::NotPermitted).then_some(true),
    }
}

/// The error of a name server without keys. `subject` is what requires authentication.
pub(crate) fn refusal(subject: &str, data: &Path) -> FsError {
    let text = format!(
        "{subject} requires authentication, but {} has no directory 'security': copy it from \
         another name server or from a safe place. Only if every copy is lost, run \
         `dfs-server secure` on one name server, and invite all clients and file stores again",
        data.display()
    );
    FsError::new(Code::Invalid, text)
}

/// Writes the record to the `meta.db` of a stopped server, unless that holds no file system.
pub(crate) fn record_in_directory(data: &DataDir) -> Result<()> {
    let store = metadata::open(&data.meta_db())?;
    let is_current = store.inodes()? == 0 || is_recorded(&store)?;
    store.finish()?;
    drop(store);
    if is_current { Ok(()) } else { offline::mark_directory(data, AUTHENTICATION_REQUIRED, true) }
}
