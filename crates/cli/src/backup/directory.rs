//! The directory of a backup. Only the files of the backup are ever replaced or removed.
//!
//! New files are written to the staging directory [`BACKUP`], synced, and renamed into place. That
//! directory also marks a backup: a server that uses the backup as its data directory removes it,
//! because from then on the directory may hold the only copy of some files.

use dfs_core::data_dir::{BACKUP, LOCK, LOST_FOUND};
use dfs_core::extent::ObjectName;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::text;
use dfs_proto::backup::{
    FORMAT, MANIFEST, METADATA, OBJECTS, SECURED_MARKER, SECURITY, object_at, object_path,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The directory of the generations.
pub const GENERATIONS: &str = "generations";
/// Where a copy of the backup is assembled.
const PARTIAL: &str = "previous-incomplete";

/// A locked backup directory.
pub struct Directory {
    pub root: PathBuf,
    _lock: File,
    staged: u64,
}

/// A file in the staging directory. It is removed if it is dropped before it is installed.
pub struct StagedFile {
    /// Its current location.
    pub temp: PathBuf,
    /// Its destination, relative to the backup.
    pub path: String,
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // It is gone if it was installed, and the next run removes what remains.
        let _ = fs::remove_file(&self.temp);
    }
}

impl Directory {
    /// Opens an existing backup, or starts one in a new or empty directory.
    pub fn open(root: &Path) -> Result<Directory> {
        match DirBuilder::new().mode(0o700).create(root) {
            // It is not created: the backup disk may just not be mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let failure = Failure::of_local(root.parent().unwrap_or(root), &error);
                return Err(failure.hint("create the parent directory, or mount the backup disk"));
            }
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Failure::of_local(root, &error));
            }
            _ => {}
        }
        let parent = root.canonicalize().at_path(root)?.with_file_name("");
        if parent.ends_with(GENERATIONS) && parent.with_file_name(BACKUP).is_dir() {
            // It is removed only if it is empty, and thus was just created.
            let _ = fs::remove_dir(root);
            let failure = Failure::new(text::shown(root), "is among the generations of a backup");
            return Err(failure.hint("they never change; name the backup's own directory"));
        }
        if !is_empty_or_backup(root)? {
            let hint = "name a new directory; a backup that a server was started on is a data \
                        directory from then on";
            return Err(Failure::new(text::shown(root), "is neither empty nor a backup").hint(hint));
        }
        let staging = root.join(BACKUP);
        make_dir(&staging).at_path(&staging)?;
        let busy =
            || Failure::new(text::shown(root), "a server or another backup uses this directory");
        let lock = try_lock(root)?.ok_or_else(busy)?;
        if let Err(error) = dfs_private::restrict_entries(root, is_own) {
            eprintln!("dfs: warning: {error}");
        }
        // The staged files of an interrupted run.
        for name in names_in(&staging)?.iter().filter(|name| is_staged(name)) {
            fs::remove_file(staging.join(name)).at_path(&staging)?;
        }
        sync(root.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new(".")))?;
        Ok(Directory { root: root.to_path_buf(), _lock: lock, staged: 0 })
    }

    /// The location of a file of the backup.
    pub fn at(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// The objects in the backup, with the lengths of their files.
    pub fn objects(&self) -> Result<BTreeMap<ObjectName, u64>> {
        let (mut found, mut pending) = (BTreeMap::new(), vec![OBJECTS.to_owned()]);
        while let Some(dir) = pending.pop() {
            let is_leaf = dir.matches('/').count() == 2;
            for name in names_in(&self.at(&dir))? {
                let path = format!("{dir}/{name}");
                if let Some(object) = object_at(&path) {
                    let place = self.at(&path);
                    let file = fs::symlink_metadata(&place).at_path(&place)?;
                    found.extend(file.is_file().then_some((object, file.len())));
                } else if !is_leaf && name.len() == 2 && self.at(&path).is_dir() {
                    pending.push(path);
                }
            }
        }
        Ok(found)
    }

    /// Creates an empty staged file that is destined for `path`.
    pub fn create(&mut self, path: &str) -> Result<(StagedFile, File)> {
        let temp = self.next_temp();
        let file = File::options().write(true).create_new(true).mode(0o600).open(&temp);
        let file = file.at_path(&temp)?;
        Ok((StagedFile { temp, path: path.into() }, file))
    }

    /// Stages a hard link to the backup's file `original`.
    pub fn stage_link(&mut self, path: &str, original: &str) -> Result<StagedFile> {
        let temp = self.next_temp();
        fs::hard_link(self.at(original), &temp).at_path(&self.at(path))?;
        Ok(StagedFile { temp, path: path.into() })
    }

    /// Stages a copy of the backup's file `path` that shares its blocks; `None` if the disk has no
    /// reflinks.
    pub fn stage_clone(&mut self, path: &str) -> Result<Option<StagedFile>> {
        let original = File::open(self.at(path)).at_path(&self.at(path))?;
        let (staged, file) = self.create(path)?;
        Ok(rustix::fs::ioctl_ficlone(file, original).is_ok().then_some(staged))
    }

    fn next_temp(&mut self) -> PathBuf {
        self.staged += 1;
        self.root.join(BACKUP).join(self.staged.to_string())
    }

    /// Stages a file with these contents.
    pub fn stage(&mut self, path: &str, contents: &[u8]) -> Result<StagedFile> {
        let (staged, mut file) = self.create(path)?;
        file.write_all(contents).at_path(&self.at(path))?;
        Ok(staged)
    }

    /// Syncs staged files, moves them into place, and makes that durable.
    pub fn install(&self, files: impl IntoIterator<Item = StagedFile>) -> Result<()> {
        let mut dirs = BTreeSet::new();
        for staged in files {
            sync(&staged.temp)?;
            let place = self.at(&staged.path);
            make_parents(&self.root, &place, &mut dirs).at_path(&place)?;
            fs::rename(&staged.temp, &place).at_path(&place)?;
        }
        dirs.iter().try_for_each(|dir| sync(dir))
    }

    /// Durably removes the manifest, before the files that it describes change.
    pub fn remove_manifest(&self) -> Result<()> {
        let path = self.at(MANIFEST);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).at_path(&path),
            _ => sync(&self.at(BACKUP)),
        }
    }

    /// Removes an object that the installed metadata does not refer to.
    pub fn remove_object(&self, object: ObjectName) -> Result<()> {
        let path = self.at(&object_path(object));
        fs::remove_file(&path).at_path(&path)
    }

    /// Keeps the current metadata and these objects as a backup of their own in a new directory
    /// `previous-N`, and returns its path. Nothing ever removes it.
    pub fn preserve(&self, objects: impl Iterator<Item = ObjectName>) -> Result<PathBuf> {
        let mut names = (1_u64..).map(|number| self.at(&format!("previous-{number}")));
        let place = names.find(|place| fs::symlink_metadata(place).is_err());
        let place = place.expect("a directory has fewer than 2^64 entries");
        self.copy_to(&place, objects).map(|()| place)
    }

    /// Atomically and durably creates the backup `place` from the current metadata and these
    /// objects.
    pub fn copy_to(&self, place: &Path, objects: impl Iterator<Item = ObjectName>) -> Result<()> {
        let partial = self.at(PARTIAL);
        if partial.exists() {
            // An interrupted run left it, before it changed any of the originals.
            fs::remove_dir_all(&partial).at_path(&partial)?;
        }
        make_dir(&partial.join(BACKUP)).at_path(&partial)?;
        let mut dirs = BTreeSet::from([partial.clone()]);
        for object in objects {
            let path = object_path(object);
            let (old, new) = (self.at(&path), partial.join(&path));
            make_parents(&partial, &new, &mut dirs).at_path(&new)?;
            if fs::hard_link(&old, &new).is_err() {
                copy(&old, &new)?;
            }
        }
        // Copies, because a server that is started on either directory writes to its database. The
        // kernel makes them reflinks where the disk has those.
        for path in [SECURED_MARKER, METADATA, FORMAT, MANIFEST] {
            if self.at(path).is_file() {
                let new = partial.join(path);
                make_parents(&partial, &new, &mut dirs).at_path(&new)?;
                copy(&self.at(path), &new)?;
            }
        }
        // A restore locks this file, which keeps a generation from being deleted meanwhile.
        try_lock(&partial)?;
        dirs.iter().try_for_each(|dir| sync(dir))?;
        let mut parents = BTreeSet::new();
        make_parents(&self.root, place, &mut parents).at_path(place)?;
        fs::rename(&partial, place).at_path(place)?;
        parents.iter().try_for_each(|dir| sync(dir))
    }
}

