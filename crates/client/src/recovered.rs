//! The recovery area (PROTOCOL 2.4): unsaved work that could not be committed, kept for the user.
//!
//! Each entry is a sparse data file (the cached base merged with the unsaved bytes) and a
//! plain-text manifest. The data file is the renamed working file, so saving needs no space.
//! Only the user removes entries. If the area is full, the work stays in the cache.

mod copies;

use crate::cache::{
    PreservedWork, Unusable, WorkingFile, allocated, io_error, make_dir, remove_file, replace,
};
use dfs_core::range::{Range, RangeSet};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tokio::sync::Notify;

/// First line of a manifest.
const TITLE: &str = "dfs recovered file 1";
/// Default size limit for all entries.
pub const RECOVERED_LIMIT: u64 = 10 * 1024 * 1024 * 1024;
/// Maximum entries per inode and second.
const NAME_TRIES: u32 = 10_000;

/// How the reason of an entry ends if the server had refused its data.
pub(crate) const REFUSALS: [(Code, &str); 2] = [
    (Code::QuotaExceeded, "; a quota had kept it from being saved"),
    (Code::NoSpace, "; a full server had kept it from being saved"),
];

/// How the reason of an entry begins if its data was never in the cache.
pub(crate) const WRITE_FAILURE: &str = "a mapped or buffered write failed";

/// The origin of an entry and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Its last known path, as bytes.
    pub path: Vec<u8>,
    /// User who opened it.
    pub uid: u32,
    /// A human-readable line on why the work could not be committed.
    pub reason: String,
    /// When it was saved here.
    pub time: Timestamp,
}

impl Meta {
    /// The error of the write whose data the entry has, if the stored reason names one.
    pub(crate) fn write_error(&self) -> Option<Code> {
        let refusal = REFUSALS.iter().find(|(_, ending)| self.reason.ends_with(ending));
        refusal
            .map(|(code, _)| *code)
            .or(self.reason.starts_with(WRITE_FAILURE).then_some(Code::Io))
    }
}

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Name of the entry; `<name>.data` and `<name>.txt` are its files.
    pub name: String,
    /// Origin and reason.
    pub meta: Meta,
    /// The original inode.
    pub ino: Ino,
    /// The committed version that the work is based on.
    pub base_ver: u64,
    /// Size in bytes.
    pub size: u64,
    /// Unsaved bytes.
    pub dirty: Vec<Range>,
    /// All bytes that were local; the others read as zeros and are those of the base version.
    pub local: Vec<Range>,
}

/// The recovery area of one mount.
#[derive(Clone, Debug)]
pub struct RecoveryArea {
    dir: PathBuf,
    limit: u64,
    /// The entries that were saved through this value or its clones.
    added: Arc<Mutex<Vec<String>>>,
    last_count: Arc<AtomicU32>,
    is_counting: Arc<AtomicBool>,
    copy_requested: Arc<Notify>,
}

impl RecoveryArea {
    /// Opens or creates the area in `dir`, limited to `limit_bytes` on disk. Entries left
    /// incomplete by a crash are removed; their work is still in the cache.
    pub fn open(dir: &Path, limit_bytes: u64) -> Result<RecoveryArea> {
        make_dir(dir)?;
        let area = RecoveryArea { limit: limit_bytes, ..RecoveryArea::of(dir) };
        for name in area.names("data")? {
            let is_whole = match area.data_path(&name).metadata() {
                // A second link means that the working file was not replaced yet.
                Ok(data) => data.nlink() == 1 && area.manifest_path(&name).exists(),
                Err(_) => false,
            };
            if !is_whole {
                area.remove(&name)?;
            }
        }
        Ok(area)
    }

    /// Opens the area for inspection while a daemon may use it. Nothing is created or cleaned up.
    pub fn of(dir: &Path) -> RecoveryArea {
        let (added, last_count, is_counting, copy_requested) = Default::default();
        let (dir, limit) = (dir.to_owned(), RECOVERED_LIMIT);
        RecoveryArea { dir, limit, added, last_count, is_counting, copy_requested }
    }

