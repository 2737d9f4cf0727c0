//! The record in the metadata that a file system requires authentication.
//!
//! The keys are in each name server's data directory, but the metadata can be served from any
//! directory. The record keeps a name server without keys from serving the files to everyone.

use super::channel;
use crate::storage::datadir::{self, DataDir};
use crate::storage::metadata::number_names::AUTHENTICATION_REQUIRED;
use crate::storage::metadata::{self, MetaStore, Read};
use crate::storage::{disk, offline};
use dfs_core::{Code, FsError, Result};
use dfs_proto::status;
use dfs_proto::v1::StatusReq;
use dfs_proto::v1::admin_client::AdminClient;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// The name of `security` after authentication was disabled.
const DISABLED: &str = "security.disabled";
/// The timeout of a request to the leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the metadata requires authentication.
pub(crate) fn is_recorded(store: &dyn Read) -> Result<bool> {
    Ok(store.number(AUTHENTICATION_REQUIRED)?.is_some_and(|flag| flag != 0))
}

/// Fails with `Invalid` if the metadata requires authentication and the data directory does not.
pub(crate) fn check(store: &dyn Read, data: &Path) -> Result<()> {
    match is_recorded(store)? && !datadir::is_secured(data)? {
        true => Err(refusal("the file system", data)),
        false => Ok(()),
    }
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
         another name server or from your own copy. To serve the files without authentication, \
         see `dfs-server unsecure --help`",
        data.display()
    );
    FsError::new(Code::Invalid, text)
}

/// Disables authentication for a stopped server and for its metadata, which is in the data
/// directory or in `database`. Can be repeated after a failure. Returns the message for the user.
pub(crate) fn disable(path: &Path, database: Option<&str>) -> Result<String> {
    if !path.join(datadir::FORMAT_FILE).exists() {
        let text = format!("{} is not a data directory", path.display());
        return Err(FsError::new(Code::NotFound, text));
    }
    let data = DataDir::open(path)?;
    let (keys, disabled) = (data.security(), path.join(DISABLED));
    if keys.exists() && disabled.exists() {
        let text = format!("{} holds earlier keys: move or remove it first", disabled.display());
        return Err(FsError::new(Code::Exists, text));
    }
    if let Some(url) = database {
        let store = offline::open_unused(url)?;
        if is_recorded(&store)? {
            let (epoch, last) = (store.raise_epoch()?, store.last_commit()?);
            offline::mark(&store, epoch, last, AUTHENTICATION_REQUIRED, false)?;
        }
    }
    if fs::metadata(data.meta_db()).is_ok_and(|file| file.len() > 0) {
        record_in_directory(&data, false)?;
    }
    let mut text = format!("{} no longer requires authentication\n", path.display());
    if keys.exists() {
        fs::rename(&keys, &disabled)
            .map_err(|e| disk::failed(format_args!("rename {}", keys.display()), &e))?;
        disk::sync_directory(path)?;
        text += &format!("its keys are in {}\n", disabled.display());
    }
    datadir::replace(path, datadir::FORMAT_FILE, datadir::format().as_bytes())?;
    Ok(text)
}

/// Sets the record in the `meta.db` of a stopped server, unless that holds no file system.
pub(crate) fn record_in_directory(data: &DataDir, is_required: bool) -> Result<()> {
    let store = metadata::open(&data.meta_db())?;
    let is_current = store.inodes()? == 0 || is_recorded(&store)? == is_required;
    store.finish()?;
    drop(store);
    match is_current {
        true => Ok(()),
        false => offline::mark_directory(data, AUTHENTICATION_REQUIRED, is_required),
    }
}
