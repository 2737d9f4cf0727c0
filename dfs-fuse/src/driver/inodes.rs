//! Operations on the inode `call.ino`.

use super::call::{Call, Fail};
use super::replayed;
use super::resent::Admission;
use crate::process::task_status;
use dfs_client::vfs::Entry;
use dfs_core::access::{self, OwnerMap, Privilege};
use dfs_core::attr::{S_ISGID, S_ISUID, SetAttr};
use dfs_core::limits::NAME_MAX;
use fuser::{
    AccessFlags, FileAttr, ReplyAttr, ReplyData, ReplyEmpty, ReplyStatfs, ReplyStatx, StatxAttr,
};
use nix::libc;
use std::time::Duration;

/// Unit of statfs answers in bytes.
const BLOCK: u32 = 4096;
/// The system calls of `df` and `ls`. Unlike `access`, `chdir` or an inotify watch, they get nothing
/// from a directory without another request.
const LOOKING: [libc::c_long; 4] =
    [libc::SYS_statx, libc::SYS_newfstatat, libc::SYS_fstat, libc::SYS_openat];

/// A reply that carries attributes.
pub trait AttrReply: Fail {
    fn send(self, ttl: Duration, attr: FileAttr);
}

impl AttrReply for ReplyAttr {
    fn send(self, ttl: Duration, attr: FileAttr) {
        self.attr(&ttl, &attr);
    }
}

impl AttrReply for ReplyStatx {
    fn send(self, ttl: Duration, attr: FileAttr) {
        self.statx(&ttl, &StatxAttr { btime: Some(attr.crtime), ..attr.into() });
    }
}

pub fn getattr<R: AttrReply>(call: Call<'_>, fh: Option<u64>, reply: R) {
    if let Some(attr) = call.replay().and_then(|_| replayed::stand_in(&call, call.ino)) {
        return reply.send(Duration::ZERO, attr);
    }
    let (vfs, ino, numbers) = (call.vfs(), call.ino, call.numbers());
    let send_reply =
        move |reply: R, entry: Entry| reply.send(entry.ttl, numbers.file_attr(&entry.attr));
    // A read at the kernel's end of the file asks through its handle.
    let reads = fh.and(call.driver.short_reads.clone());
    let now = || vfs.getattr_now(ino).filter(|_| reads.is_none() || !vfs.has_grown_remotely(ino));
    let Some(reply) = call.serve_now(reply, now, send_reply.clone()) else { return };
    let (is_mounter, tid) = (call.is_mounter(), call.tid);
    let work = async move {
        match ino == vfs.root() {
            true if is_mounter => vfs.getattr_outside().await,
            true => {
                let call = || task_status::system_call(tid);
                vfs.getattr_outside_for_others(|| call().is_some_and(|it| LOOKING.contains(&it)))
                    .await
            }
            false => {
                let entry = vfs.getattr(ino, fh).await?;
                if let Some(reads) = reads.filter(|_| vfs.has_grown_remotely(ino)) {
                    Box::pin(reads.extend(&entry.attr)).await?;
                }
                Ok(entry)
            }
        }
    };
    call.for_mount_point().serve_remote(reply, work, send_reply);
}

pub fn setattr(call: Call<'_>, fh: Option<u64>, mut set: SetAttr, reply: ReplyAttr) {
    if call.replay().is_some() {
        return replayed::setattr(call, reply);
    }
    let (vfs, ino, numbers) = (call.vfs(), call.ino, call.numbers());
    let creds = match set.uid.is_some() || set.gid.is_some() {
        // This clears the set-id bits, which only the owner may do.
        true => call.exact_creds(&[Privilege::SetId, Privilege::Owner]),
        false => call.exact_creds(&[Privilege::SetId]),
    };
    let merged =
        set.gid.and_then(|gid| Some((gid, numbers.owners().filter(OwnerMap::merges_groups)?)));
    numbers.set_owner(&mut set);
    let may_come_from_write = call.driver.clears_set_id_by_mode && set.uid.or(set.gid).is_none();
    let work = async move {
        let creds = creds.for_inodes(&[ino]).await?;
        if let Some((gid, owners)) = merged {
            set.gid = Some(owners.group_after_chown(gid, vfs.client().attr(ino).await?.gid));
        }
        set.drop_suid = drops_suid(&set, creds.may(Privilege::SetId));
        if let Some(mode) = set.mode.filter(|_| may_come_from_write) {
            let attr = vfs.client().attr(ino).await?;
            if !creds.owns(&attr) && only_clears_set_id(attr.mode, mode) {
                // The server would refuse the mode, whereas this needs only write permission.
                (set.mode, set.drop_suid) = (None, true);
            }
        }
        let entry = vfs.setattr(&creds, ino, fh, set).await?;
        if set.mode.is_some() {
            vfs.permissions_changed(ino).await;
        }
        Ok(entry)
    };
    call.serve(reply, work, move |reply, entry| {
        reply.attr(&entry.ttl, &numbers.file_attr(&entry.attr));
    });
}