    /// Moves the unsaved work of `file` here. The working file continues, empty, with version `ver`
    /// of `size` bytes.
    ///
    /// Errors: `NoSpace` if the area is full, in which case the work stays in the cache; those of
    /// the cache's file system.
    pub fn save(&self, file: &WorkingFile, meta: Meta, ver: u64, size: u64) -> Result<Entry> {
        self.check_room(file.disk_bytes())?;
        let (name, aside) = self.link(file, meta.time)?;
        let entry = Entry {
            ino: file.ino(),
            base_ver: aside.base_ver,
            size: aside.size,
            dirty: aside.dirty,
            local: aside.local,
            name,
            meta,
        };
        let saved = replace(&self.manifest_path(&entry.name), entry.manifest().as_bytes())
            .and_then(|()| file.abandon(ver, size));
        if let Err(e) = saved {
            self.remove(&entry.name)?;
            return Err(e);
        }
        self.announce(&entry);
        Ok(entry)
    }

    /// Moves the remaining files of unusable work here as they are. Their paths get a suffix, so
    /// that restoring them does not replace the file.
    pub(crate) fn quarantine(&self, work: &Unusable, time: Timestamp) -> Result<()> {
        for (file, suffix) in &work.files {
            let mut path = work.owner.path.clone();
            if !path.is_empty() {
                path.extend(suffix.bytes());
            }
            let meta = Meta { path, uid: work.owner.uid, reason: work.reason.to_owned(), time };
            self.adopt(work.ino, file, meta)?;
        }
        Ok(())
    }

    fn adopt(&self, ino: Ino, from: &Path, meta: Meta) -> Result<()> {
        let size = from.metadata().map_err(|e| io_error("inspect", from, &e))?.len();
        let name = self.new_name(ino, meta.time)?;
        let data = self.data_path(&name);
        std::fs::hard_link(from, &data).map_err(|e| io_error("link to", &data, &e))?;
        let all = Vec::from_iter((size > 0).then(|| Range::new(0, size)));
        let entry = Entry { name, meta, ino, base_ver: 0, size, dirty: all.clone(), local: all };
        replace(&self.manifest_path(&entry.name), entry.manifest().as_bytes())?;
        tracing::error!(%ino, entry = entry.name, reason = entry.meta.reason,
            "unsaved work moved to the recovery area");
        remove_file(from)
    }

    fn new_name(&self, ino: Ino, time: Timestamp) -> Result<String> {
        let mut names = (0..NAME_TRIES).map(|n| format!("{:x}-{}-{n}", ino.0, time.seconds));
        let name = names.find(|name| !self.data_path(name).exists());
        name.ok_or_else(|| FsError::new(Code::Exists, "too many recovered files"))
    }

    /// Adds bytes that are not in the cache to an entry, which is new if it has no name. Returns
    /// the name. They have no other place, so the limit of the area does not apply.
    pub(crate) fn save_runs(
        &self,
        mut entry: Entry,
        runs: &[(u64, impl AsRef<[u8]>)],
    ) -> Result<String> {
        let is_new = entry.name.is_empty();
        if is_new {
            entry.name = self.new_name(entry.ino, entry.meta.time)?;
        }
        let (path, mut ranges) = (self.data_path(&entry.name), RangeSet::new());
        let added = runs.iter().map(|(at, bytes)| Range::of_len(*at, bytes.as_ref().len() as u64));
        entry.dirty.iter().copied().chain(added).for_each(|range| ranges.insert(range));
        (entry.dirty, entry.local) = (ranges.iter().collect(), ranges.iter().collect());
        entry.size = entry.size.max(entry.dirty.last().map_or(0, |last| last.end));
        let write = |file: File| {
            file.set_len(entry.size)?;
            runs.iter().try_for_each(|(at, bytes)| file.write_all_at(bytes.as_ref(), *at))?;
            file.sync_data()
        };
        let file = File::options().write(true).create_new(is_new).mode(0o600).open(&path);
        let saved = write(file.map_err(|e| io_error("open", &path, &e))?)
            .map_err(|e| io_error("write", &path, &e))
            .and_then(|()| replace(&self.manifest_path(&entry.name), entry.manifest().as_bytes()));
        match saved {
            Ok(()) if is_new => self.announce(&entry),
            Err(_) if is_new => self.remove(&entry.name)?,
            _ => {}
        }
        saved.map(|()| entry.name)
    }

