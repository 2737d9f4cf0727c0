//! Downloads the file data for `dfs restore --path`, in a way that a repeated command continues.
//!
//! Each file is assembled under a name that is derived from its extents, so a file that differs in
//! another generation starts again. A journal lists the objects that are durable in each file.

use super::extract::{ObjectData, extents_of, parent_of, remove_acls, walk};
use super::restore::cannot;
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use crate::storage::objects::ObjectStore;
use dfs_bucket::{CONCURRENCY, Volume, is_damaged, object_key};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use siphasher::sip128::SipHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Has a line `FILE OBJECT` for each object that is durable in a staged file.
const JOURNAL: &str = "journal";

/// A locked private directory that outlasts an interrupted command.
pub(super) struct WorkDirectory {
    pub path: PathBuf,
    _lock: File,
}

impl WorkDirectory {
    /// Opens the directory in `parent` for the restore of `volume` to `to`.
    pub fn open(parent: &Path, suffix: &str, volume: &Volume, to: &Path) -> Result<WorkDirectory> {
        let to = std::path::absolute(to).map_err(cannot("resolve", to))?;
        let id = digest(&format!("{} {} {}", volume.id(), disk::own_user(), to.display()));
        // Another user or a concurrent restore may have taken a name.
        for number in 0.. {
            let path = parent.join(format!("dfs-restore-{}-{number}.{suffix}", &id[..16]));
            let is_own = |found: fs::Metadata| {
                found.is_dir() && found.uid() == disk::own_user() && found.mode() & 0o077 == 0
            };
            match DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(cannot("create a directory in", parent)(error));
                }
                Err(_) if !fs::symlink_metadata(&path).is_ok_and(is_own) => continue,
                _ => {}
            }
            let lock = File::open(&path).map_err(cannot("open", &path))?;
            // Some file systems cannot lock a directory.
            if !matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                return Ok(WorkDirectory { path, _lock: lock });
            }
        }
        unreachable!("a directory has fewer entries than there are numbers")
    }

    /// Removes it with its contents. A failure only wastes space.
    pub fn remove(self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// A range of a staged file, and the offset of its bytes in an object.
struct Part {
    file: String,
    range: Range,
    offset: u64,
}

/// The files of one extraction, with their data from objects.
pub(super) struct Staging {
    pub directory: WorkDirectory,
    /// The outcome for each staged file.
    files: BTreeMap<String, Result<()>>,
}

impl Staging {
    /// Opens the staging directory next to `to`.
    pub fn open(volume: &Volume, to: &Path) -> Result<Staging> {
        let directory = WorkDirectory::open(parent_of(to), "data", volume, to)?;
        let path = &directory.path;
        remove_acls(path).map_err(cannot("remove the inherited ACLs of", path))?;
        Ok(Staging { directory, files: BTreeMap::new() })
    }

    /// Downloads each object below `top` once. One that cannot be read fails only its files.
    pub async fn download(
        &mut self,
        volume: &Volume,
        store: &dyn MetaStore,
        top: &Attr,
    ) -> Result<()> {
        let directory = self.directory.path.clone();
        let path = directory.join(JOURNAL);
        let (finished, mut journal) = open_journal(&directory).map_err(cannot("write", &path))?;
        let wanted = self.plan(store, top, &finished)?;
        let download = async |(object, parts): (ObjectName, Vec<Part>)| {
            let content = match volume.get(&object_key(object)).await {
                Err(error) if is_damaged(&error) => return Ok((object, parts, Err(error))),
                content => content?,
            };
            let directory = directory.clone();
            let write = dfs_threads::spawn_blocking(move || {
                match parts.iter().try_for_each(|part| write_part(&directory, part, &content)) {
                    Err(error) if error.code == Code::NoSpace => Err(error),
                    written => Ok((object, parts, written)),
                }
            });
            write.await.map_err(|_| FsError::new(Code::Io, "a write was interrupted"))?
        };
        let mut downloads = stream::iter(wanted).map(download).buffer_unordered(CONCURRENCY);
        while let Some((object, parts, outcome)) = downloads.try_next().await? {
            for file in BTreeSet::from_iter(parts.into_iter().map(|part| part.file)) {
                match &outcome {
                    Ok(()) => {
                        let line = journal_line(&file, object);
                        journal.write_all(line.as_bytes()).map_err(cannot("write", &path))?;
                    }
                    Err(error) => drop(self.files.insert(file, Err(error.clone()))),
                }
            }
        }
        Ok(())
    }

    /// The parts that are not `finished`, by object. The extraction reports unreadable rows.
    fn plan(
        &mut self,
        store: &dyn MetaStore,
        top: &Attr,
        finished: &BTreeSet<String>,
    ) -> Result<BTreeMap<ObjectName, Vec<Part>>> {
        let mut wanted = BTreeMap::<_, Vec<_>>::new();
        walk(store, top.ino, Path::new("/"), &mut |_, attr| {
            let Some(attr) = attr.ok().filter(|it| it.kind == Kind::File) else { return Ok(()) };
            let extents = extents_of(store, &attr).unwrap_or_default();
            let Some(file) = staged_name(&attr, &extents) else { return Ok(()) };
            if self.files.insert(file.clone(), Ok(())).is_some() {
                return Ok(());
            }
            for extent in extents {
                if let Source::Object(object, offset) = extent.source
                    && !finished.contains(&journal_line(&file, object))
                {
                    let part = Part { file: file.clone(), range: extent.range, offset };
                    wanted.entry(object).or_default().push(part);
                }
            }
            Ok(())
        })?;
        Ok(wanted)
    }
}

impl ObjectData for Staging {
    fn create(&self, local: &Path, attr: &Attr, extents: &[Extent]) -> Result<Option<File>> {
        let Some(name) = staged_name(attr, extents) else { return Ok(None) };
        let unplanned = || Err(FsError::new(Code::Io, "its metadata cannot be read"));
        self.files.get(&name).cloned().unwrap_or_else(unplanned)?;
        let staged = self.directory.path.join(name);
        let file = open_staged(&staged, false).map_err(cannot("open", &staged))?;
        super::extract::rename_new(&staged, local).map(|()| Some(file))
    }
}

/// `None` for a file without objects.
fn staged_name(attr: &Attr, extents: &[Extent]) -> Option<String> {
    let parts = String::from_iter(extents.iter().filter_map(|extent| {
        let Source::Object(object, offset) = extent.source else { return None };
        let Range { start, end } = extent.range;
        Some(format!(" {start} {end} {} {offset}", ObjectStore::text(object)))
    }));
    (!parts.is_empty()).then(|| digest(&format!("{} {}{parts}", attr.ino, attr.size)))
}

fn digest(text: &str) -> String {
    format!("{:032x}", SipHasher::new().hash(text.as_bytes()).as_u128())
}

fn journal_line(file: &str, object: ObjectName) -> String {
    format!("{file} {}\n", ObjectStore::text(object))
}

/// Returns the lines whose files still exist. The others are durably removed first, because their
/// files will be created again.
fn open_journal(directory: &Path) -> io::Result<(BTreeSet<String>, File)> {
    let path = directory.join(JOURNAL);
    let text = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
    let has_file = |line: &&str| {
        let file = line.split(' ').next().unwrap_or_default();
        line.ends_with('\n') && directory.join(file).is_file()
    };
    let lines: BTreeSet<_> = text.split_inclusive('\n').filter(has_file).map(Into::into).collect();
    let temp = path.with_extension("new");
    let mut journal = File::create(&temp)?;
    journal.write_all(String::from_iter(lines.iter().map(String::as_str)).as_bytes())?;
    journal.sync_all()?;
    fs::rename(&temp, &path)?;
    File::open(directory)?.sync_all()?;
    Ok((lines, journal))
}

fn open_staged(path: &Path, may_create: bool) -> io::Result<File> {
    // A power loss can undo the move of a file that already has its final mode.
    let _ = fs::set_permissions(path, Permissions::from_mode(0o600));
    File::options().write(true).create(may_create).truncate(false).mode(0o600).open(path)
}

fn write_part(directory: &Path, part: &Part, content: &[u8]) -> Result<()> {
    let data = content.get(part.offset as usize..(part.offset + part.range.len()) as usize);
    let data = data.ok_or_else(|| FsError::new(Code::BadChecksum, "an object is too short"))?;
    let written = open_staged(&directory.join(&part.file), true).and_then(|file| {
        file.write_all_at(data, part.range.start)?;
        file.sync_data()
    });
    written.map_err(cannot("write a file in", directory))
}

#[test]
fn journal_forgets_files_that_were_moved_away_and_a_torn_line() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("kept"), "").unwrap();
    fs::write(dir.path().join(JOURNAL), "kept 1.1.1\nmoved 2.1.1\nkept 1.1.2").unwrap();
    let want = BTreeSet::from(["kept 1.1.1\n".to_owned()]);
    assert_eq!(open_journal(dir.path()).unwrap().0, want);
    fs::write(dir.path().join("moved"), "").unwrap();
    assert_eq!(open_journal(dir.path()).unwrap().0, want);
}
