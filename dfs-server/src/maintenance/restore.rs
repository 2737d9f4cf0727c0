//! Restores a backup into a new data directory, or verifies it in place. Both check every byte, and
//! neither writes to the backup.

use super::check::{add_paths, read_rows_with_history};
use super::contents::{Contents, Found};
use super::private_directory::PrivateDirectory;
use super::storage::Storage;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::HOME;
use crate::storage::metadata::{self, Batch, Durability, MetaStore, Read, SqliteStore};
use crate::storage::objects::{Depth, Entry, Health, ObjectStore, Options};
use dfs_core::data_dir::BACKUP;
use dfs_core::extent::ObjectName;
use dfs_core::fsck::Inconsistency;
use dfs_core::history::view::original;
use dfs_core::text::quote_path;
use dfs_core::{Code, FsError, Result};
use dfs_proto::backup::{self as layout, METADATA, Manifest, OBJECTS, SECURITY};
use dfs_proto::object_file::FOOTER;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, symlink};
use std::path::Path;

/// Explains what happens to the members of metadata from an earlier time.
pub(super) const SUSPENSION: &str = "members may have been revoked since, so the next start \
    suspends them all; `dfs-server readmit` then lists and readmits them; for the users of this \
    machine, repeat each later `dfs-server revoke --user`";

/// The objects that a restore has left out, each with one of [`Health::FAULTS`].
pub(super) type Faults = BTreeMap<ObjectName, &'static str>;

/// The result of checking a backup.
#[derive(Debug)]
pub struct Restored {
    /// Files, directories and other inodes.
    pub inodes: u64,
    /// The damage in the backup. Everything else is intact.
    pub found: Vec<Found>,
}

/// Restores and prints the result. Returns whether everything is intact.
pub fn run(from: &Path, to: &Path) -> Result<bool> {
    let restored = block_on(restore(from, to))?;
    let is_intact = restored.print_restored(to)?;
    restored.print_recovery(from);
    Ok(is_intact)
}

/// Verifies a backup and prints the result. Returns whether everything is intact.
pub fn run_verify(backup: &Path) -> Result<bool> {
    let is_intact = block_on(verify(backup))?.print("were verified");
    if !is_intact {
        eprintln!("hint: `dfs backup --repair {}` copies it from the server", quote_path(backup));
    }
    Ok(is_intact)
}

fn block_on(work: impl Future<Output = Result<Restored>>) -> Result<Restored> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.map_err(|e| disk::failed("start", &e))?.block_on(work)
}

impl Restored {
    /// Gives the cause for the objects that the check has found to be missing.
    pub(super) fn explain(&mut self, faults: &Faults) {
        for found in &mut self.found {
            if let Some(Inconsistency::Content { object, what, .. }) = &mut found.damage
                && let Some(fault) = faults.get(object)
            {
                found.what = found.what.replace(*what, fault);
                *what = fault;
            }
        }
    }

    /// Whether the data of a file is corrupt, unreadable or missing.
    pub(super) fn lacks_data(&self) -> bool {
        let is_data = |found: &Found| matches!(found.damage, Some(Inconsistency::Content { .. }));
        self.found.iter().any(|found| is_data(found) && !is_warning(found))
    }

    /// Says how to get the files that a restore of `backup` lacks. A server may use the directory
    /// from now on, so a repeated restore does not change it.
    pub(super) fn print_recovery(&self, backup: impl AsRef<OsStr>) {
        if self.lacks_data() {
            let backup = quote_path(backup);
            eprintln!(
                "hint: if the original server still runs, `dfs backup --repair {backup}` copies \
                 the data from it\nhint: this restore is finished and cannot be repeated; get each \
                 of those files with `dfs restore {backup} FILE --path PATH`, after a repair or \
                 with an earlier --generation"
            );
        }
    }

