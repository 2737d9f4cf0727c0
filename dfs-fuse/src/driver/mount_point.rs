//! Keeps the last replies about the mount point in the handover table, in the layout of `fuse.h`.
//! A successor sends them while it waits for the server, so that `umount` and `df` do not hang.

use super::totals::{SIZES, Totals, counts};
use crate::attr::IdMap;
use dfs_client::handover::Kind;
use dfs_client::vfs::Vfs;
use fuser::{FileAttr, INodeNo};
use nix::libc::{S_IFDIR, STATX_BASIC_STATS, STATX_BTIME};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::runtime::Handle;

const GETATTR: u64 = 3;
pub(crate) const STATFS: u64 = 17;
const STATX: u64 = 52;

fn wide(fields: &[u64]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_ne_bytes()).collect()
}

fn narrow(fields: &[u32]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_ne_bytes()).collect()
}

/// Records a `fuse_attr_out` and a `fuse_statx_out` with lifetime 0, if they are about the root.
pub(super) fn record_attr(vfs: &Vfs, attr: &FileAttr) {
    let (table, FileAttr { ino, size, blocks, nlink, uid, gid, blksize, .. }) =
        (vfs.client().table(), *attr);
    if ino != INodeNo::ROOT {
        return;
    }
    let mode = S_IFDIR as u16 | attr.perm;
    let [a, b, c, m] = [attr.atime, attr.crtime, attr.ctime, attr.mtime]
        .map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default());
    let plain = [
        wide(&[0, 0, ino.0, size, blocks]),
        wide(&[a, m, c].map(|time| time.as_secs())),
        narrow(&[a, m, c].map(|time| time.subsec_nanos())),
        narrow(&[mode.into(), nlink, uid, gid, 0, blksize, 0]),
    ];
    table.put(Kind::MountPoint.of(GETATTR), || plain.concat());
    let time = |it: Duration| [wide(&[it.as_secs()]), narrow(&[it.subsec_nanos(), 0])].concat();
    let extended = [
        wide(&[0; 4]),
        narrow(&[STATX_BASIC_STATS | STATX_BTIME, blksize, 0, 0, nlink, uid, gid]),
        [mode.to_ne_bytes(), [0; 2]].concat(),
        wide(&[ino.0, size, blocks, 0]),
        [a, b, c, m].map(time).concat(),
        wide(&[0; 16]),
    ];
    table.put(Kind::MountPoint.of(STATX), || extended.concat());
}

/// Records a `fuse_statfs_out`.
pub(super) fn record_statfs(vfs: &Vfs, totals: &Totals) {
    let reply = || [wide(&counts(totals)), narrow(&SIZES), narrow(&[0; 7])].concat();
    vfs.client().table().put(Kind::MountPoint.of(STATFS), reply);
}

/// Records the replies before the kernel has asked, if this is the first daemon of a keeper.
pub(super) fn record_first(vfs: &Arc<Vfs>, numbers: &IdMap, runtime: &Handle) {
    let (vfs, table) = (vfs.clone(), vfs.client().table());
    if !table.is_enabled() || table.get::<u64>(Kind::Successors.only()).is_some() {
        return;
    }
    if let Some(Ok(root)) = vfs.getattr_now(vfs.root()) {
        record_attr(&vfs, &numbers.file_attr(&root.attr));
    }
    runtime.spawn(async move {
        if let Ok(totals) = vfs.statfs_at(vfs.root()).await {
            record_statfs(&vfs, &totals);
        }
    });
}
