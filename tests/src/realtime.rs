//! Shields a test from the load of other tests, where the product has a fixed deadline.
//!
//! Prefer a test that orders events or counts requests. Some deadlines are constants, however: a
//! change returns early only if it gets the connection within 1 ms, and a write lease is guaranteed
//! for 5 s. Deadlines of seconds need only [`keep_in_memory`]. Shorter ones also need [`Realtime`].
//!
//! A hypervisor can pause even a real-time process for tens of milliseconds. A test must therefore
//! either tolerate some missed deadlines, or lengthen them with [`prepare_early_changes`].

use crate::process::Process;
use crate::raw_calls::set_realtime;
use crate::world::World;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::File;

/// Far more than the free space that a server needs before changes return early.
const MEMORY_MIB: u64 = 2048;

/// Mounts a tmpfs on the test's directory, so that no process of the test waits for a busy disk.
/// Call it before anything is created there.
pub fn keep_in_memory(world: &World) {
    world.small_disk("", MEMORY_MIB);
}

/// Prepares a test in which a change must not wait for the server. Call it first.
///
/// It combines [`keep_in_memory`] and [`World::lengthen_deadlines`].
pub fn prepare_early_changes(world: &World) {
    keep_in_memory(world);
    world.lengthen_deadlines();
}

/// Runs processes with real-time priority on one processor, until it is dropped.
///
/// No other process delays them. A thread that yields runs the thread that it has woken, so that a
/// handoff cannot time out. One test at a time has this priority, and the other processors remain
/// available to all other tests.
pub struct Realtime {
    processes: Vec<Process>,
    allowed: CpuSet,
    _lock: File,
}

impl Realtime {
    /// Applies to `processes`, to the test's own process, and to all that these start meanwhile.
    pub fn start(processes: &[Process]) -> Realtime {
        let lock = std::env::current_exe().and_then(File::open).expect("cannot open this program");
        lock.lock().expect("cannot lock this program");
        let allowed = sched_getaffinity(Pid::this()).expect("cannot read the processor affinity");
        let last = (0..CpuSet::count()).rfind(|cpu| allowed.is_set(*cpu) == Ok(true));
        let mut one = CpuSet::new();
        one.set(last.expect("a process has a processor")).expect("it came from a set");
        let own = Pid::this().as_raw();
        let is_permitted = set_realtime(own, true).is_ok();
        dfs_fixtures::require(is_permitted, "real-time priority (docker run --cap-add SYS_NICE)");
        let processes = processes.iter().copied().chain(Process::running(own)).collect();
        let realtime = Realtime { processes, allowed, _lock: lock };
        realtime.apply(&one, true);
        realtime
    }

    fn apply(&self, processors: &CpuSet, is_realtime: bool) {
        for process in &self.processes {
            // A thread that is not changed yet may start another one.
            let mut changed = BTreeSet::new();
            while let Some(thread) = process.threads().into_iter().find(|t| !changed.contains(t)) {
                // Both calls fail if the thread has exited.
                let _ = set_realtime(thread, is_realtime);
                let _ = sched_setaffinity(Pid::from_raw(thread), processors);
                changed.insert(thread);
            }
        }
    }
}

impl Drop for Realtime {
    fn drop(&mut self) {
        self.apply(&self.allowed, false);
    }
}
