//! Allocates inode and version numbers that are never reused, even after a crash: a block is
//! recorded as used before its first number is handed out (PROTOCOL 6.8).
//!
//! Versions also stay unique if the data directory is replaced by an older copy or a new one,
//! because each start begins at the nanoseconds since 1970. Clients cache content by version, and
//! accept the server's version in place of one that predates the server's start.

use crate::nameserver::op::Allocate;
use crate::storage::metadata::number_names::{INO_LIMIT, VER_LIMIT};
use crate::storage::metadata::{Batch, Read};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// Numbers reserved per block.
const BLOCK: u64 = 4096;
/// Releases up to aa3fa6a did not record a block if the batch that began it failed.
const UNRECORDED_MAX: u64 = 16 * BLOCK;
/// The name of a bound that is exact, unlike [`VER_LIMIT`]: no file has had this content version
/// or a higher one.
pub(super) const CONTENT_END: &str = "content_end";

/// The two counters.
#[derive(Debug)]
pub struct Numbers {
    inos: Counter,
    versions: Counter,
    /// The value of [`CONTENT_END`] for the batch that is being built, if that changes it.
    content_end: Option<u64>,
}

#[derive(Debug)]
struct Counter {
    name: &'static str,
    next: u64,
    /// Every number below is recorded as used.
    limit: u64,
    /// The limit that is known to be durable.
    safe: u64,
}

impl Counter {
    fn load(view: &(impl Read + ?Sized), name: &'static str, first: u64) -> Result<Counter> {
        let limit = view.number(name)?.unwrap_or(first);
        Ok(Counter { name, next: limit, limit, safe: limit })
    }

    fn take(&mut self, batch: &mut Batch) -> u64 {
        if self.next == self.limit {
            self.limit += BLOCK;
        }
        if self.limit != self.safe {
            batch.numbers.insert(self.name.into(), self.limit);
        }
        let number = self.next;
        self.next += 1;
        number
    }
}

impl Numbers {
    /// The counters of a server that starts at `now` with this store.
    pub fn load(view: &(impl Read + ?Sized), now: Timestamp) -> Result<Numbers> {
        let inos = Counter::load(view, INO_LIMIT, Ino::ROOT.0 + 1)?;
        let mut versions = Counter::load(view, VER_LIMIT, 1)?;
        let start = now.as_nanos().clamp(0, i64::MAX.into()) as u64;
        versions.next = versions.next.max(start);
        versions.limit = versions.next;
        Ok(Numbers { inos, versions, content_end: None })
    }

    /// The next inode number; all lower ones may be in use.
    pub fn next_ino(&self) -> Ino {
        Ino(self.inos.next)
    }

    /// The next content version; all lower ones may be in use.
    pub fn next_version(&self) -> u64 {
        self.versions.next
    }

    /// A content version never used before.
    pub fn new_version(&mut self, batch: &mut Batch) -> u64 {
        self.versions.take(batch)
    }

    /// Makes all later content versions greater than `floor`.
    pub fn skip_versions(&mut self, floor: u64, batch: &mut Batch) {
        if floor >= self.versions.next && floor < i64::MAX as u64 {
            (self.versions.next, self.versions.limit) = (floor, floor);
            self.new_version(batch);
        }
    }

    /// Completes a batch with a number that does not need to be durable before its rows are.
    pub(super) fn add_content_end(&mut self, batch: &mut Batch) {
        batch.numbers.extend(self.content_end.take().map(|end| (CONTENT_END.into(), end)));
    }

    /// A batch is durable: what it recorded need not be recorded again. A limit that only a failed
    /// batch had goes into the next batch that uses a number.
    pub fn recorded(&mut self, batch: &Batch) {
        for counter in [&mut self.inos, &mut self.versions] {
            counter.safe = batch.numbers.get(counter.name).copied().unwrap_or(counter.safe);
            // The batch has skipped numbers.
            if counter.safe > counter.limit {
                (counter.next, counter.limit) = (counter.safe, counter.safe);
            }
        }
    }

    /// Skips the numbers that an earlier release may have used without recording them.
    pub(in crate::nameserver) fn skip_unrecorded(view: &dyn Read, batch: &mut Batch) -> Result<()> {
        for name in [INO_LIMIT, VER_LIMIT] {
            let limit = view.number(name)?.unwrap_or(Ino::ROOT.0 + 1);
            batch.numbers.insert(name.into(), limit + UNRECORDED_MAX);
        }
        batch.numbers.insert(CONTENT_END.into(), batch.numbers[VER_LIMIT]);
        Ok(())
    }

    /// Takes both limits as durable.
    #[deprecated = "a limit is durable only if the batch that recorded it was committed"]
    pub fn committed(&mut self) {
        self.inos.safe = self.inos.limit;
        self.versions.safe = self.versions.limit;
    }
}

impl Allocate for Numbers {
    fn new_ino(&mut self, batch: &mut Batch) -> Ino {
        Ino(self.inos.take(batch))
    }

    fn new_ver(&mut self, batch: &mut Batch) -> u64 {
        let version = self.new_version(batch);
        self.content_end = Some(version + 1);
        version
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Durability, MemoryStore, MetaStore};

    #[test]
    fn numbers_are_recorded_until_a_batch_succeeds() {
        let store = MemoryStore::new();
        let mut numbers = Numbers::load(&store, Timestamp::default()).unwrap();
        let mut failed = Batch::default();
        assert_eq!(numbers.new_version(&mut failed), 1);
        assert_eq!(failed.numbers[VER_LIMIT], 1 + BLOCK);
        numbers.recorded(&Batch::default());
        let mut batch = Batch::default();
        assert_eq!(numbers.new_version(&mut batch), 2);
        assert_eq!(batch.numbers[VER_LIMIT], 1 + BLOCK, "not durable yet, so recorded again");
        numbers.recorded(&batch);
        let mut next = Batch::default();
        assert_eq!(numbers.new_version(&mut next), 3);
        assert!(next.is_empty());
        assert_eq!(numbers.new_ino(&mut next), Ino(2));
    }

    #[test]
    fn versions_increase_across_restarts() {
        let store = MemoryStore::new();
        let first = |at| {
            let mut batch = Batch::default();
            let version = Numbers::load(&store, at).unwrap().new_version(&mut batch);
            assert_eq!(batch.numbers[VER_LIMIT], version + BLOCK);
            store.commit(0, dfs_core::Seq(1), &batch, Durability::Strict).unwrap();
            version
        };
        let at = |seconds| Timestamp { seconds, nanos: 7 };
        assert_eq!(first(at(1_000_000_000)), 1_000_000_000_000_000_007);
        // The clock was set back.
        assert_eq!(first(at(5)), 1_000_000_000_000_000_007 + BLOCK);
        assert_eq!(first(at(1_100_000_000)), 1_100_000_000_000_000_007);
    }
}