/// Whether the change clears the set-id bits. Linux before 5.11 sends no flag for this, so its rule
/// is repeated here: on a change of ownership, and on truncation by an unprivileged process
/// (`fuse_setattr`). The server exempts directories.
fn drops_suid(set: &SetAttr, privileged: bool) -> bool {
    set.uid.is_some() || set.gid.is_some() || (set.size.is_some() && !privileged)
}

fn only_clears_set_id(old_mode: u32, new_mode: u32) -> bool {
    new_mode | (old_mode & (S_ISUID | S_ISGID)) == old_mode
}

pub fn readlink(call: Call<'_>, reply: ReplyData) {
    let (vfs, ino) = (call.vfs(), call.ino);
    let work = async move { vfs.readlink(ino).await };
    call.serve(reply, work, |reply, target| reply.data(&target));
}

/// access(2) and chdir(2). The kernel sends this only on a personal mount.
pub fn check_access(call: Call<'_>, mask: AccessFlags, reply: ReplyEmpty) {
    let (vfs, creds, ino) = (call.vfs(), call.creds(), call.ino);
    let bits = [
        (AccessFlags::R_OK, access::READ),
        (AccessFlags::W_OK, access::WRITE),
        (AccessFlags::X_OK, access::EXEC),
    ];
    let want = bits.iter().filter(|(flag, _)| mask.contains(*flag)).map(|(_, bit)| bit).sum();
    let work = async move {
        let creds = creds.for_mount_point(ino).await?;
        match ino == vfs.root() {
            true => vfs.access_outside(&creds, want).await,
            false => vfs.access(&creds, ino, want).await,
        }
    };
    call.for_mount_point().serve(reply, work, |reply, ()| reply.ok());
}

pub fn statfs(call: Call<'_>, reply: ReplyStatfs) {
    let (vfs, ino) = (call.vfs(), call.ino);
    let work = async move { vfs.statfs_at(ino).await };
    call.admitted(Admission::ByWork).serve(reply, work, |reply, (total, free_inodes)| {
        let [blocks, free, available] =
            [total.total_bytes, total.free_bytes, total.available_bytes]
                .map(|bytes| bytes / u64::from(BLOCK));
        // Inode numbers have 64 bits, so without a quota report one free inode per free block.
        let free_inodes = free_inodes.unwrap_or(free);
        let inodes = total.inodes.saturating_add(free_inodes);
        reply.statfs(blocks, free, available, inodes, free_inodes, BLOCK, NAME_MAX as u32, BLOCK);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_mode_that_an_old_kernel_sends_for_a_write_is_recognized() {
        assert!([0o775, 0o2775, 0o4775].into_iter().all(|new| only_clears_set_id(0o6775, new)));
        assert!(![0o777, 0o755, 0o4775].into_iter().any(|new| only_clears_set_id(0o2775, new)));
    }

    #[test]
    fn drops_suid_follows_linux() {
        let set = SetAttr::default;
        assert!(!drops_suid(&SetAttr { mode: Some(0o4755), ..set() }, false));
        assert!(drops_suid(&SetAttr { uid: Some(0), ..set() }, true));
        assert!(drops_suid(&SetAttr { gid: Some(0), ..set() }, false));
        assert!(drops_suid(&SetAttr { size: Some(0), ..set() }, false));
        assert!(!drops_suid(&SetAttr { size: Some(0), ..set() }, true));
    }
}
