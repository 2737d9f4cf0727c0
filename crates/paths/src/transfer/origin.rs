//! Lets a download remember the permissions that it could not have locally.
//!
//! A file of another group is private after `dfs get`. Without this record, `dfs put` would take
//! that for the user's choice, and close the server's file to the colleagues who share it.

use crate::copy_source::{CopySource, SHARED};
use crate::xattrs::{self, Xattrs};
use dfs_core::access::{ACL_ACCESS, Acl};
use dfs_core::new_inode::Original;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The extended attribute with the record (`docs/internals/formats.md`). It is never copied.
pub(super) const NAME: &[u8] = b"user.dfs.origin";
/// The size of the numbers that precede the ACL.
const NUMBERS_BYTES: usize = 5 * 4;

/// Records the `source` of a download that lacks a part of the mode `wanted`, or else clears an
/// earlier record. Without a record, an upload is only more private, so a failure is ignored.
pub(super) fn record(download: &Path, source: &CopySource, wanted: u32) {
    let update = || {
        let local = download.metadata()?;
        let original = source.original().filter(|_| wanted & !local.mode() & SHARED != 0);
        let value = original.map(|it| encode(it, wanted, &local)).unwrap_or_default();
        let known = xattrs::read_matching(download, |name| name == NAME)?.pop();
        match known.unwrap_or_default().1 == value {
            true => io::Result::Ok(()),
            false => xattrs::add(download, &vec![(NAME.to_vec(), value)]),
        }
    };
    let _ = update();
}

/// The permissions that a local entry with these attributes stands for. `None` unless it is a
/// download whose group and mode the user has left alone, and that has no ACL.
pub(super) fn recorded(xattrs: &Xattrs, local: &Metadata) -> Option<Original> {
    let value = |wanted: &[u8]| xattrs.iter().find(|(name, _)| name == wanted).map(|it| &it.1);
    let (numbers, acl) = value(NAME)?.split_at_checked(NUMBERS_BYTES)?;
    let numbers = Vec::from_iter(numbers.as_chunks().0.iter().copied().map(u32::from_le_bytes));
    let [local_gid, local_mode, uid, gid, mode] = numbers[..] else { return None };
    if (local_gid, local_mode) != (local.gid(), local.mode() & 0o777) || value(ACL_ACCESS).is_some()
    {
        return None;
    }
    let acl = if acl.is_empty() { None } else { Some(Acl::decode(acl).ok()?) };
    Some(Original { uid, gid, mode, is_directory: local.is_dir(), acl, default_acl: None })
}

fn encode(original: &Original, mode: u32, local: &Metadata) -> Vec<u8> {
    let numbers = [local.gid(), local.mode() & 0o777, original.uid, original.gid, mode & 0o777];
    let acl = original.acl.iter().flat_map(Acl::encode);
    numbers.into_iter().flat_map(u32::to_le_bytes).chain(acl).collect()
}
