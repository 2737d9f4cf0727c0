//! Operations on file data.

use super::{Place, Program, ended};
use crate::history::{LogicalTime, Register, Value, Write};
use crate::kernel::Open;
use dfs_client::vfs::OpenFlags;
use dfs_core::Code;
use dfs_core::limits::LEASE_HOLD_MIN;
use rand::RngExt;
use std::time::Duration;

/// File data is one number with this many digits, repeated.
const DIGITS: usize = 16;
/// The probability that a program syncs its write.
const SYNCED: f64 = 0.25;

impl Program {
    pub(super) async fn read(&mut self, at: Place<'_>) {
        let from = self.begin(format!("read {at}"));
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        let open = match self.kernel.open(at.dir, &at.name(), flags).await {
            Ok(open) => open,
            Err(code) => {
                let line = self.history.end(from, code);
                if code == Code::NotFound {
                    self.record_lookup(at, from, None, line);
                }
                return;
            }
        };
        let line = self.read_and_record(&open, from, from).await;
        self.record_lookup(at, from, Some(open.ino), line);
        if self.random.random_bool(self.scenario.lingers) {
            // The file may be removed or replaced meanwhile; the open descriptor keeps working.
            self.linger(Duration::from_secs(1)).await;
            let call = self.begin(format!("read {at} again"));
            self.read_and_record(&open, from, call).await;
        }
        let _ = self.kernel.close(open).await;
    }

    /// Reads a file that was opened at `from`, and returns the log line.
    async fn read_and_record(&self, open: &Open, from: LogicalTime, call: LogicalTime) -> usize {
        let read = self.kernel.read(open).await.map(|bytes| (bytes.len(), values(&bytes)));
        let line = self.history.end(call, (open.ino, &read));
        let Ok((_, values)) = read else { return line };
        self.history.read_here(&self.machine, open.ino, call, &values, line);
        // A reader that follows new versions may see the start of one and the end of a later one.
        for value in values {
            self.history.read(Register::Content(open.ino), from, value, line);
        }
        line
    }

    /// Pauses for a random time up to `longest`.
    pub(super) async fn linger(&mut self, longest: Duration) {
        if !longest.is_zero() {
            tokio::time::sleep(longest.mul_f64(self.random.random())).await;
        }
    }

    /// Replaces the data of a file, creating it if necessary.
    pub(super) async fn replace(&mut self, at: Place<'_>) {
        let from = self.begin(format!("open {at} to write"));
        let begun = self.history.now();
        let making = self.history.write(&self.machine, at.register(), Value::Some);
        let flags = OpenFlags { write: true, truncate: true, ..OpenFlags::default() };
        let emptying = self.history.write(&self.machine, Register::SomeContent, Value::Nothing);
        let created = self.kernel.create(at.dir, &at.name(), flags).await;
        emptying.refused();
        let open = match created {
            Ok(open) => open,
            Err(code) => return self.open_failed(at, from, making, code),
        };
        let ino = open.ino;
        let line = self.history.end(from, ino);
        let made = (self.history.now(), crate::machine::time());
        // Other clients see the old data until the file is closed.
        self.history
            .write(&self.machine, Register::Content(ino), Value::Nothing)
            .since(begun, line);
        let lingers = self.random.random_bool(self.scenario.lingers);
        if lingers {
            // Up to twice the time for which a holder can keep a recalled lease.
            self.linger(2 * LEASE_HOLD_MIN).await;
        }
        let tag = self.history.now();
        let writing =
            self.history.write(&self.machine, Register::Content(ino), Value::Written(tag));
        let bytes = content(tag, self.size);
        let syncs = self.random.random_bool(SYNCED);
        let how = if syncs { ", synced" } else { "" };
        let from = self.begin(format!("write {tag} to {ino}{how}"));
        let written = self.write_after_open(&open, bytes.as_bytes()).await;
        if written.is_ok() {
            self.history.wrote(&self.machine, ino, tag);
            if lingers {
                self.linger(Duration::from_secs(1)).await;
            }
            self.linger(self.scenario.unsaved).await;
        }
        let syncing = self.history.now();
        let (saved, open) = match syncs {
            true => (self.kernel.fsync(&open).await, Some(open)),
            false => (self.kernel.close(open).await, None),
        };
        let saved = written.and(saved);
        let line = self.history.end(from, saved);
        match saved {
            Ok(()) => {
                // Had this machine died before the close, other clients might never see the new
                // file.
                making.done_by(made, Value::Inode(ino), line);
                writing.done(Value::Written(tag), line);
            }
            Err(_) => {
                self.history.lost(&self.machine, ino);
                making.doubtful(line);
                writing.doubtful(line);
            }
        }
        if let Some(open) = open {
            if saved.is_ok() {
                let content = Register::Content(ino);
                self.history.synced(&self.machine, syncing, |at| *at == content);
            }
            let _ = self.kernel.close(open).await;
        }
    }

    /// Writes a file that was just emptied. Every other file is written as by a shell redirection,
    /// which closes it and writes through a duplicate descriptor.
    async fn write_after_open(&self, open: &Open, bytes: &[u8]) -> Result<(), Code> {
        if open.ino.0.is_multiple_of(2) {
            self.kernel.close_duplicate(open).await?;
        }
        self.kernel.write(open, bytes).await
    }

    /// Records an open for writing that failed.
    fn open_failed(&self, at: Place<'_>, from: LogicalTime, making: Write, code: Code) {
        let line = self.history.end(from, code);
        // An open without `O_NONBLOCK` waits for the lease.
        if code == Code::WouldBlock {
            let text = format!("a blocking open of {at} failed with EAGAIN");
            self.history.wrong(text, &at.to_string());
        }
        match code {
            // It may have created the file, which another client removed before the reply.
            Code::Stale => making.doubtful(line),
            _ => ended(making, &Err(code), Value::Some, line),
        }
    }

    pub(super) async fn truncate(&self, at: Place<'_>) {
        let from = self.begin(format!("truncate {at}"));
        let begun = self.history.now();
        let emptying = self.history.write(&self.machine, Register::SomeContent, Value::Nothing);
        let cut = self.kernel.truncate(at.dir, &at.name()).await;
        emptying.refused();
        let line = self.history.end(from, cut);
        if let Ok(ino) = cut {
            let register = Register::Content(ino);
            self.history.write(&self.machine, register, Value::Nothing).since(begun, line);
        }
    }
}

/// The `size` bytes of the write with this number.
pub(super) fn content(tag: u64, size: usize) -> String {
    format!("{tag:0DIGITS$}").repeat(size / DIGITS)
}

/// The distinct values in a file's data: the tags of its writes.
pub(super) fn values(bytes: &[u8]) -> Vec<Value> {
    let mut values = Vec::new();
    let mut previous: &[u8] = &[];
    for piece in bytes.chunks(DIGITS) {
        if std::mem::replace(&mut previous, piece) == piece {
            continue;
        }
        let number = std::str::from_utf8(piece).ok().and_then(|text| text.parse().ok());
        let value = match number.filter(|_| piece.len() == DIGITS) {
            Some(number) => Value::Written(number),
            None if piece.iter().all(|byte| *byte == 0) => Value::Zeros,
            None => Value::Torn(piece.to_vec()),
        };
        if !values.contains(&value) {
            values.push(value);
        }
    }
    if values.is_empty() {
        values.push(Value::Nothing);
    }
    values
}