    fn announce(&self, entry: &Entry) {
        self.count_as_added(&entry.name);
        tracing::warn!(ino = %entry.ino, path = %entry.meta.path.escape_ascii(),
            entry = entry.name, reason = entry.meta.reason, "unsaved work moved to the recovery area");
    }

    /// Counts an entry as saved since the area was opened.
    pub(crate) fn count_as_added(&self, name: &str) {
        self.added.lock().push(name.to_owned());
    }

    /// The entries that were saved since the area was opened, and are still there.
    pub(crate) fn added(&self) -> Vec<Entry> {
        let names = self.added.lock().clone();
        names.iter().filter_map(|name| self.get(name).ok()).collect()
    }

    /// All entries, oldest first. An unreadable manifest is an error that names it.
    pub fn list(&self) -> Result<Vec<Entry>> {
        let names = self.names("txt")?.into_iter();
        let mut entries = names.map(|name| self.get(&name)).collect::<Result<Vec<Entry>>>()?;
        entries.sort_by(|a, b| (a.meta.time, &a.name).cmp(&(b.meta.time, &b.name)));
        Ok(entries)
    }

    /// The number of entries; 0 if the directory cannot be read.
    pub fn count(&self) -> u32 {
        self.names("txt").map_or(0, |names| names.len() as u32)
    }

    /// The result of the last recount, and the next one unless that is running. Does no I/O, so a
    /// slow disk cannot delay the caller.
    pub(crate) fn recent_count(&self) -> (u32, Option<impl FnOnce() + Send + use<>>) {
        let recount = (!self.is_counting.swap(true, Ordering::SeqCst)).then(|| {
            let area = self.clone();
            move || {
                area.last_count.store(area.count(), Ordering::SeqCst);
                area.is_counting.store(false, Ordering::SeqCst);
            }
        });
        (self.last_count.load(Ordering::SeqCst), recount)
    }

    /// One entry by name. Errors: `NotFound`; `Io` if its manifest is invalid.
    pub fn get(&self, name: &str) -> Result<Entry> {
        let path = self.manifest_path(name);
        let text = std::fs::read_to_string(&path).map_err(|e| io_error("read", &path, &e))?;
        parse_manifest(name, &text)
            .ok_or_else(|| FsError::new(Code::Io, format!("{} is not a manifest", path.display())))
    }

    /// Whether there is an entry of that name.
    pub fn has(&self, name: &str) -> bool {
        self.manifest_path(name).exists()
    }