    /// Prints the result of a restore into `to`, and returns whether everything is intact.
    pub(super) fn print_restored(&self, to: &Path) -> Result<bool> {
        let path = quote_path(to);
        let is_intact = self.print(&format!("are in {}", to.display()));
        if !datadir::is_secured(to)? {
            println!("authentication is disabled; `dfs-server secure --data {path}` enables it");
            return Ok(is_intact);
        }
        if !to.join(SECURITY).is_dir() {
            println!(
                "authentication is required, and a backup has no keys: copy the server's \
                 'security' directory into {path}, or run `dfs-server secure --data {path}`"
            );
        }
        println!("{SUSPENSION}");
        Ok(is_intact)
    }

    pub(super) fn print(&self, outcome: &str) -> bool {
        for found @ Found { what, path, ino, .. } in &self.found {
            let level = if is_warning(found) { "warning: " } else { "" };
            match (path, ino) {
                (Some(path), _) => eprintln!("{level}/{}: {what}", path.escape_ascii()),
                (None, Some(ino)) => eprintln!("{level}inode {}: {what}", original(*ino)),
                (None, None) => eprintln!("metadata: {what}"),
            }
        }
        println!("{} files and directories {outcome}", self.inodes);
        let damaged = self.found.iter().filter(|found| !is_warning(found)).count();
        if damaged > 0 {
            eprintln!("damage found in the backup: {damaged}");
        }
        damaged == 0
    }
}

/// A successful backup omits the data of the trash and time travel that the server had lost.
fn is_warning(found: &Found) -> bool {
    found.is_in_history()
        && matches!(found.damage, Some(Inconsistency::Content { what: Health::MISSING, .. }))
}

/// Copies the backup or stopped data directory `from` to the empty directory `to`, which becomes a
/// data directory only at the end. It continues an interrupted restore of `from`. Fails with
/// `NotEmpty`, `Invalid` (not a backup), `Busy`, `NoSpace` and as [`DataDir::open`].
pub async fn restore(from: &Path, to: &Path) -> Result<Restored> {
    let _held = datadir::hold(from)?;
    require_metadata(from)?;
    let source = from.canonicalize().map_err(cannot("resolve", from))?;
    let data = DataDir::begin_restore(to, &source.to_string_lossy())?;
    // The backup may have been updated since, even with another history.
    open_objects(&data, &|object| {
        let footer = |root: &Path| footer_of(&root.join(layout::object_path(object))).ok();
        footer(from).is_some_and(|it| Some(it) == footer(to))
    })?;
    let faults = copy_files(from, to)?;
    let is_secured = datadir::is_secured(from)? || data.security().is_dir();
    let mut restored = check(from, to).await?;
    restored.explain(&faults);
    complete(&data, is_secured)?;
    data.end_restore().map(|()| restored)
}

/// Opens the objects of a restore. Of those that an interrupted one has left, it keeps the intact
/// ones that are still wanted.
pub(super) fn open_objects(
    data: &DataDir,
    is_wanted: &dyn Fn(ObjectName) -> bool,
) -> Result<ObjectStore> {
    let (path, options) = (data.objects(), Options { durability: Durability::Relaxed, reserve: 0 });
    let (store, mut kept) = (ObjectStore::open(&path, options)?.0, 0);
    for entry in store.list() {
        let Entry::Object { name, .. } = entry? else { continue };
        if is_wanted(name) && store.verify(name).is_ok() {
            kept += 1;
        } else {
            store.remove(name)?;
        }
    }
    if kept > 0 {
        println!("continuing an interrupted restore; objects already restored: {kept}");
        // The interrupted process may not have synced them.
        let synced = File::open(&path).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
        synced.map_err(cannot("sync", &path))?;
    }
    Ok(store)
}

/// The end of an object's file, which covers the checksums of all its content.
fn footer_of(path: &Path) -> io::Result<[u8; FOOTER]> {
    let (file, mut footer) = (File::open(path)?, [0; FOOTER]);
    let start = file.metadata()?.len().saturating_sub(FOOTER as u64);
    file.read_exact_at(&mut footer, start).map(|()| footer)
}

