//! The credentials of a request. The kernel supplies user and group, and `/proc` supplies the
//! supplementary groups and capabilities.
//!
//! They are read for each request, so that a change of groups takes effect immediately.
//!
//! The kernel itself rejects nearly everything that a superuser without capabilities may not do
//! (`default_permissions`). Only the kernel can decide this, because overlayfs, the NFS server and
//! others use credentials that differ from their thread's. So for user 0, `/proc` is read only
//! where the kernel leaves the decision to the daemon: see [`exactly`].

use crate::process::task_status::{self, Identity};
use dfs_core::access::{Credentials, Privilege, Privileges, UserNamespace};
use nix::unistd::{Gid, Pid, getegid, geteuid};

/// The credentials of this process.
pub fn own() -> Credentials {
    let groups = nix::unistd::getgroups().unwrap_or_default();
    let groups = groups.into_iter().map(Gid::as_raw).collect();
    Credentials::new(geteuid().as_raw(), getegid().as_raw(), groups)
}

/// The credentials of thread `tid`, which acts as `uid` and `gid`. `tid` is 0 if there is no thread
/// (read-ahead, write-back) or it is not visible from here.
pub fn credentials(tid: u32, uid: u32, gid: u32) -> Credentials {
    let plain = Credentials::new(uid, gid, Vec::new());
    if uid == 0 || tid == 0 {
        return plain;
    }
    let Some(status) = task_status::read(tid) else { return plain };
    let identity = Identity::parse(&status);
    if (identity.uid, identity.gid) != (uid, gid) {
        // The thread acts for another user, so its own groups and capabilities do not apply.
        return plain;
    }
    let privileges = in_user_namespace(tid, Privileges::of_capabilities(identity.capabilities));
    Credentials { groups: identity.groups, privileges, ..plain }
}

/// Like [`credentials`], for a request where the daemon must check whether the superuser has the
/// `decisive` privileges.
pub fn exactly(tid: u32, uid: u32, gid: u32, decisive: &[Privilege]) -> Credentials {
    let creds = credentials(tid, uid, gid);
    let missing = |privileges: &Privileges| {
        decisive.iter().copied().filter(|privilege| !privileges.has(*privilege)).collect::<Vec<_>>()
    };
    let has_all = |bits| missing(&Privileges::of_capabilities(bits)).is_empty();
    if uid != 0 || tid == 0 || capabilities(tid).is_none_or(has_all) {
        return creds;
    }
    let Some(status) = task_status::read(tid) else { return creds };
    let identity = Identity::parse(&status);
    if (identity.uid, identity.gid) != (uid, gid) {
        return creds;
    }
    let lacks = missing(&Privileges::of_capabilities(identity.capabilities));
    let privileges = lacks.into_iter().fold(creds.privileges, Privileges::without);
    Credentials { privileges, ..creds }
}

/// Effective capabilities of a thread in one system call; `None` if it is gone.
fn capabilities(tid: u32) -> Option<u64> {
    let pid = rustix::thread::Pid::from_raw(tid.try_into().ok()?)?;
    let sets = rustix::thread::capabilities(Some(pid)).ok()?;
    Some(sets.effective.bits())
}

/// Confines the privileges of a thread in another user namespace to the IDs mapped there. If the
/// mapping is unknown, the thread has no privileges.
fn in_user_namespace(tid: u32, privileges: Privileges) -> Privileges {
    if privileges.is_empty() {
        return privileges;
    }
    match (
        task_status::user_namespace(tid),
        task_status::user_namespace(Pid::this().as_raw() as u32),
    ) {
        (Some(theirs), Some(ours)) if theirs == ours => privileges,
        (Some(_), Some(_)) => {
            match (task_status::known_ids(tid, "uid"), task_status::known_ids(tid, "gid")) {
                (Some(uids), Some(gids)) => privileges.within(UserNamespace { uids, gids }),
                _ => Privileges::default(),
            }
        }
        _ => Privileges::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_come_from_the_thread_if_its_ids_match() {
        let me = std::process::id();
        let identity = Identity::parse(&task_status::read(me).unwrap());
        let (uid, gid) = (identity.uid, identity.gid);
        if uid != 0 {
            assert_eq!(credentials(me, uid, gid).groups, identity.groups);
        }
        assert_eq!(credentials(me, uid + 1000, gid), Credentials::new(uid + 1000, gid, vec![]));
        assert_eq!(credentials(me, 0, 0), Credentials::root());
        assert!(credentials(u32::MAX, 1000, 7).groups.is_empty(), "thread is gone");
    }

    #[test]
    fn capabilities_from_syscall_and_proc_agree() {
        let me = std::process::id();
        let identity = Identity::parse(&task_status::read(me).unwrap());
        assert_eq!(capabilities(me), Some(identity.capabilities));
        assert_eq!(capabilities(u32::MAX), None);
        assert_eq!(capabilities(0), None);
    }

    #[test]
    fn privileges_in_the_own_namespace_apply_system_wide() {
        let all = Privileges::of_user(0);
        assert_eq!(in_user_namespace(std::process::id(), all.clone()), all);
        assert!(in_user_namespace(u32::MAX, all).is_empty(), "thread is gone");
    }
}
