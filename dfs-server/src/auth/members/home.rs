//! Where the member list of a file system is stored.

use super::{List, Member, decode_all, encode};
use crate::auth::queries::MemberRows;
use dfs_core::{Code, FsError, Result};
use dfs_tls::Pin;
use std::fmt;
use std::sync::{Arc, mpsc};
use tokio::runtime::Handle;

/// The metadata, or the leader that has it. Its methods block.
pub(crate) trait Home: fmt::Debug + Send {
    /// All records.
    fn load(&self) -> Result<List>;

    /// Stores records durably.
    fn store(&self, members: &[Member]) -> Result<()>;
}

/// The records in the metadata. Their keys begin with the fingerprint of the CA, because a new CA
/// starts a new list.
pub(crate) struct InMetadata {
    pub rows: Arc<dyn MemberRows>,
    pub authority: Pin,
    pub runtime: Handle,
}

impl fmt::Debug for InMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InMetadata")
    }
}

impl InMetadata {
    /// Whether no list of this CA was stored since an earlier release has led, or ever.
    pub(crate) fn is_outdated(&self) -> Result<bool> {
        Ok(!self.rows.member_rows()?.contains(&self.stamp()?))
    }

    /// Whether a KDC or an external CA has authenticated a member, under any CA of this server.
    pub(crate) fn has_external(&self) -> Result<bool> {
        let is_external = |(key, value): &(Vec<u8>, Vec<u8>)| {
            key.len() > self.authority.0.len()
                && Member::decode("", value).is_some_and(|it| it.is_external() && !it.revoked)
        };
        Ok(self.rows.member_rows()?.iter().any(is_external))
    }

    /// The row without a name, which shows that there is a list, and since which upgrade.
    fn stamp(&self) -> Result<(Vec<u8>, Vec<u8>)> {
        let epoch = self.rows.upgrade_epoch()?.map(u64::to_be_bytes);
        Ok((self.authority.0.to_vec(), epoch.map(Vec::from).unwrap_or_default()))
    }
}

impl Home for InMetadata {
    fn load(&self) -> Result<List> {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for (key, value) in self.rows.member_rows()? {
            let Some((authority, file)) = key.split_first_chunk() else { continue };
            let list = if *authority == self.authority.0 { &mut own } else { &mut others };
            list.push((String::from_utf8_lossy(file).into_owned(), value.into()));
        }
        // A KDC or an external CA would otherwise admit a revoked member again.
        let mut list = decode_all(others);
        list.retain(|_, member| member.revoked && member.is_external());
        list.extend(decode_all(own));
        Ok(list)
    }

    fn store(&self, members: &[Member]) -> Result<()> {
        let row = |(file, text): (String, bytes::Bytes)| {
            ([&self.authority.0, file.as_bytes()].concat(), text.to_vec())
        };
        let rows = members.iter().map(encode).map(row).chain([self.stamp()?]).collect();
        wait_on(&self.runtime, self.rows.clone().put_member_rows(rows))
    }
}

/// Runs `work` on a runtime, and blocks this thread, which must not be one of its own.
pub(crate) fn wait_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (sender, result) = mpsc::sync_channel(1);
    runtime.spawn(async move { drop(sender.send(work.await)) });
    result.recv().unwrap_or_else(|_| Err(FsError::new(Code::Unavailable, "the server is stopping")))
}
