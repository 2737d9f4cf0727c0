//! The record in the metadata that a file system requires authentication.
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
