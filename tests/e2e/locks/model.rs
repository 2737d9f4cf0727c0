//! A byte-level model of the locking rules of fcntl(2) and flock(2) for several processes.

use super::worker::Order;
use nix::libc;
use std::collections::{BTreeMap, BTreeSet};

/// Number of bytes modelled. The last index represents all later bytes.
pub const BYTES: i64 = 8;

/// The lock type, determined by the call that takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Process,
    OpenFile,
    Flock,
}

/// A lock owner: a worker process, or its open file description.
pub type Owner = (usize, Kind);

/// A modelled byte: the file, whether this is the flock namespace, and the offset.
type Byte = (usize, bool, i64);

/// A lock or unlock request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockRequest {
    pub owner: Owner,
    pub file: usize,
    /// `None` means unlock.
    pub exclusive: Option<bool>,
    first: i64,
    last: i64,
}

impl LockRequest {
    /// Returns the request in a worker's order, or `None` for a close.
    pub fn of(worker: usize, order: Order) -> Option<LockRequest> {
        match order {
            Order::Record { command, file, kind, start, len } => {
                let open_file = [libc::F_OFD_SETLK, libc::F_OFD_SETLKW].contains(&command);
                let owner = (worker, if open_file { Kind::OpenFile } else { Kind::Process });
                let exclusive = (kind != libc::F_UNLCK).then_some(kind == libc::F_WRLCK);
                let last = if len == 0 { BYTES } else { start + len - 1 };
                Some(LockRequest { owner, file, exclusive, first: start, last })
            }
            Order::Flock { file, operation } => {
                let kind = operation & !libc::LOCK_NB;
                let exclusive = (kind != libc::LOCK_UN).then_some(kind == libc::LOCK_EX);
                let owner = (worker, Kind::Flock);
                Some(LockRequest { owner, file, exclusive, first: 0, last: BYTES })
            }
            Order::Close { .. } => None,
        }
    }

    fn bytes(self) -> impl Iterator<Item = Byte> {
        (self.first..=self.last).map(move |byte| (self.file, self.owner.1 == Kind::Flock, byte))
    }
}

/// The held locks and the waiting requests.
#[derive(Debug, Default)]
pub struct Model {
    held: BTreeMap<Byte, BTreeMap<Owner, bool>>,
    pub waiting: BTreeMap<usize, LockRequest>,
}

impl Model {
    /// Returns the owners of conflicting locks.
    pub fn against(&self, wish: LockRequest) -> BTreeSet<Owner> {
        let Some(alone) = wish.exclusive else { return BTreeSet::new() };
        let holders = wish.bytes().filter_map(|byte| self.held.get(&byte)).flatten();
        let others = holders.filter(|(owner, held)| **owner != wish.owner && (alone || **held));
        others.map(|(owner, _)| *owner).collect()
    }

    /// Grants or releases the lock.
    pub fn give(&mut self, wish: LockRequest) {
        for byte in wish.bytes() {
            let holders = self.held.entry(byte).or_default();
            match wish.exclusive {
                Some(exclusive) => holders.insert(wish.owner, exclusive),
                None => holders.remove(&wish.owner),
            };
        }
    }

    /// A flock whose conversion cannot succeed immediately is released.
    pub fn stopped(&mut self, wish: LockRequest) {
        if wish.owner.1 == Kind::Flock && !self.against(wish).is_empty() {
            self.give(LockRequest { exclusive: None, ..wish });
        }
    }

    /// The process closed a descriptor of the file.
    pub fn closed(&mut self, worker: usize, file: usize) {
        let of_file = self.held.iter_mut().filter(|((of, ..), _)| *of == file);
        of_file
            .for_each(|(_, holders)| holders.retain(|owner, _| *owner != (worker, Kind::Process)));
    }

    /// Removes all locks and requests of a process that exited.
    pub fn gone(&mut self, worker: usize) {
        self.waiting.remove(&worker);
        self.held.values_mut().for_each(|holders| holders.retain(|owner, _| owner.0 != worker));
    }

    /// Returns the strongest lock on a byte, as other owners see it.
    pub fn seen(&self, file: usize, flock: bool, byte: i64) -> i32 {
        let holders = self.held.get(&(file, flock, byte)).into_iter().flatten();
        let modes: Vec<bool> = holders.map(|(_, exclusive)| *exclusive).collect();
        match (modes.is_empty(), modes.contains(&true)) {
            (true, _) => libc::F_UNLCK,
            (_, true) => libc::F_WRLCK,
            (_, false) => libc::F_RDLCK,
        }
    }

    /// Returns whether waiting for this request would deadlock. Returns `None` if a waiter in the
    /// chain is blocked by several owners, because Linux follows only one of them.
    pub fn circle(&self, wish: LockRequest) -> Option<bool> {
        let mut steps = 0;
        let mut holder = self.only(wish)?;
        // Deadlock detection does not cover open file description locks: each description belongs
        // to one file, so the holder of another file's lock is a different owner.
        let of_processes =
            |holder: Owner| [wish.owner, holder].iter().all(|o| o.1 == Kind::Process);
        while of_processes(holder) && steps <= self.waiting.len() {
            if holder == wish.owner {
                return Some(true);
            }
            let waits = self.waiting.get(&holder.0).filter(|w| w.owner == holder);
            let Some(waits) = waits else { return Some(false) };
            holder = self.only(*waits)?;
            steps += 1;
        }
        Some(false)
    }

    fn only(&self, wish: LockRequest) -> Option<Owner> {
        let against = self.against(wish);
        against.first().copied().filter(|_| against.len() == 1)
    }
}