/// Turns a filled directory into a data directory.
pub(super) fn complete(data: &DataDir, is_secured: bool) -> Result<()> {
    forget_home(data)?;
    if is_secured {
        // This directory keeps the result closed if the process dies before `set_secured`.
        make_dir(&data.security()).map_err(cannot("create", &data.security()))?;
        datadir::mark_restored(data.path())?;
    }
    data.complete()?;
    if is_secured {
        data.set_secured()?;
        crate::auth::remove_backup_marker(data)?;
    }
    Ok(())
}

/// Without creation times, the new database can have the fingerprint of the one that it replaces.
fn forget_home(data: &DataDir) -> Result<()> {
    let store = SqliteStore::open(&data.meta_db())?;
    // A damaged backup must still become a directory that can be repaired.
    if store.number(HOME).ok().flatten() == Some(data.metadata_fingerprint()?) {
        let batch = Batch { numbers: [(HOME.into(), 0)].into(), ..Batch::default() };
        store.commit(store.epoch()?, store.last_commit()?, &batch, Durability::Strict)?;
    }
    Ok(())
}

/// Checks a backup as [`restore`] does.
pub async fn verify(backup: &Path) -> Result<Restored> {
    let _held = datadir::hold(backup)?;
    let view = writable_view(backup)?;
    check(backup, view.path()).await
}

/// Opening a database writes to it, so the metadata is copied to a temporary directory. The objects
/// are read in place through symbolic links.
pub(super) fn writable_view(backup: &Path) -> Result<PrivateDirectory> {
    require_metadata(backup)?;
    let backup = &std::path::absolute(backup).map_err(cannot("resolve", backup))?;
    let temp = PrivateDirectory::new()?;
    let objects = temp.path().join(OBJECTS);
    make_dir(&objects).map_err(cannot("create", &objects))?;
    for name in names_in(backup)?.iter().filter(|name| name.starts_with(METADATA)) {
        let copy = temp.path().join(name);
        copy_file(&backup.join(name), &copy).map_err(cannot("copy the metadata to", &copy))?;
    }
    // Two hexadecimal digits: opening the store would empty a linked `tmp`.
    for name in names_in(&backup.join(OBJECTS))?.iter().filter(|name| name.len() == 2) {
        let link = objects.join(name);
        symlink(backup.join(OBJECTS).join(name), &link).map_err(cannot("create", &link))?;
    }
    Ok(temp)
}

/// Without this check, a backup that lost its database would restore as an empty file system.
fn require_metadata(backup: &Path) -> Result<()> {
    let path = backup.join(METADATA);
    require!(
        !datadir::uses_bucket(backup),
        Invalid,
        "the file data of {} is in a bucket: name that instead, as s3://NAME/PREFIX",
        backup.display()
    );
    match fs::metadata(&path) {
        Ok(found) if found.len() > 0 => Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(cannot("read", &path)(error)),
        _ => Err(FsError::new(Code::Invalid, format!("{} is missing or empty", path.display()))),
    }
}

/// Checks the metadata and objects in `copy`, which were taken from `backup`.
async fn check(backup: &Path, copy: &Path) -> Result<Restored> {
    let metadata = copy.join(METADATA);
    let mismatch = check_manifest(backup, &metadata)?;
    let store = metadata::open(&metadata)?;
    let options = Options { durability: Durability::Strict, reserve: 0 };
    let (objects, _) = ObjectStore::open(&copy.join(OBJECTS), options)?;
    let restored = examine(&store, mismatch, Storage::Local(objects), Depth::Content).await?;
    store.finish().map(|()| restored)
}

/// Checks all rows and objects. `problem` is a finding about the metadata as a whole.
pub(super) async fn examine(
    store: &dyn MetaStore,
    problem: Option<&str>,
    storage: Storage,
    depth: Depth,
) -> Result<Restored> {
    let (checked, mut found) = read_rows_with_history(store)?;
    found.extend(problem.map(|what| Found { what: what.into(), ..Found::default() }));
    found.extend(checked.damages.into_iter().map(Found::from));
    let mut contents = Contents::new(storage, depth, checked.uses, 0);
    while let Some(more) = contents.next().await? {
        found.extend(more);
    }
    add_paths(store, &mut found)?;
    Ok(Restored { inodes: checked.inodes, found })
}

