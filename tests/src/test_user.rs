//! Makes system calls as another user, using Linux's per-thread credentials.

use nix::sched::{CloneFlags, unshare};
use rustix::process::umask;
use rustix::thread::{
    CapabilitySet, Gid, Uid, capabilities, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

/// A user with groups and a umask.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestUser {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// The umask.
    pub umask: u32,
    /// Effective capabilities as a bit mask, limited to those that the test has. `None` leaves the
    /// user's default set.
    pub capabilities: Option<u64>,
}

impl TestUser {
    /// A user with these groups and no umask.
    pub fn new(uid: u32, gid: u32, groups: &[u32]) -> TestUser {
        TestUser { uid, gid, groups: groups.to_vec(), umask: 0, capabilities: None }
    }

    /// Runs `work` as this user; the test itself must run as root.
    pub fn does<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let run = || {
            self.assume_identity();
            work()
        };
        let joined = std::thread::scope(|scope| scope.spawn(run).join());
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Switches this thread's credentials. The saved UID stays root for [`TestUser::regroup`].
    fn assume_identity(&self) {
        unshare(CloneFlags::CLONE_FS).expect("a umask of its own");
        umask(rustix::fs::Mode::from_raw_mode(self.umask));
        set_groups(&self.groups);
        let gid = Gid::from_raw(self.gid);
        set_thread_res_gid(gid, gid, gid).expect("only root changes its group");
        let uid = Uid::from_raw(self.uid);
        set_thread_res_uid(uid, uid, Uid::ROOT).expect("only root changes its user");
        if let Some(wanted) = self.capabilities {
            let mut sets = capabilities(None).expect("capget failed");
            sets.effective = CapabilitySet::from_bits_retain(wanted) & sets.permitted;
            set_capabilities(None, sets).expect("capset failed");
        }
    }

    /// Changes the supplementary groups of a thread that [`TestUser::does`] runs, as a login shell
    /// does.
    pub fn regroup(&self, groups: &[u32]) {
        let (uid, root) = (Uid::from_raw(self.uid), Uid::ROOT);
        set_thread_res_uid(uid, root, root).expect("the saved UID is root");
        set_groups(groups);
        set_thread_res_uid(uid, uid, root).expect("root may change its user");
    }
}

fn set_groups(groups: &[u32]) {
    let groups: Vec<Gid> = groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    set_thread_groups(&groups).expect("only root changes its groups");
}
