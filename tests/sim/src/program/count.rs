//! Counter files: the lock holder reads the number and writes the next one.

use super::{Program, name};
use crate::kernel::{Open, Outcome};
use dfs_client::vfs::OpenFlags;
use dfs_core::lock::Kind;
use rand::RngExt;
use std::time::Duration;

const TALLY: &str = "tally";
/// Each file, with the kind of lock that all programs use on it.
const COUNTS: [(&str, Kind); 2] = [(TALLY, Kind::Flock), ("count", Kind::Process)];
/// The probability that the next number is written through a mapping.
const MAPPED: f64 = 0.3;
/// Digits in a number.
const DIGITS: usize = 16;
/// Stands for data that is not a number. No program writes this value.
const NONSENSE: u64 = 1 << 50;

impl Program {
    /// Increments a counter.
    pub(super) async fn count(&mut self) {
        let (file, kind) = COUNTS[self.random.random_range(0..COUNTS.len())];
        let from = self.begin(format!("lock {file}"));
        let flags = OpenFlags { read: true, write: true, ..OpenFlags::default() };
        let mut open = match self.kernel.create(self.root, &name(file), flags).await {
            Ok(open) => open,
            Err(code) => {
                self.history.end(from, code);
                return;
            }
        };
        let locked = self.kernel.lock(&mut open, kind, from).await;
        self.history.end(from, locked);
        if locked.is_err() {
            let _ = self.kernel.close(open).await;
            return;
        }
        let turn = self.history.enter(&self.machine, file);
        let from = self.begin(format!("count {file}"));
        let mut counted = self.next(&mut open, (file, turn)).await;
        // Otherwise the close releases the lock, and also saves the data written through a mapping.
        let unlocks = !open.closed && self.random.random_bool(0.5);
        if unlocks || open.closed {
            counted = counted.and(self.kernel.unmap(&open).await);
        }
        self.history.leave(file, turn);
        let unlocked = if unlocks { self.kernel.unlock(&open).await } else { Ok(()) };
        let left = counted.and(unlocked).and(self.kernel.close(open).await);
        let line = self.history.end(from, left);
        self.history.left(file, turn, left.is_ok(), line);
    }

    /// Writes the next number over the present one.
    async fn next(&mut self, open: &mut Open, (file, turn): (&str, usize)) -> Outcome<()> {
        let bytes = self.kernel.read(open).await?;
        let text = String::from_utf8_lossy(&bytes);
        let number = if text.is_empty() { 0 } else { text.parse().unwrap_or(NONSENSE) };
        self.history.found(file, turn, number);
        let next = format!("{:0width$}", number + 1, width = DIGITS);
        if text.is_empty() || !self.random.random_bool(MAPPED) {
            return self.kernel.write(open, next.as_bytes()).await;
        }
        // The lock of an open file lasts as long as its mapping.
        if file == TALLY && self.random.random_bool(0.5) {
            self.kernel.close_mapped(open).await?;
        }
        self.kernel.store(open, next.as_bytes()).await?;
        self.linger(Duration::from_millis(50)).await;
        Ok(())
    }
}
