//! Files that all programs write.

use super::{Program, name};
use crate::history::{RangeCall, UNWRITTEN};
use crate::kernel::{Open, Outcome};
use crate::scenario::Faults;
use dfs_client::vfs::{OpenFlags, StrictOptions};
use dfs_core::access::Credentials;
use dfs_core::lock::Kind;
use dfs_core::{Code, Ino};
use rand::RngExt;
use std::ops::Range;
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

/// Counter files: the lock holder reads the number and writes the next one.
impl Program {
    /// Increments a counter.
    pub(super) async fn count(&mut self) {
        let counter = COUNTS[self.random.random_range(0..COUNTS.len())];
        self.increment(counter).await;
    }

    /// Increments a counter several times.
    pub(super) async fn recount(&mut self) {
        let counter = COUNTS[self.random.random_range(0..COUNTS.len())];
        for _ in 0..self.random.random_range(3..10) {
            self.increment(counter).await;
            self.linger(Duration::from_millis(400)).await;
        }
    }

    async fn increment(&mut self, (file, kind): (&'static str, Kind)) {
        let from = self.begin(format!("lock {file}"));
        let flags = OpenFlags { read: true, write: true, ..OpenFlags::default() };
        let mut open = match self.kernel.create(self.root, &name(file), flags).await {
            Ok(open) => open,
            Err(code) => {
                self.history.end(from, code);
                return;
            }
        };
        let requests = self.kernel.lock_requests();
        let locked = self.kernel.lock(&mut open, kind, from).await;
        self.history.end(from, locked);
        if locked.is_err() {
            let _ = self.kernel.close(open).await;
            return;
        }
        let turn = self.history.enter(&self.machine, file);
        // A trigger can thus aim at the holder of a lock that the server does not know.
        let call = if self.kernel.lock_requests() == requests { "count-cached" } else { "count" };
        let from = self.begin(format!("{call} {file}"));
        let mut counted = self.next(&mut open, file, turn).await;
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
    async fn next(&mut self, open: &mut Open, file: &str, turn: usize) -> Outcome<()> {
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

/// It is only appended to, and never renamed.
const LOG: &str = "log";

/// A file that all programs append to.
impl Program {
    pub(super) async fn append(&mut self) {
        let line = self.history.append();
        let from = self.begin(format!("append {line}"));
        let flags = OpenFlags { write: true, append: true, ..OpenFlags::default() };
        let appended = match self.kernel.create(self.root, &name(LOG), flags).await {
            Ok(open) => {
                let bytes = format!("{line:0width$}\n", width = DIGITS);
                let written = self.kernel.write(&open, bytes.as_bytes()).await;
                let closing = self.begin(format!("close after append {line}"));
                self.linger(self.scenario.unsaved).await;
                let closed = self.kernel.close(open).await;
                self.history.end(closing, closed);
                written.and(closed)
            }
            Err(code) => Err(code),
        };
        self.history.end(from, appended);
        if appended.is_ok() {
            self.history.appended(line);
        }
    }

    pub(super) async fn read_log(&self) {
        let from = self.begin(format!("read {LOG}, to which some append"));
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        let (bytes, result) = match self.kernel.open(self.root, &name(LOG), flags).await {
            Ok(open) => {
                let read = self.kernel.read(&open).await;
                let result = read.as_ref().map(Vec::len).map_err(|code| *code);
                let _ = self.kernel.close(open).await;
                (read.ok(), result)
            }
            Err(Code::NotFound) => (Some(Vec::new()), Err(Code::NotFound)),
            Err(code) => (None, Err(code)),
        };
        let line = self.history.end(from, result);
        if let Some(bytes) = bytes {
            self.history.read_lines(from, &bytes, line);
        }
    }
}

const CELLS: usize = 8;
/// Stands for bytes that no single write has produced.
const TORN: u64 = u64::MAX;

/// The handles that a program keeps open, so that its machine keeps its tokens.
#[derive(Clone, Copy)]
pub struct Handles {
    ino: Ino,
    write_through: u64,
    write_back: u64,
}

/// One file in strict mode, whose cells all programs read and write under tokens.
impl Program {
    pub(super) async fn read_range(&mut self) {
        let cells = self.any_cells();
        self.read_cells(cells).await;
    }

    pub(super) async fn read_all_ranges(&mut self) {
        self.read_cells(0..CELLS).await;
    }

    async fn read_cells(&mut self, cells: Range<usize>) {
        let Ok(Handles { ino, write_through, .. }) = self.handles().await else { return };
        let from = self.begin(format!("read cells {cells:?}"));
        let (off, mut bytes) = ((cells.start * self.size) as u64, vec![0; cells.len() * self.size]);
        let read = self.kernel.vfs().read_into(write_through, off, &mut bytes).await;
        self.history.end(from, read.as_ref().map_err(|error| error.code));
        let Ok(len) = read else { return };
        bytes[len..].fill(UNWRITTEN as u8);
        let cells = cells.zip(bytes.chunks(self.size).map(value)).collect();
        let call = RangeCall { machine: self.machine.clone(), from, is_write: false, cells };
        self.history.range_done(ino, self.history.range_call(ino, call), self.history.now());
    }

    /// Writes some cells. If machines can fail, a buffered write counts only once it is synced.
    pub(super) async fn write_range(&mut self, buffered: bool) {
        let Ok(handles) = self.handles().await else { return };
        let fh = if buffered { handles.write_back } else { handles.write_through };
        let cells = self.any_cells();
        let from = self.begin(format!("write cells {cells:?}"));
        let bytes = from.to_le_bytes().repeat(cells.len() * self.size / 8);
        let (off, machine) = ((cells.start * self.size) as u64, self.machine.clone());
        let cells = cells.map(|cell| (cell, from)).collect();
        let index = self
            .history
            .range_call(handles.ino, RangeCall { machine, from, is_write: true, cells });
        let privileged = None::<fn() -> Credentials>;
        let mut written = self.kernel.vfs().write(fh, off, &bytes, privileged).await.map(drop);
        let returned = self.history.now();
        if buffered && written.is_ok() && !matches!(self.scenario.faults, Faults::None) {
            tokio::time::sleep(Duration::from_millis(self.random.random_range(0..100))).await;
            written = self.kernel.vfs().fsync(fh).await;
        }
        self.history.end(from, written.as_ref().map_err(|error| error.code));
        if written.is_ok() {
            self.history.range_done(handles.ino, index, returned);
        }
    }

    fn any_cells(&mut self) -> Range<usize> {
        let first = self.random.random_range(0..CELLS);
        first..(first + self.random.random_range(1..4)).min(CELLS)
    }

    async fn handles(&mut self) -> Outcome<Handles> {
        if let Some(handles) = self.ranges {
            return Ok(handles);
        }
        let flags = OpenFlags { read: true, write: true, ..OpenFlags::default() };
        let open = self.kernel.create(self.root, &name("ranges"), flags).await?;
        let ino = open.ino;
        self.kernel.close(open).await?;
        let (vfs, who, flags) =
            (self.kernel.vfs(), Credentials::root(), OpenFlags { sync: true, ..flags });
        vfs.fsyncdir().await.map_err(|error| error.code)?;
        let open = async |write_back| {
            let options = StrictOptions { write_back, no_holes: false };
            let opened = vfs.open_strict_with(&who, ino, flags, options).await;
            opened.map(|opened| opened.fh).map_err(|error| error.code)
        };
        let handles =
            Handles { ino, write_through: open(false).await?, write_back: open(true).await? };
        Ok(*self.ranges.insert(handles))
    }
}

/// The value that fills a cell.
fn value(cell: &[u8]) -> u64 {
    let is_uniform = cell[8..] == cell[..cell.len() - 8];
    if is_uniform { u64::from_le_bytes(cell[..8].try_into().expect("8 bytes")) } else { TORN }
}
