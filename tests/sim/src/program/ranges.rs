//! One file in strict mode, whose cells all programs read and write under tokens.

use super::{Program, name};
use crate::history::{RangeCall, UNWRITTEN};
use crate::kernel::Outcome;
use crate::scenario::Faults;
use dfs_client::vfs::{OpenFlags, StrictOptions};
use dfs_core::Ino;
use dfs_core::access::Credentials;
use rand::RngExt;
use std::ops::Range;
use std::time::Duration;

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
