//! The inode numbers that are preallocated to each session.

use dfs_core::{Fence, Ino, SessionId, limits};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Unused preallocated inode numbers, each with the fence of its first write grant.
#[derive(Debug, Default)]
pub struct PreallocatedInodes {
    of: HashMap<SessionId, SessionNumbers>,
    /// The state of a mount whose daemon restarted, from the end of its old session to the start of
    /// the new one.
    left: Option<(Mount, SessionNumbers)>,
}

/// The preallocation state of one session.
#[derive(Debug, Default)]
struct SessionNumbers {
    numbers: BTreeMap<Ino, Fence>,
    /// Directories that stayed delegated to this mount's previous session until it ended, so no
    /// other client has observed that its unsent creations are missing.
    left_dirs: BTreeSet<Ino>,
}

/// Identity of a mount.
type Mount = [u8; 16];

impl PreallocatedInodes {
    /// Assigns a number to a session. Beyond the limit, the oldest is dropped.
    pub fn add(&mut self, sid: SessionId, ino: Ino, fence: Fence) {
        let own = &mut self.of.entry(sid).or_default().numbers;
        own.insert(ino, fence);
        if own.len() > limits::RESERVED_PER_SESSION {
            own.pop_first();
        }
    }

    /// Consumes a number. Returns whether the session had it with this fence.
    pub fn take(&mut self, sid: SessionId, ino: Ino, fence: Fence) -> bool {
        let Some(SessionNumbers { numbers, .. }) = self.of.get_mut(&sid) else { return false };
        let had = numbers.get(&ino) == Some(&fence);
        if had {
            numbers.remove(&ino);
        }
        had
    }

    /// Whether the session has a number.
    pub fn has(&self, sid: SessionId, ino: Ino) -> bool {
        self.of.get(&sid).is_some_and(|own| own.numbers.contains_key(&ino))
    }

    /// Consumes a number, whatever its fence.
    pub fn remove(&mut self, sid: SessionId, ino: Ino) {
        if let Some(own) = self.of.get_mut(&sid) {
            own.numbers.remove(&ino);
        }
    }

    /// Forgets a closed session.
    pub fn forget(&mut self, sid: SessionId) {
        self.of.remove(&sid);
    }

    /// Saves the state of a session whose daemon restarted. The new daemon may still send the old
    /// one's creations, particularly in `dirs`, which were delegated until the end.
    pub fn leave(&mut self, sid: SessionId, mount: Mount, dirs: impl IntoIterator<Item = Ino>) {
        let numbers = self.of.remove(&sid).unwrap_or_default().numbers;
        self.left =
            Some((mount, SessionNumbers { numbers, left_dirs: dirs.into_iter().collect() }));
    }

    /// Whether this directory was delegated to the session's mount until its daemon restarted.
    pub fn was_left(&self, sid: SessionId, dir: Ino) -> bool {
        self.of.get(&sid).is_some_and(|own| own.left_dirs.contains(&dir))
    }

    /// Passes the saved state to a new session of the same mount.
    pub fn inherit(&mut self, sid: SessionId, mount: Mount) {
        if let Some((of, own)) = self.left.take()
            && of == mount
        {
            self.of.insert(sid, own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_number_is_taken_once_and_by_its_session() {
        let (a, b, mut reserved) = (SessionId(1), SessionId(2), PreallocatedInodes::default());
        reserved.add(a, Ino(7), Fence(70));
        assert!(!reserved.take(b, Ino(7), Fence(70)) && !reserved.take(a, Ino(7), Fence(71)));
        assert!(reserved.take(a, Ino(7), Fence(70)) && !reserved.take(a, Ino(7), Fence(70)));
        for n in 0..=limits::RESERVED_PER_SESSION as u64 {
            reserved.add(a, Ino(100 + n), Fence(n));
        }
        assert!(!reserved.take(a, Ino(100), Fence(0)), "the oldest is forgotten");
        reserved.leave(a, [7; 16], [Ino(5)]);
        assert!(!reserved.take(a, Ino(101), Fence(1)));
        reserved.inherit(b, [7; 16]);
        assert!(reserved.take(b, Ino(101), Fence(1)), "the same mount");
        assert!(reserved.was_left(b, Ino(5)) && !reserved.was_left(b, Ino(6)));
        reserved.leave(b, [7; 16], []);
        reserved.inherit(a, [8; 16]);
        assert!(!reserved.was_left(a, Ino(5)));
        assert!(!reserved.take(a, Ino(102), Fence(2)), "another one");
        reserved.add(a, Ino(7), Fence(70));
        reserved.forget(a);
        assert!(!reserved.take(a, Ino(7), Fence(70)));
    }
}
