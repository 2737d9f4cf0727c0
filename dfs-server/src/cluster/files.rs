//! The whole-file API, for programs that read and write directly at the file stores.

use super::naming::{place_of, written_with};
use super::{Cluster, TIMEOUT, server_user};
use crate::paths::{Filter, Place};
use crate::storeserver::names::object_of;
use dfs_core::attr::Kind;
use dfs_core::extent::Source;
use dfs_core::stores::key_of;
use dfs_core::{Code, Result};
use dfs_proto::convert::extent_to;
use dfs_proto::v1;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The limit on inline bytes in one reply.
const INLINE_MAX: u64 = 4 << 20;

impl Cluster {
    /// Allocates the stores and the version for a new file. Fails with `IsDirectory`, `Grace` or
    /// `Unavailable`.
    pub async fn do_create(&self, path: &str) -> Result<v1::DoCreateRep> {
        self.is_ready()?;
        let (path, place) = place_of(path)?;
        match self.namer.paths.stat(&server_user(), &place).await {
            Ok(found) if found.kind == Kind::Directory => {
                fail!(IsDirectory, "{path} is a directory");
            }
            Ok(_) => {}
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => return Err(error),
        }
        let version = self.next_version().await?;
        let stores = self.chain(key_of(object_of(&path, 0, 0), 1))?;
        self.server.uploads.expect_file(version);
        // The first store of an earlier release forwards an interrupted stream as a complete one.
        let is_current = |first: &String| self.registry().instance(first).is_some();
        let doubtful = stores.split_first().filter(|(first, _)| !is_current(first));
        let doubtful = doubtful.map_or(Vec::new(), |(_, rest)| rest.to_vec());
        self.namer.queue.expect(&path, version, doubtful);
        Ok(v1::DoCreateRep { stores, version, ..v1::DoCreateRep::default() })
    }

    /// Removes a file and its replicas. Fails with `NotFound` or `IsDirectory`.
    pub async fn do_delete(self: &Arc<Self>, path: &str) -> Result<()> {
        let (path, place) = place_of(path)?;
        let found = self.namer.paths.stat(&server_user(), &place).await?;
        require!(found.kind != Kind::Directory, IsDirectory, "{path} is a directory");
        let holders = self.stores_for(&path, &place).await?;
        self.namer.paths.remove(&server_user(), &place, false).await?;
        let version = self.next_version().await?;
        for store in holders {
            let request =
                v1::DeleteCopyReq { name: path.clone(), version, ..v1::DeleteCopyReq::default() };
            let mut client = self.client.peers.store(&store)?;
            if let Err(error) = self.reply_of(&store, TIMEOUT, client.delete(request)).await {
                // Another store gets the tombstone instead.
                tracing::info!(store, %error, "cannot send a deletion to a file store");
            }
        }
        Ok(())
    }

    /// The stores that can serve a file, and its extents from `off`.
    pub async fn do_read(&self, path: &str, off: u64) -> Result<v1::DoReadRep> {
        self.is_ready()?;
        let (path, place) = place_of(path)?;
        let file = self.namer.paths.layout(&server_user(), &place, off).await?;
        let written = written_with(&path, &self.namer.path_record(&path).await?, &file);
        let (attr, extents) = file;
        let stores = match off {
            0 => self.readers(&path, self.stores_for(&path, &place).await?, written)?,
            _ => Vec::new(),
        };
        let own = object_of(&path, 0, 0).ino;
        let version = written.unwrap_or(match extents.first().map(|extent| &extent.source) {
            Some(Source::Object(name, _)) if name.ino == own => name.born,
            _ => attr.content_ver,
        });
        let (mut sent, mut inline) = (Vec::new(), 0);
        let count = extents.len();
        for extent in extents {
            if let Source::Inline(bytes) = &extent.source {
                inline += bytes.len() as u64;
            }
            sent.push(extent_to(&extent));
            if inline >= INLINE_MAX {
                break;
            }
        }
        let more = sent.len() < count;
        let (size, extents) = (attr.size, sent);
        Ok(v1::DoReadRep { stores, version, size, extents, more, ..v1::DoReadRep::default() })
    }

    /// Those of `stores` that are certain to serve the current content of a file. A basic store may
    /// serve only its own replicas, so it is the last resort for other files.
    fn readers(
        &self,
        path: &str,
        stores: Vec<String>,
        version: Option<u64>,
    ) -> Result<Vec<String>> {
        let holders = self.table.holders(path)?;
        let registry = self.registry();
        let is_full = |store: &String| registry.instance(store).is_some();
        let is_current = |copy: &v1::Copy| !copy.tombstone && Some(copy.born) == version;
        let serves =
            |store: &&String| is_full(store) || holders.get(*store).is_some_and(is_current);
        let mut readers: Vec<_> = stores.iter().filter(serves).cloned().collect();
        if readers.is_empty() {
            let members = registry.infos().into_iter().map(|info| info.address);
            readers.extend(members.filter(is_full).take(self.plan.replicas));
        }
        Ok(if readers.is_empty() { stores } else { readers })
    }

    /// The stores that hold the file or its first object. If none does, its replica set.
    async fn stores_for(&self, path: &str, place: &Place) -> Result<Vec<String>> {
        let mut stores: BTreeSet<String> = self.holders(path)?.into_iter().collect();
        let (_, extents) = self.namer.paths.layout(&server_user(), place, 0).await?;
        let object = extents.iter().find_map(|extent| match extent.source {
            Source::Object(name, _) => Some(name),
            Source::Inline(_) | Source::Hole => None,
        });
        if let Some(name) = object {
            stores.extend(self.find(name)?);
        }
        match stores.is_empty() {
            true => self.chain(key_of(object_of(path, 0, 0), 1)),
            false => Ok(stores.into_iter().collect()),
        }
    }

    /// The paths of the files that match `glob`, sorted.
    pub async fn list(&self, glob: &str) -> Result<Vec<String>> {
        let filter = Filter::new(true, glob.trim_start_matches('/'))?;
        let (user, root) = (server_user(), Place::Path(Vec::new()));
        let (mut names, mut after) = (Vec::new(), Vec::new());
        loop {
            let page = self.namer.paths.list(&user, &root, &filter, 0, after).await?;
            let files = page
                .found
                .into_iter()
                .filter(|(_, attr)| attr.as_ref().is_some_and(|attr| attr.kind == Kind::File));
            names.extend(files.map(|(path, _)| format!("/{}", String::from_utf8_lossy(&path))));
            after = page.next;
            if after.is_empty() {
                names.sort_unstable();
                return Ok(names);
            }
        }
    }
}
