//! Files that count: whoever has the lock reads the number in them, and writes the next one.

use super::{Program, name};
use crate::kernel::{Open, Outcome};
use dfs_client::vfs::OpenFlags;
use dfs_core::lock::Kind;
use rand::RngExt;
use std::time::Duration;

const TALLY: &str = "tally";
/// Each with the kind of lock that everybody takes there.
const COUNTS: [(&str, Kind); 2] = [(TALLY, Kind::Flock), ("count", Kind::Process)];
/// How often the next number is stored into a mapping.
const MAPPED: f64 = 0.3;
/// Of a number.
const DIGITS: usize = 16;
/// Stands for what is no number: nobody writes this one.
const NONSENSE: u64 = 1 << 50;

impl Program {
    /// Counts one more.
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
        // Else the lock goes with the descriptor, and what was stored into a mapping is saved with that.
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
