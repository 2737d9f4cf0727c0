//! `--import`: copies a local directory into the file system before the server starts serving.
//!
//! Each file is stored with its data and attributes in one change, so a killed import leaves no
//! partial file and the next start resumes with the missing and changed ones. Directory attributes
//! are set last, because creating entries changes their times.

mod record;
mod source;

use crate::nameserver::NameServer;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::paths::{Filter, Paths, Piece, Place, Source, StoreOptions, User};
use crate::storage::datadir::DataDir;
use crate::storage::metadata::MetaStore;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind, SetTime};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::blocks;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use record::ImportRecord;
use source::{Content, Item, attributes, failed};
use std::collections::{BTreeMap, HashMap};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Files imported concurrently, so that they share disk flushes. Each uses up to 8 MiB of memory.
const CONCURRENT_FILES: usize = 48;
/// Directories whose listings are held in memory at a time.
const DIRECTORIES: usize = 256;
/// Progress is logged after this many files.
const REPORT: u64 = 10_000;

/// Imports `wanted` unless it was imported before. Fails as [`record::imports`], or with the path
/// of a file that cannot be read or stored.
pub async fn run(server: &Arc<NameServer>, data: &DataDir, wanted: Option<&Path>) -> Result<()> {
    let user = User { who: Credentials::root(), client: "import".into() };
    let import = Import { paths: Paths::own(server.clone()), user };
    let is_empty = wanted.is_none() || import.existing_entries(&Vec::new()).await?.is_empty();
    let Some(source) = source_to_import(data, wanted, is_empty)? else { return Ok(()) };
    let mut record = ImportRecord { done: false, source };
    data.note_import(&record.encode())?;
    tracing::info!("importing the files of {}", record.source.display());
    let files = import.import_tree(&record.source).await?;
    let session =
        EphemeralSession::open_unsquashed(server, import.user.who.clone(), &import.user.client)?;
    server.flush_for(&session.caller()).await?;
    record.done = true;
    data.note_import(&record.encode())?;
    tracing::info!(files, "imported the files of {}", record.source.display());
    Ok(())
}

/// Fails if [`run`] would refuse to begin. Changes nothing.
pub(crate) fn check(store: &dyn MetaStore, data: &DataDir, wanted: Option<&Path>) -> Result<()> {
    let is_empty = wanted.is_none()
        || store.inodes()? == 0
        || store.dentries(Ino::ROOT, 0, i64::MAX as u64, 1)?.is_empty();
    source_to_import(data, wanted, is_empty).map(drop)
}

/// The absolute path of `wanted`, if this start must import it.
fn source_to_import(
    data: &DataDir,
    wanted: Option<&Path>,
    is_empty: bool,
) -> Result<Option<PathBuf>> {
    let record = data.import()?.map(|bytes| ImportRecord::decode(&bytes)).transpose()?;
    let absolute = |path| std::path::absolute(path).map_err(|error| failed(path, &error));
    let wanted = wanted.map(absolute).transpose()?;
    let imports = record::imports(record.as_ref(), wanted.as_deref(), is_empty)?;
    let Some(source) = wanted.filter(|_| imports) else { return Ok(None) };
    check_apart(&source, data.path()).map(|()| Some(source))
}

/// Fails if one directory contains the other: the import would never end.
fn check_apart(source: &Path, data: &Path) -> Result<()> {
    let real = |path: &Path| path.canonicalize().map_err(|error| failed(path, &error));
    let (source, data) = (real(source)?, real(data)?);
    if source.starts_with(&data) || data.starts_with(&source) {
        fail!(Invalid, "--import {}: it overlaps the data directory", source.display());
    }
    match source.is_dir() {
        true => Ok(()),
        false => {
            let text = format!("--import {} is not a directory", source.display());
            Err(FsError::new(Code::NotDirectory, text))
        }
    }
}

struct Import {
    paths: Paths,
    user: User,
}

/// An entry to import.
struct ImportEntry {
    from: PathBuf,
    to: Vec<Name>,
    item: Item,
    /// The entry that an earlier run has created, if any.
    there: Option<Attr>,
}

impl ImportEntry {
    fn place(&self) -> Place {
        Place::Path(self.to.clone())
    }

    /// Whether it is a file or a symbolic link with several hard links.
    fn has_other_names(&self) -> bool {
        let meta = &self.item.meta;
        (meta.is_file() || meta.is_symlink()) && meta.nlink() > 1
    }

