//! The users of this machine.

use dfs_core::access::Credentials;
use nix::unistd::{Gid, Uid, User, getgrouplist};
use std::ffi::CString;

/// The credentials of a user, with the groups that this machine lists for that user. An unknown user
/// has only the group of `nobody`. The name service may block.
pub fn credentials_of(uid: u32) -> Credentials {
    let account = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    let gid = account.as_ref().map_or(Credentials::nobody().gid, |account| account.gid.as_raw());
    let groups_of = |it: User| getgrouplist(&CString::new(it.name).ok()?, it.gid).ok();
    let groups = account.and_then(groups_of).into_iter().flatten().map(Gid::as_raw);
    Credentials::new(uid, gid, groups.collect())
}