/// Whether an entry of the directory is a part of the backup.
fn is_own(name: &str) -> bool {
    let is_previous = name.strip_prefix("previous-").is_some_and(|n| n.parse::<u64>().is_ok());
    let names = [BACKUP, FORMAT, GENERATIONS, LOCK, METADATA, OBJECTS, PARTIAL, SECURITY];
    is_previous || names.contains(&name)
}

/// Staged files have numbers as names, to which SQLite adds suffixes.
fn is_staged(name: &str) -> bool {
    dfs_private::database_of(name).parse::<u64>().is_ok()
}

/// A subdirectory named `backup` is not enough: many directories have one.
fn is_empty_or_backup(root: &Path) -> Result<bool> {
    let mut names = names_in(root)?;
    names.retain(|name| name != LOST_FOUND);
    if names.is_empty() || !root.join(BACKUP).is_dir() {
        return Ok(names.is_empty());
    }
    let has_format = fs::read(root.join(FORMAT)).is_ok_and(|text| text.starts_with(b"dfs "));
    if has_format || fs::read(root.join(MANIFEST)).is_ok_and(|text| text.starts_with(b"dfs ")) {
        return Ok(true);
    }
    // A first run that was interrupted. It creates the lock before it stages anything.
    let is_ours =
        |name: &String| [BACKUP, LOCK, OBJECTS, METADATA, SECURITY, GENERATIONS].contains(&&**name);
    let has_lock = names.iter().any(|name| name == LOCK);
    Ok(match has_lock {
        true => names.iter().all(is_ours),
        false => names.len() == 1 && names_in(&root.join(BACKUP))?.is_empty(),
    })
}

/// Locks a backup; `None` if another process uses it.
pub fn try_lock(root: &Path) -> Result<Option<File>> {
    let path = root.join(LOCK);
    let file = File::options().create(true).append(true).mode(0o600).open(&path).at_path(&path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Failure::of_local(&path, &error)),
    }
}

/// The names in a directory; none if it does not exist.
pub fn names_in(dir: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.at_path(dir)?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<io::Result<_>>().at_path(dir)
}

fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(true).create(path)
}

/// Creates the directories above `place`, and adds those from `root` down to `unsynced`.
fn make_parents(root: &Path, place: &Path, unsynced: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    let parent = place.parent().unwrap_or(root);
    if !unsynced.contains(parent) {
        make_dir(parent)?;
        let dirs = parent.ancestors().take_while(|dir| dir.starts_with(root));
        unsynced.extend(dirs.map(Path::to_path_buf));
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to).at_path(to)?;
    // The time only names the backup, and some disks refuse to set it.
    let _ = fs::metadata(from).and_then(|old| File::open(to)?.set_modified(old.modified()?));
    sync(to)
}

/// Makes a file or the entries of a directory durable.
pub fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).at_path(path)
}