/// Compares the metadata with its checksum in the manifest. Earlier releases wrote no manifest.
pub(super) fn check_manifest(backup: &Path, metadata: &Path) -> Result<Option<&'static str>> {
    let path = backup.join(layout::MANIFEST);
    let manifest = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => Manifest::decode(&bytes.map_err(cannot("read", &path))?),
    };
    let Some(manifest) = manifest else { return Ok(Some("backup/manifest is corrupt")) };
    let crc = File::open(metadata).and_then(layout::checksum).map_err(cannot("read", metadata))?;
    Ok((crc != manifest.metadata_crc).then_some("meta.db does not match its checksum"))
}

/// Copies all files but the objects that `to` has, and those that cannot be read.
fn copy_files(from: &Path, to: &Path) -> Result<Faults> {
    // Anything else in a backup is the operator's own, or a previous generation.
    let is_backup = from.join(BACKUP).is_dir();
    let is_data = |path: &Path| [METADATA, OBJECTS, SECURITY].iter().any(|n| path.starts_with(n));
    let (mut dirs, mut faults) = (vec![to.to_path_buf()], Faults::new());
    datadir::each_file(from, &mut |path, is_dir| {
        if is_backup && !is_data(path) {
            return Ok(());
        }
        let (old, new) = (from.join(path), to.join(path));
        let object = path.to_str().and_then(layout::object_at).filter(|_| !is_dir);
        let copied = match is_dir {
            false if object.is_some() && new.exists() => Ok(()),
            true => make_dir(&new),
            false => copy_file(&old, &new).and_then(|()| File::open(&new)?.sync_all()),
        };
        dirs.extend(is_dir.then(|| new.clone()));
        // If the format file is unreadable too, the whole disk has failed.
        if let Some(object) = object.filter(|_| copied.is_err())
            && let Err(error) = fs::read(&old)
            && fs::read(from.join(layout::FORMAT)).is_ok()
        {
            eprintln!("cannot read {}: {error}", old.display());
            faults.insert(object, Health::UNREADABLE);
            // The check reports an incomplete copy that cannot be removed.
            let _ = fs::remove_file(&new);
            return Ok(());
        }
        copied.map_err(|e| {
            disk::failed(format_args!("copy {} to {}", old.display(), new.display()), &e)
        })
    })?;
    dirs.iter().try_for_each(|dir| disk::sync_directory(dir)).map(|()| faults)
}

/// The copy is private and writable from the start, whatever mode the original has.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    io::copy(&mut File::open(from)?, &mut dfs_private::create(to)?).map(drop)
}

fn names_in(dir: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(cannot("list", dir))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<io::Result<_>>().map_err(cannot("list", dir))
}

pub(super) fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(true).create(path)
}

pub(super) fn cannot(attempt: &str, path: &Path) -> impl Fn(io::Error) -> FsError + use<> {
    let attempt = format!("{attempt} {}", path.display());
    move |error| disk::failed(&attempt, &error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_restored_metadata_is_never_at_home() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::begin(dir.path()).unwrap();
        let store = metadata::open(&data.meta_db()).unwrap();
        let numbers = [(HOME.into(), data.metadata_fingerprint().unwrap())].into();
        let batch = Batch { numbers, ..Batch::default() };
        store
            .commit(store.raise_epoch().unwrap(), dfs_core::Seq(1), &batch, Durability::Strict)
            .unwrap();
        store.finish().unwrap();
        drop(store);
        complete(&data, false).unwrap();
        assert_eq!(metadata::open(&data.meta_db()).unwrap().number(HOME), Ok(Some(0)));
    }
}
