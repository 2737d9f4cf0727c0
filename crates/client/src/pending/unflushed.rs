//! Changes of this client that the server may have acknowledged before flushing them. Servers up to
//! 6834e99 do that for removals, new directories and empty files (`docs/internals/design/durability.md`).

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts such changes, and those known to survive a power loss of the server.
#[derive(Debug, Default)]
pub(crate) struct Unflushed {
    answered: AtomicU64,
    flushed: AtomicU64,
}

impl Unflushed {
    /// Counts an acknowledged change.
    pub(crate) fn add(&self) {
        self.answered.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of acknowledged changes. Read it before sending the request that flushes them.
    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Acquire)
    }

    /// Records that the first `answered` changes are flushed.
    pub(crate) fn flushed(&self, answered: u64) {
        self.flushed.fetch_max(answered, Ordering::AcqRel);
    }

    /// Records the reply to a commit that was sent after `answered` changes. It has flushed them,
    /// unless it `is_unflushed` itself.
    pub(crate) fn committed(&self, answered: u64, is_unflushed: bool) {
        if is_unflushed { self.add() } else { self.flushed(answered) }
    }

    /// Whether all are known to be flushed.
    pub(crate) fn is_flushed(&self) -> bool {
        self.flushed.load(Ordering::Acquire) >= self.answered()
    }
}

#[cfg(test)]
mod tests {
    use super::Unflushed;

    #[test]
    fn late_change_stays_until_something_sent_after_it_is_flushed() {
        let late = Unflushed::default();
        assert!(late.is_flushed());
        late.add();
        let before = late.answered();
        late.add();
        late.flushed(before);
        assert!(!late.is_flushed(), "the second came after it was sent");
        late.flushed(late.answered());
        late.flushed(before);
        assert!(late.is_flushed());
    }
}