    /// The content of an entry.
    pub fn data_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.data"))
    }

    /// Removes an entry if it exists. Its copy on the server stays.
    pub fn remove(&self, name: &str) -> Result<()> {
        remove_file(&self.copy_record(name))?;
        remove_file(&self.data_path(name))?;
        remove_file(&self.manifest_path(name))
    }

    fn manifest_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.txt"))
    }

    fn names(&self, suffix: &str) -> Result<Vec<String>> {
        let list = std::fs::read_dir(&self.dir).map_err(|e| io_error("list", &self.dir, &e))?;
        let mut names = Vec::new();
        for item in list {
            let item = item.map_err(|e| io_error("list", &self.dir, &e))?;
            let path = PathBuf::from(item.file_name());
            if path.extension().is_some_and(|x| x == suffix)
                && let Some(name) = path.file_stem().and_then(|stem| stem.to_str())
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    fn link(&self, file: &WorkingFile, time: Timestamp) -> Result<(String, PreservedWork)> {
        for n in 0..NAME_TRIES {
            let name = format!("{:x}-{}-{n}", file.ino().0, time.seconds);
            match file.link_out(&self.data_path(&name)) {
                Ok(aside) => return Ok((name, aside)),
                Err(e) if e.code == Code::Exists => {}
                Err(e) => return Err(e),
            }
        }
        Err(FsError::new(Code::Exists, "too many recovered files of one inode"))
    }

    /// Fails with `NoSpace` unless `bytes` more fit.
    fn check_room(&self, bytes: u64) -> Result<()> {
        let entries = self.list()?;
        let size = |entry: &Entry| {
            let path = self.data_path(&entry.name);
            let data = File::open(&path).and_then(|file| allocated(&file));
            data.map_err(|e| io_error("inspect", &path, &e))
        };
        match entries.iter().map(size).sum::<Result<u64>>()? + bytes <= self.limit {
            true => Ok(()),
            false => Err(FsError::new(Code::NoSpace, "the recovery area is full")),
        }
    }
}

impl Entry {
    fn manifest(&self) -> String {
        let Meta { path, uid, reason, time } = &self.meta;
        let lines = [
            TITLE.to_owned(),
            format!("path = {}", path.escape_ascii()),
            format!("ino = {}", self.ino),
            format!("base_version = {}", self.base_ver),
            format!("uid = {uid}"),
            format!("saved_at = {}.{:09}", time.seconds, time.nanos),
            format!("reason = {}", reason.as_bytes().escape_ascii()),
            format!("size = {}", self.size),
            format!("dirty = {}", ranges_text(&self.dirty)),
            format!("local = {}", ranges_text(&self.local)),
        ];
        lines.join("\n") + "\n"
    }
}

fn parse_manifest(name: &str, text: &str) -> Option<Entry> {
    let mut lines = text.lines();
    if lines.next()? != TITLE {
        return None;
    }
    let pairs: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once(" = ")).collect();
    let value = |key: &str| pairs.iter().find(|pair| pair.0 == key).map(|pair| pair.1);
    let (seconds, nanos) = value("saved_at")?.split_once('.')?;
    let meta = Meta {
        path: unescape(value("path")?)?,
        uid: value("uid")?.parse().ok()?,
        reason: String::from_utf8(unescape(value("reason")?)?).ok()?,
        time: Timestamp { seconds: seconds.parse().ok()?, nanos: nanos.parse().ok()? },
    };
    Some(Entry {
        name: name.to_owned(),
        meta,
        ino: Ino(value("ino")?.parse().ok()?),
        base_ver: value("base_version")?.parse().ok()?,
        size: value("size")?.parse().ok()?,
        dirty: parse_ranges(value("dirty")?)?,
        local: parse_ranges(value("local")?)?,
    })
}

/// `0-10,20-30`, or `-` for none.
fn ranges_text(ranges: &[Range]) -> String {
    if ranges.is_empty() {
        return "-".to_owned();
    }
    let texts: Vec<String> = ranges.iter().map(|r| format!("{}-{}", r.start, r.end)).collect();
    texts.join(",")
}

fn parse_ranges(text: &str) -> Option<Vec<Range>> {
    if text == "-" {
        return Some(Vec::new());
    }
    let range = |r: &str| {
        let (start, end) = r.split_once('-')?;
        Some(Range::new(start.parse().ok()?, end.parse().ok()?))
    };
    text.split(',').map(range).collect()
}

/// Undoes `escape_ascii`.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        out.push(match bytes.next()? {
            b't' => b'\t',
            b'r' => b'\r',
            b'n' => b'\n',
            b'x' => {
                let digits = [bytes.next()?, bytes.next()?];
                u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
            }
            plain @ (b'\\' | b'\'' | b'"') => plain,
            _ => return None,
        });
    }
    Some(out)
}

#[cfg(test)]
mod tests;