    /// Whether the existing file or link has the size and the basic attributes of its source.
    fn has_attributes(&self) -> bool {
        let Some(there) = &self.there else { return false };
        let (meta, set) = (&self.item.meta, attributes(&self.item.meta));
        let kind = if meta.is_symlink() { Kind::Symlink } else { Kind::File };
        (there.kind, there.size) == (kind, meta.len())
            && (Some(there.uid), Some(there.gid)) == (set.uid, set.gid)
            && set.mode.is_none_or(|mode| mode == there.mode)
            && set.mtime == Some(SetTime::To(there.mtime))
    }
}

impl Import {
    /// Imports a tree and returns the number of files.
    async fn import_tree(&self, source: &Path) -> Result<u64> {
        let (mut left, mut files) = (vec![(source.to_path_buf(), Vec::new())], 0);
        let (mut dirs, mut linked) = (Vec::new(), BTreeMap::<_, Vec<ImportEntry>>::new());
        while !left.is_empty() {
            let some = left.split_off(left.len().saturating_sub(DIRECTORIES));
            let found: Vec<Vec<ImportEntry>> = stream::iter(some)
                .map(|(from, to)| self.entries(from, to))
                .buffered(CONCURRENT_FILES)
                .try_collect()
                .await?;
            let (links, others): (Vec<ImportEntry>, Vec<ImportEntry>) =
                found.into_iter().flatten().partition(ImportEntry::has_other_names);
            for entry in links {
                let file = (entry.item.meta.dev(), entry.item.meta.ino());
                linked.entry(file).or_default().push(entry);
            }
            let mut taken = stream::iter(others)
                .map(async |entry| self.import_entry(&entry).await.map(|()| entry))
                .buffer_unordered(CONCURRENT_FILES);
            while let Some(entry) = taken.next().await.transpose()? {
                if entry.item.meta.is_dir() {
                    left.push((entry.from.clone(), entry.to.clone()));
                    dirs.push(entry);
                } else {
                    files += 1;
                    if files % REPORT == 0 {
                        tracing::info!(files, "importing files");
                    }
                }
            }
        }
        let mut taken = stream::iter(linked.into_values())
            .map(async |names| self.import_linked(&names).await)
            .buffer_unordered(CONCURRENT_FILES);
        while taken.next().await.transpose()?.is_some() {
            files += 1;
        }
        let dirs =
            stream::iter(dirs).map(Ok).try_for_each_concurrent(CONCURRENT_FILES, async |dir| {
                self.set_directory_attrs(&dir.from, &dir.place(), &dir.item).await
            });
        dirs.await?;
        let meta = source.metadata().map_err(|error| failed(source, &error))?;
        let xattrs = source::xattrs(source).map_err(|error| failed(source, &error))?;
        let root = Item { name: Default::default(), meta, xattrs };
        self.set_directory_attrs(source, &Place::Path(Vec::new()), &root).await?;
        Ok(files)
    }

    /// The entries of a source directory, each with its existing counterpart.
    async fn entries(&self, from: PathBuf, to: Vec<Name>) -> Result<Vec<ImportEntry>> {
        let dir = from.clone();
        let items = self.paths.server().spawn_blocking(async move { source::inside(&dir) });
        let cut = |_| FsError::new(Code::Io, "reading a directory was interrupted");
        let (items, mut there) = (items.await.map_err(cut)??, self.existing_entries(&to).await?);
        let entry = |item: Item| {
            let (mut to, name) = (to.clone(), item.name.as_bytes());
            to.push(Name::new(name)?);
            Ok(ImportEntry { from: from.join(&item.name), to, there: there.remove(name), item })
        };
        items.into_iter().map(entry).collect()
    }

    /// The entries of a destination directory.
    async fn existing_entries(&self, dir: &[Name]) -> Result<HashMap<Vec<u8>, Attr>> {
        let (place, filter) = (Place::Path(dir.to_vec()), Filter::new(false, "")?);
        let (mut found, mut after) = (HashMap::new(), Vec::new());
        loop {
            let page = self.paths.list(&self.user, &place, &filter, 0, after).await?;
            let named = page.found.into_iter().filter_map(|(name, attr)| Some((name, attr?)));
            found.extend(named);
            after = page.next;
            if after.is_empty() {
                return Ok(found);
            }
        }
    }

