//! Extended attributes.

use super::call::Call;
use super::flags;
use dfs_core::access::{ACL_ACCESS, Privilege, READ};
use fuser::{Errno, ReplyEmpty, ReplyXattr};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

pub fn get(call: Call<'_>, name: &OsStr, size: u32, reply: ReplyXattr) {
    let (vfs, ino, name) = (call.vfs(), call.ino, name.as_bytes().to_vec());
    let send_reply = move |reply, value: Vec<u8>| reply_within_size(reply, size, &value);
    let Some(reply) = call.serve_now(reply, || vfs.getxattr_now(ino, &name), send_reply) else {
        return;
    };
    let needs_read = name.starts_with(b"user.");
    if needs_read && call.is_other_user() {
        return reply.error(Errno::EACCES);
    }
    // The kernel's check ignores tickets and history, and may have used outdated attributes.
    let is_unchecked = vfs.checks_permissions()
        || vfs.is_checked_by_server(ino)
        || call.is_multiuser()
        || ino == vfs.root() && !call.is_mounter();
    let (reader, numbers) = ((is_unchecked && needs_read).then(|| call.creds()), call.numbers());
    let call = if reader.is_none() { call.for_mount_point() } else { call };
    let work = async move {
        if let Some(creds) = reader {
            vfs.access(&creds.for_inodes(&[ino]).await?, ino, READ).await?;
        }
        let value = match ino == vfs.root() {
            true => vfs.getxattr_outside(&name).await?,
            false => vfs.getxattr(ino, &name).await?,
        };
        Ok(numbers.map_xattr(&name, value))
    };
    call.serve(reply, work, send_reply);
}

pub fn list(call: Call<'_>, size: u32, reply: ReplyXattr) {
    let (vfs, ino) = (call.vfs(), call.ino);
    let creds = call.exact_creds(&[Privilege::Admin]);
    let work = async move {
        let creds = creds.for_mount_point(ino).await?;
        match ino == vfs.root() {
            true => vfs.listxattr_outside(&creds).await,
            false => vfs.listxattr(&creds, ino).await,
        }
    };
    call.for_mount_point().serve(reply, work, move |reply, names| {
        let list: Vec<u8> = names.iter().flat_map(|name| name.iter().copied().chain([0])).collect();
        reply_within_size(reply, size, &list);
    });
}

pub fn set(call: Call<'_>, name: &OsStr, value: &[u8], bits: i32, reply: ReplyEmpty) {
    let (vfs, ino, name) = (call.vfs(), call.ino, name.as_bytes().to_vec());
    // An ACL may change the mode and clear set-group-id.
    let decisive: &[Privilege] = if name == ACL_ACCESS { &[Privilege::SetId] } else { &[] };
    let creds = call.exact_creds(decisive);
    let value = call.numbers().map_xattr(&name, value.to_vec());
    let work = async move {
        let creds = creds.for_inodes(&[ino]).await?;
        vfs.setxattr(&creds, ino, &name, &value, flags::setxattr(bits)?).await?;
        if name == ACL_ACCESS && vfs.checks_permissions() {
            // Without `FUSE_POSIX_ACL`, the kernel does not expect a new mode.
            vfs.client().kernel.forget_attr_now(ino);
            vfs.permissions_changed(ino).await;
        }
        Ok(())
    };
    call.serve_once(reply, work);
}

pub fn remove(call: Call<'_>, name: &OsStr, reply: ReplyEmpty) {
    let (vfs, creds, ino, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let work = async move { vfs.removexattr(&creds.for_inodes(&[ino]).await?, ino, &name).await };
    call.serve_once(reply, work);
}

/// Size 0 queries the length; a buffer that is too small gets ERANGE (getxattr(2)).
fn reply_within_size(reply: ReplyXattr, size: u32, value: &[u8]) {
    match u32::try_from(value.len()) {
        Ok(len) if size == 0 => reply.size(len),
        Ok(len) if len <= size => reply.data(value),
        _ => reply.error(Errno::ERANGE),
    }
}
