//! Encodes entries as an uncompressed ZIP stream, into a buffer that the caller drains.

use bytes::Bytes;
use dfs_core::attr::{Attr, Kind};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use jiff::tz::Offset;
use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use zip::write::{FullFileOptions, StreamWriter};
use zip::{CompressionMethod, DateTime, ZipWriter};

/// The entries of one archive. The format ends with an index of them, which is kept in memory.
const ENTRIES_MAX: usize = 250_000;
/// The bytes of all their paths, for the same reason.
const PATH_BYTES_MAX: usize = 32 << 20;
/// The header of an entry has at most 65,535 bytes, with its name.
const NAME_BYTES_MAX: usize = 65_000;
/// The last entry, which lists what was left out.
const SKIPPED: &str = "dfs-skipped.txt";

/// The output that has not been taken yet. It is shared because `ZipWriter` owns its writer.
#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Buffer {
    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One archive. Only [`finish`](Encoder::finish) returns the index that makes it valid.
pub struct Encoder {
    zip: Box<ZipWriter<StreamWriter<Buffer>>>,
    buffer: Buffer,
    names: HashSet<String>,
    skipped: String,
    entries: usize,
    path_bytes: usize,
}

impl Encoder {
    /// An empty archive.
    pub fn new() -> Encoder {
        let buffer = Buffer::default();
        let zip = Box::new(ZipWriter::new_stream(buffer.clone()));
        let (names, skipped) = Default::default();
        Encoder { zip, buffer, names, skipped, entries: 0, path_bytes: 0 }
    }

    /// Starts an entry. Returns false if it is skipped, because ZIP cannot represent it.
    pub fn start(&mut self, path: &[u8], attr: &Attr) -> Result<bool> {
        let name = escape(path);
        if self.names.contains(&name) {
            return self.skip(path, "another entry has the same name").map(|()| false);
        }
        if name.len() > NAME_BYTES_MAX {
            return self.skip(path, "the path is too long for ZIP").map(|()| false);
        }
        let options = options(attr.mode, attr.mtime)?;
        let started = match attr.kind {
            Kind::File => {
                self.zip.start_file(&name, options.large_file(attr.size >= u32::MAX.into()))
            }
            Kind::Directory => self.zip.add_directory(&name, options),
            Kind::Symlink => self.zip.add_symlink(&name, escape(&attr.link_target), options),
            _ => return self.skip(path, "a special file").map(|()| false),
        };
        started.map_err(failed)?;
        self.count(&name)?;
        self.names.insert(name);
        Ok(true)
    }

    /// Appends data to the current file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.zip.write_all(bytes).map_err(failed)
    }

    /// Lists a path in the last entry.
    pub fn skip(&mut self, path: &[u8], reason: &str) -> Result<()> {
        let line = format!("./{}: {reason}\n", escape(path).replace('\n', "%0A"));
        self.skipped += &line;
        self.count(&line)
    }

    /// Takes the output if it has at least `min_bytes`.
    pub fn take(&mut self, min_bytes: usize) -> Option<Bytes> {
        let mut buffer = self.buffer.lock();
        (buffer.len() >= min_bytes).then(|| std::mem::take(&mut *buffer).into())
    }

    /// Completes the archive and returns the rest of the output.
    pub fn finish(mut self, now: Timestamp) -> Result<Bytes> {
        if !self.skipped.is_empty() {
            let mut name = SKIPPED.to_owned();
            while self.names.contains(&name) {
                name.insert(0, '_');
            }
            self.zip.start_file(name, options(0o644, now)?).map_err(failed)?;
            self.zip.write_all(self.skipped.as_bytes()).map_err(failed)?;
        }
        self.zip.finish().map_err(failed)?;
        Ok(std::mem::take(&mut *self.buffer.lock()).into())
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

fn failed(error: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("cannot write the archive: {error}"))
}

/// The time is stored twice: the standard field has neither a time zone nor odd seconds.
fn options(mode: u32, mtime: Timestamp) -> Result<FullFileOptions<'static, 'static>> {
    let options = FullFileOptions::default()
        .compression_method(CompressionMethod::Stored)
        .unix_permissions(mode)
        .last_modified_time(dos_time(mtime).unwrap_or_default());
    let Ok(seconds) = u32::try_from(mtime.seconds) else { return Ok(options) };
    options.with_extended_timestamp(Some(seconds), None, None).map_err(failed)
}

/// `None` outside the years 1980 to 2107.
fn dos_time(time: Timestamp) -> Option<DateTime> {
    let utc = Offset::UTC.to_datetime(jiff::Timestamp::from_second(time.seconds).ok()?);
    let [month, day, hour, minute, second] =
        [utc.month(), utc.day(), utc.hour(), utc.minute(), utc.second()].map(|n| n as u8);
    DateTime::from_date_and_time(utc.year().try_into().ok()?, month, day, hour, minute, second).ok()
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
            let mut encoder = Encoder::new();
            let started = encoder.start(&vec![0xff; len], &attr);
            assert_eq!(started, Ok(len < 21_667), "{kind:?} {len}");
            encoder.finish(mtime).unwrap();
        }
    }
}
