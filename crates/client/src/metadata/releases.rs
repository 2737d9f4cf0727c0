//! Recognizes the replies that have crossed the release of a promise on the wire (PROTOCOL 3.4).
//!
//! Such a reply carries a promise that the server has dropped since. Only a request that is sent
//! after the server has confirmed the release gets a new one.

use dfs_core::callback::Key as Promise;
use std::collections::{BTreeSet, HashMap};

/// The promises that this client has released recently.
#[derive(Default)]
pub(super) struct Releases {
    /// Not confirmed yet. The kernel may still have what they covered.
    pub(super) pending: BTreeSet<Promise>,
    /// The number of confirmations so far.
    pub(super) confirmations: u64,
    /// The confirmation of each promise, in a current and a previous generation.
    confirmed: [HashMap<Promise, u64>; 2],
    /// The last confirmation before each generation.
    starts: [u64; 2],
}

impl Releases {
    /// Records a confirmation. At least the last `remembered` promises stay known individually.
    pub(super) fn confirm(&mut self, promises: impl Iterator<Item = Promise>, remembered: usize) {
        if self.confirmed[0].len() >= remembered {
            self.confirmed[1] = std::mem::take(&mut self.confirmed[0]);
            self.starts = [self.confirmations, self.starts[0]];
        }
        self.confirmations += 1;
        for promise in promises {
            self.pending.remove(&promise);
            self.confirmed[0].insert(promise, self.confirmations);
        }
    }

    /// Whether a promise is valid if it was requested after `seen` confirmations.
    pub(super) fn allows(&self, promise: Promise, seen: u64) -> bool {
        let latest = || self.confirmed.iter().find_map(|all| all.get(&promise).copied());
        !self.pending.contains(&promise)
            && (seen == self.confirmations || seen >= latest().unwrap_or(self.starts[1]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;

    #[test]
    fn overflow_refuses_old_replies_and_forgets_no_release() {
        let (mut releases, promise) = (Releases::default(), |n| Promise::Attr(Ino(n)));
        for n in 1..=100 {
            releases.confirm([promise(n)].into_iter(), 10);
            assert!((1..=n).all(|released| !releases.allows(promise(released), released - 1)));
            assert!(releases.allows(promise(n), n));
            assert!(releases.allows(promise(0), n.saturating_sub(10)), "it was never released");
        }
        assert!(releases.confirmed.iter().all(|all| all.len() <= 10));
    }
}
