//! The files that sync deleted or replaced, kept in `.dfs-sync/kept` for a limited time and size.
//!
//! Each file has a number as its name, and its description is in `NUMBER.info`. The area does not
//! depend on the journal, so it survives the loss of the journal.

use super::fs::{Root, Stamp, now, rename_new};
use super::workdir::KEPT;
use dfs_core::time::Timestamp;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The space that is counted for a description and two directory entries.
const OVERHEAD_BYTES: u64 = 4096;
/// Without `--keep-size`, the area may take the size of the file system divided by this.
const DISK_DIVISOR: u64 = 10;
const DAY_SECONDS: i64 = 86_400;
/// A path with more kept versions than this is the first to lose some when space is short.
const VERSIONS_MANY: usize = 10;
/// The path of a file whose description was lost.
const UNKNOWN: &str = "recovered";

/// The bounds of the area.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Age.
    pub days: u32,
    /// Disk space; `None`: a share of the file system.
    pub bytes: Option<u64>,
}

/// One kept file.
#[derive(Clone, Debug)]
pub struct KeptFile {
    /// Its former path.
    pub path: Vec<u8>,
    /// One word: `deleted`, `replaced` or `overwritten` (the server's version).
    pub reason: String,
    /// When it was moved here, in seconds since 1970.
    pub seconds: i64,
    /// The file at that time, without its ctime.
    pub stamp: Stamp,
    disk_bytes: u64,
}

/// The index of the area.
pub struct Retention {
    root: Arc<Root>,
    /// By number, which is the order of arrival.
    pub files: BTreeMap<u64, KeptFile>,
    disk_bytes: u64,
    next: u64,
}

impl Retention {
    /// Reads the index. A missing area is empty.
    pub fn open(root: Arc<Root>) -> io::Result<Retention> {
        let mut area = Retention { root, files: BTreeMap::new(), disk_bytes: 0, next: 1 };
        let entries = match area.root.work_path(KEPT).read_dir() {
            Err(error) if super::fs::is_absent(&error) => return Ok(area),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            let (Some(id), Ok(meta)) = (id, entry.metadata()) else { continue };
            let described = std::fs::read(area.info(id)).ok().and_then(|info| decode(&info));
            let file = described.unwrap_or_else(|| KeptFile {
                path: UNKNOWN.into(),
                reason: "deleted".into(),
                seconds: meta.ctime(),
                stamp: Stamp::of(&meta),
                disk_bytes: 0,
            });
            area.insert(id, file, &meta);
        }
        Ok(area)
    }

    /// The location of a kept file.
    pub fn at(&self, id: u64) -> PathBuf {
        self.root.work_path(&format!("{KEPT}/{id}"))
    }

    fn info(&self, id: u64) -> PathBuf {
        self.at(id).with_extension("info")
    }

    fn insert(&mut self, id: u64, file: KeptFile, meta: &std::fs::Metadata) {
        let disk_bytes = meta.blocks() * 512 + OVERHEAD_BYTES;
        self.disk_bytes += disk_bytes;
        self.next = self.next.max(id.saturating_add(1));
        self.files.insert(id, KeptFile { disk_bytes, ..file });
    }

    /// Moves `from` into the area and returns its number. `stamp` is its synchronized state.
    pub fn add(&mut self, from: &Path, path: &[u8], reason: &str, stamp: Stamp) -> io::Result<u64> {
        let (id, meta) = (self.next, from.symlink_metadata()?);
        self.next += 1;
        let (path, reason) = (path.to_vec(), reason.to_owned());
        let file = KeptFile { path, reason, seconds: now().seconds, stamp, disk_bytes: 0 };
        match std::fs::write(self.info(id), encode(&file)) {
            // Deleting must work on a full disk. The log still names the path.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            written => written?,
        }
        rename_new(from, &self.at(id))?;
        self.insert(id, file, &meta);
        Ok(id)
    }

    /// Whether a program has written to a kept file through a descriptor that it still had open.
    /// A file with another hard link does not count, because that name has the data.
    pub fn was_written(&self, id: u64) -> bool {
        let (Some(file), Ok(meta)) = (self.files.get(&id), self.at(id).symlink_metadata()) else {
            return false;
        };
        let stamp = Stamp::of(&meta);
        meta.nlink() == 1 && stamp.ino == file.stamp.ino && !stamp.is_same_content(&file.stamp)
    }

    /// Drops the description of a file that has left the area.
    pub fn forget(&mut self, id: u64) -> Option<KeptFile> {
        let file = self.files.remove(&id)?;
        self.disk_bytes -= file.disk_bytes;
        // A description without a file is never read.
        let _ = std::fs::remove_file(self.info(id));
        Some(file)
    }

