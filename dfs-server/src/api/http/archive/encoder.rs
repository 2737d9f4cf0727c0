//! Turns files and directories into the entries of an archive, and lists those that it leaves out.

use super::zip::{Entry, ZipStream};
use bytes::Bytes;
use dfs_core::attr::{Attr, Kind};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use std::collections::HashSet;

/// The entries of one archive. The format ends with an index of them, which is kept in memory.
const ENTRIES_MAX: usize = 250_000;
/// The bytes of all their paths, for the same reason.
const PATH_BYTES_MAX: usize = 32 << 20;
/// The header of an entry has at most 65,535 bytes, with its name.
const NAME_BYTES_MAX: usize = 65_000;
/// The last entry, which lists what was left out.
const SKIPPED: &str = "dfs-skipped.txt";

/// The bits of a mode for each type of file.
const FILE: u32 = 0o100_000;
const DIRECTORY: u32 = 0o040_000;
const SYMLINK: u32 = 0o120_000;

/// One archive. Only [`finish`](Encoder::finish) returns the index that makes it valid.
#[derive(Default)]
pub struct Encoder {
    zip: Box<ZipStream>,
    names: HashSet<String>,
    skipped: String,
    entries: usize,
    path_bytes: usize,
}

impl Encoder {
    /// Starts an entry. Returns false if it is skipped, because ZIP cannot represent it.
    pub fn start(&mut self, path: &[u8], attr: &Attr) -> Result<bool> {
        let name = escape(path);
        if self.names.contains(&name) {
            return self.skip(path, "another entry has the same name").map(|()| false);
        }
        if name.len() > NAME_BYTES_MAX {
            return self.skip(path, "the path is too long for ZIP").map(|()| false);
        }
        let target = escape(&attr.link_target);
        let (suffix, kind, size) = match attr.kind {
            Kind::File => ("", FILE, attr.size),
            Kind::Directory => ("/", DIRECTORY, 0),
            Kind::Symlink => ("", SYMLINK, target.len() as u64),
            _ => return self.skip(path, "a special file").map(|()| false),
        };
        let mode = kind | attr.mode & 0o777;
        check(self.zip.start(Entry {
            name: name.clone() + suffix,
            mode,
            mtime: attr.mtime,
            size,
        }))?;
        self.write(target.as_bytes())?;
        self.count(&name)?;
        self.names.insert(name);
        Ok(true)
    }

    /// Appends data to the current file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        check(self.zip.write(bytes))
    }

    /// Lists a path in the last entry.
    pub fn skip(&mut self, path: &[u8], reason: &str) -> Result<()> {
        let line = format!("./{}: {reason}\n", escape(path).replace('\n', "%0A"));
        self.skipped += &line;
        self.count(&line)
    }

    /// Takes the output if it has at least `min_bytes`.
    pub fn take(&mut self, min_bytes: usize) -> Option<Bytes> {
        self.zip.take(min_bytes).map(Bytes::from)
    }

    /// Completes the archive and returns the rest of the output.
    pub fn finish(mut self, now: Timestamp) -> Result<Bytes> {
        if !self.skipped.is_empty() {
            let mut name = SKIPPED.to_owned();
            while self.names.contains(&name) {
                name.insert(0, '_');
            }
            let size = self.skipped.len() as u64;
            check(self.zip.start(Entry { name, mode: FILE | 0o644, mtime: now, size }))?;
            check(self.zip.write(self.skipped.as_bytes()))?;
        }
        self.zip.finish().map(Bytes::from).ok_or_else(wrong_size)
    }

    fn count(&mut self, path: &str) -> Result<()> {
        (self.entries, self.path_bytes) = (self.entries + 1, self.path_bytes + path.len());
        if self.entries > ENTRIES_MAX || self.path_bytes > PATH_BYTES_MAX {
            let text = format!(
                "an archive holds at most {ENTRIES_MAX} entries with {PATH_BYTES_MAX} bytes of \
                 paths: use `dfs get`"
            );
            return Err(FsError::new(Code::FileTooBig, text));
        }
        Ok(())
    }
}

fn wrong_size() -> FsError {
    FsError::new(Code::Io, "cannot write the archive: a file does not have its announced size")
}

fn check(has_size: bool) -> Result<()> {
    has_size.then_some(()).ok_or_else(wrong_size)
}

/// Percent-encodes bytes that are not UTF-8, and backslashes, which Windows reads as separators.
fn escape(path: &[u8]) -> String {
    let mut text = String::new();
    for chunk in path.utf8_chunks() {
        text += &chunk.valid().replace('\\', "%5C");
        text.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text
}

#[test]
fn extreme_names_and_times_do_not_panic() {
    let times = [i64::MIN, -1, 0, 315_532_799, 4_354_819_200, 253_402_300_799, i64::MAX];
    for kind in [Kind::File, Kind::Directory, Kind::Symlink] {
        for (seconds, len) in times.into_iter().zip([1, 21_666, 21_667, 65_535, 65_536, 2, 3]) {
            let mtime = Timestamp { seconds, nanos: 0 };
            let attr = Attr { mtime, ..dfs_core::new_inode::blank(dfs_core::Ino(2), kind, mtime) };
            let mut encoder = Encoder::default();
            let started = encoder.start(&vec![0xff; len], &attr);
            assert_eq!(started, Ok(len < 21_667), "{kind:?} {len}");
            encoder.finish(mtime).unwrap();
        }
    }
}
