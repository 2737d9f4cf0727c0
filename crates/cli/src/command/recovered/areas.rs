//! The recovery areas of this machine, whether or not their caches are mounted.

use crate::mount_request::request_all;
use dfs_client::cache::home;
use dfs_client::recovered::{Entry, RecoveryArea};
use dfs_core::Ino;
use dfs_core::range::Range;
use dfs_paths::address::Source;
use dfs_paths::client::{Client, Entry as ServerEntry};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::{TreePath, join};
use dfs_paths::{address, mounts, text};
use dfs_proto::v1::MountStatusReq;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Versions that are closer than this are from one run of the server, because each run begins its
/// versions at its time in nanoseconds.
const VERSIONS_OF_A_RUN: u64 = 1_000_000;

/// A recovered file.
pub struct RecoveredFile {
    /// Its record in the recovery area.
    pub entry: Entry,
    /// The cache directory that contains it.
    pub cache: PathBuf,
    /// The source of the mount, if the cache still records it.
    pub source: Option<Source>,
    area: RecoveryArea,
}

impl RecoveredFile {
    /// The command that applies `verb` to this entry, for the user to paste.
    pub fn command(&self, verb: &str) -> String {
        text::command(&format!("recovered {verb} {}", dfs_core::text::quote(&self.entry.name)))
    }

    /// The file's original path, from the server's root.
    pub fn path(&self) -> Vec<u8> {
        self.on_server(&self.entry.meta.path)
    }

    /// The path at which its mount has made a conflict copy, from the server's root.
    pub(super) fn copy(&self) -> Option<Vec<u8>> {
        self.area.copy_of(&self.entry.name).map(|path| self.on_server(&path))
    }

    fn on_server(&self, in_mount: &[u8]) -> Vec<u8> {
        let here = self.source.as_ref().map_or(&[][..], |source| &source.here);
        let path = in_mount.strip_prefix(b"/");
        path.map_or(in_mount.to_vec(), |path| [b"/", &join(here, path)[..]].concat())
    }

    /// The number of bytes that never reached the server.
    pub fn unsaved(&self) -> u64 {
        self.entry.dirty.iter().map(|range| range.len()).sum()
    }

    /// The ranges that were not cached. They must come from the base version.
    pub fn missing(&self) -> Vec<Range> {
        let here = self.entry.local.iter().copied().collect::<dfs_core::range::RangeSet>();
        here.gaps(Range::new(0, self.entry.size))
    }

    /// The local file that holds the data.
    pub fn data(&self) -> PathBuf {
        self.area.data_path(&self.entry.name)
    }

    /// Builds an error about this entry.
    pub fn failure(&self, what: impl std::fmt::Display) -> Failure {
        Failure::new(&self.entry.name, what)
    }

    /// Removes it, but not its copy on the server.
    pub fn remove(&self) -> Result<()> {
        let copy = self.copy();
        self.area.remove(&self.entry.name).about(&self.entry.name)?;
        copy.inspect(|path| {
            eprintln!("this does not remove the conflict copy {}", text::safe(path))
        });
        Ok(())
    }

    /// Connects to the file's server, as the file's writer if that server squashes root.
    pub async fn connect(&self) -> Result<Client> {
        let source = self.source.as_ref().ok_or_else(|| {
            self.failure("its cache does not record a server")
                .hint("specify the server with --server")
        })?;
        let client = Client::connect(&source.server, "recovered").await?;
        Ok(client.on_behalf_of(self.entry.meta.uid).await)
    }

    /// Why the result of [`current`](Self::current) is doubtful, if it is. A server that has lost a
    /// file may have given its inode number to another since its restart.
    pub(super) fn doubt(&self, path: &TreePath, current: &ServerEntry) -> Option<String> {
        let (original, base) = (TreePath::new(b"", &self.path()), self.entry.base_ver);
        let is_same_run = current.attr.content_ver.wrapping_sub(base) < VERSIONS_OF_A_RUN;
        let is_same = *path == original || base > 0 && is_same_run;
        (!is_same)
            .then(|| format!("has the inode number that {original} had, but may be another file"))
    }

    /// Finds the current file on the server, even if it was renamed. `None` if it was deleted.
    pub async fn current(&self, client: &Client) -> Result<Option<(TreePath, ServerEntry)>> {
        let path = TreePath::new(b"", &self.path());
        let is_it = |entry: &ServerEntry| entry.attr.ino == self.entry.ino;
        if let Some(entry) = client.find(&path).await?.filter(is_it) {
            return Ok(Some((path, entry)));
        }
        let names = client.names(vec![Ino(self.entry.ino.0)]).await.about(&self.entry.name)?;
        let renamed = names.into_iter().find(is_it);
        Ok(renamed.map(|entry| (TreePath::new(b"", &[b"/", &entry.path[..]].concat()), entry)))
    }
}

/// The recovered files of a cache, or of all caches that this user has.
pub async fn find(cache: Option<&Path>, named: Option<&str>) -> Result<Vec<RecoveredFile>> {
    let caches = match cache {
        Some(cache) if !cache.join("recovered").is_dir() => {
            return Err(Failure::new(text::shown(cache), "not the cache directory of a mount"));
        }
        Some(cache) => BTreeSet::from([cache.to_owned()]),
        None => caches().await,
    };
    let mut all = Vec::new();
    for cache in caches {
        all.extend(in_cache(&cache, named)?);
    }
    all.sort_by_key(|found| found.entry.meta.time);
    Ok(all)
}

/// The caches in the default directory and those of active mounts, which may be anywhere.
async fn caches() -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(home::caches()).into_iter().flatten().flatten();
    let mut caches: BTreeSet<PathBuf> = entries.map(|entry| entry.path()).collect();
    for (_, status) in request_all(mounts::all_mounts(), MountStatusReq {}).await {
        caches.extend(status.ok().map(|status| PathBuf::from(OsStr::from_bytes(&status.cache))));
    }
    caches.retain(|cache| cache.join("recovered").is_dir());
    caches
}

fn in_cache(cache: &Path, named: Option<&str>) -> Result<Vec<RecoveredFile>> {
    let area = RecoveryArea::of(&cache.join("recovered"));
    let entries = area.list().at_path(cache)?;
    let source = home::holder(cache).and_then(|holder| address::parse(&holder.source).ok());
    let source = match (source, named) {
        (source, None) => source,
        (None, Some(server)) => Some(Source { server: server.to_owned(), here: Vec::new() }),
        (Some(source), Some(server)) => Some(Source { server: server.to_owned(), ..source }),
    };
    let found = |entry| RecoveredFile {
        entry,
        cache: cache.to_owned(),
        source: source.clone(),
        area: area.clone(),
    };
    Ok(entries.into_iter().map(found).collect())
}

/// Finds the entry with this name.
pub fn find_by_name<'f>(found: &'f [RecoveredFile], name: &str) -> Result<&'f RecoveredFile> {
    let mut of_name = found.iter().filter(|found| found.entry.name == name);
    match (of_name.next(), of_name.next()) {
        (Some(one), None) => Ok(one),
        (None, _) => {
            let hint = "`dfs recovered ls` lists the entries";
            Err(Failure::new(text::safe(name.as_bytes()), "no such recovered file").hint(hint))
        }
        (Some(_), Some(_)) => {
            Err(Failure::new(name, "exists in several caches").hint("select one with --cache"))
        }
    }
}