    /// Removes files until the limits hold, except those that a program has open or has written.
    /// Returns the files that had to go early because of the size limit.
    pub fn expire(&mut self, limits: Limits) -> io::Result<Vec<KeptFile>> {
        let bytes_max = match limits.bytes {
            Some(bytes) => bytes,
            None => self.root.disk_bytes()?.map_or(u64::MAX, |bytes| bytes / DISK_DIVISOR),
        };
        let oldest = now().seconds - i64::from(limits.days) * DAY_SECONDS;
        let (mut open, mut early) = (None, Vec::new());
        let old = self.files.iter().take_while(|(_, file)| file.seconds <= oldest);
        for id in old.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id, &mut open)?;
        }
        if self.disk_bytes > bytes_max {
            for id in self.by_priority() {
                if self.disk_bytes > bytes_max {
                    early.extend(self.remove(id, &mut open)?);
                }
            }
        }
        Ok(early)
    }

    /// All files in the order in which they give way: oldest first, but before them the middle
    /// versions of paths that have many. Otherwise a growing log would displace all other files.
    fn by_priority(&self) -> Vec<u64> {
        let mut versions = BTreeMap::<&[u8], Vec<u64>>::new();
        self.files.iter().for_each(|(id, file)| versions.entry(&file.path).or_default().push(*id));
        let many = versions.values().filter(|ids| ids.len() > VERSIONS_MANY);
        let middle: HashSet<_> = many.flat_map(|ids| &ids[1..=ids.len() - VERSIONS_MANY]).collect();
        let mut all: Vec<u64> = self.files.keys().copied().collect();
        all.sort_by_key(|id| !middle.contains(id));
        all
    }

    /// Removes a file unless it is in use. `open` caches the open files.
    fn remove(&mut self, id: u64, open: &mut Option<OpenFiles>) -> io::Result<Option<KeptFile>> {
        let (open, meta) = (open.get_or_insert_with(open_files), self.at(id).symlink_metadata());
        if meta.is_ok_and(|meta| open.contains(&(meta.dev(), meta.ino()))) || self.was_written(id) {
            return Ok(None);
        }
        match std::fs::remove_file(self.at(id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(self.forget(id)),
        }
    }
}

/// Device and inode numbers.
type OpenFiles = HashSet<(u64, u64)>;

/// The kept files that visible processes have open.
fn open_files() -> OpenFiles {
    let entries = |dir: PathBuf| dir.read_dir().into_iter().flatten().flatten();
    let descriptors =
        entries("/proc".into()).flat_map(|process| entries(process.path().join("fd")));
    let area = Path::new(super::fs::WORK_DIR).join(KEPT);
    // Other files are not examined: their file system may hang.
    let is_kept = |link: &PathBuf| {
        link.read_link().is_ok_and(|file| file.parent().is_some_and(|dir| dir.ends_with(&area)))
    };
    let kept = descriptors.map(|descriptor| descriptor.path()).filter(is_kept);
    kept.filter_map(|link| link.metadata().ok()).map(|meta| (meta.dev(), meta.ino())).collect()
}

fn encode(file: &KeptFile) -> Vec<u8> {
    let KeptFile { reason, seconds, stamp: Stamp { ino, size, mtime, .. }, .. } = file;
    let head = format!("{reason} {seconds} {ino} {size} {} {}\n", mtime.seconds, mtime.nanos);
    [head.as_bytes(), &file.path].concat()
}

fn decode(info: &[u8]) -> Option<KeptFile> {
    let (head, path) = info.split_at(info.iter().position(|byte| *byte == b'\n')?);
    let fields: Vec<&str> = str::from_utf8(head).ok()?.split(' ').collect();
    let [reason, seconds, ino, size, mtime, nanos] = fields[..] else { return None };
    let mtime = Timestamp { seconds: mtime.parse().ok()?, nanos: nanos.parse().ok()? };
    let (ino, size) = (ino.parse().ok()?, size.parse().ok()?);
    let leaves_the_tree = |name: &[u8]| matches!(name, b"" | b"." | b"..");
    (!path[1..].split(|byte| *byte == b'/').any(leaves_the_tree)).then_some(KeptFile {
        path: path[1..].to_vec(),
        reason: reason.to_owned(),
        seconds: seconds.parse().ok()?,
        stamp: Stamp { ino, size, mtime, ..Stamp::default() },
        disk_bytes: 0,
    })
}