    /// Imports one entry. A directory is only created, without contents or attributes.
    async fn import_entry(&self, entry: &ImportEntry) -> Result<()> {
        let (kind, place) = (entry.item.meta.file_type(), entry.place());
        let taken = async {
            if kind.is_dir() {
                if entry.there.as_ref().is_none_or(|there| there.kind != Kind::Directory) {
                    self.paths.make_dir(&self.user, &place, 0o700, false).await?;
                }
            } else if kind.is_symlink() {
                let target = entry.from.read_link().map_err(|e| failed(&entry.from, &e))?;
                let target = target.as_os_str().as_bytes().to_vec();
                let is_new = entry.there.as_ref().is_none_or(|there| there.link_target != target);
                if is_new {
                    if entry.there.is_some() {
                        self.paths.remove(&self.user, &place, false).await?;
                    }
                    self.paths.make_link(&self.user, &place, target).await?;
                }
                if is_new || !entry.has_attributes() {
                    let set = attributes(&entry.item.meta);
                    self.paths.set(&self.user, &place, set).await?;
                }
            } else if kind.is_file() {
                self.store(entry, &place).await?;
            } else {
                tracing::warn!("skipping the special file {}", entry.from.display());
            }
            Ok(())
        };
        taken.await.map_err(|error| with_path(&entry.from, error))
    }

    /// Whether the file of an earlier run has the present data of its source.
    async fn has_data(&self, entry: &ImportEntry, place: &Place) -> Result<bool> {
        let version = self.paths.hold_version(&self.user, place).await?;
        let Some(block) = blocks::block_bytes(version.attr().size) else { return Ok(false) };
        let (mut pages, mut stored) = (self.paths.digests(&version, block), Vec::new());
        while let Some(page) = pages.next_page().await? {
            stored.extend(page);
        }
        let mut content = Content::new(self.paths.server().clone(), entry.from.clone());
        let mut hasher = blocks::Hasher::new(block);
        while let Some(piece) = content.next().await? {
            match piece {
                Piece::Data(data, _) => hasher.add(&data),
                Piece::Hole(len) => hasher.add_zeros(len),
            }
        }
        Ok(hasher.finish() == stored)
    }

    async fn store(&self, entry: &ImportEntry, place: &Place) -> Result<()> {
        if !(entry.has_attributes() && Box::pin(self.has_data(entry, place)).await?) {
            let (server, meta) = (self.paths.server().clone(), &entry.item.meta);
            let set = attributes(meta);
            let mtime = match set.mtime {
                Some(SetTime::To(mtime)) => Some(mtime),
                _ => None,
            };
            let how = StoreOptions { mode: 0o600, mtime, set, ..StoreOptions::default() };
            let mut content = Content::new(server, entry.from.clone());
            Box::pin(self.paths.store(&self.user, place, how, &mut content)).await?;
        }
        self.set_xattrs(place, &entry.item).await
    }

    /// Imports a file with several hard links.
    async fn import_linked(&self, names: &[ImportEntry]) -> Result<()> {
        let Some((first, others)) = names.split_first() else { return Ok(()) };
        self.import_entry(first).await?;
        let file = first.place();
        let ino = self.paths.stat(&self.user, &file).await?.ino;
        for other in others {
            let place = other.place();
            let linked = async {
                match &other.there {
                    Some(there) if there.ino == ino => return Ok(()),
                    Some(_) => drop(self.paths.remove(&self.user, &place, false).await?),
                    None => {}
                }
                self.paths.link(&self.user, &file, &place).await.map(drop)
            };
            linked.await.map_err(|error| with_path(&other.from, error))?;
        }
        Ok(())
    }

    /// Sets the attributes of a directory.
    async fn set_directory_attrs(&self, from: &Path, place: &Place, item: &Item) -> Result<()> {
        let applied = async {
            self.paths.set(&self.user, place, attributes(&item.meta)).await?;
            self.set_xattrs(place, item).await
        };
        applied.await.map_err(|error| with_path(from, error))
    }

    async fn set_xattrs(&self, place: &Place, item: &Item) -> Result<()> {
        for xattr in &item.xattrs {
            self.paths.set_xattr(&self.user, place, xattr.clone()).await?;
        }
        Ok(())
    }
}

/// Adds the path to an error message that lacks it.
fn with_path(path: &Path, error: FsError) -> FsError {
    let named = path.display().to_string();
    if error.message.contains(&named) {
        return error;
    }
    FsError::new(error.code, format!("{named}: {}", error.message))
}
