//! The whole-file API, for programs that read and write directly at the file stores.

use super::{COPY, Cluster};
use crate::paths::{DIR_MODE, FILE_MODE, Filter, Place, Seen, StoreOptions};
use crate::storage::objects::ObjectStore;
use crate::storeserver::names::{Name, object_of, objects_of};
use dfs_core::attr::Kind;
use dfs_core::extent::{Extent, Source};
use dfs_core::stores::key_of;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::extent_to;
use dfs_proto::v1;
use dfs_proto::v1::file_store_client::FileStoreClient;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The limit on inline bytes in one reply.
const INLINE_MAX: u64 = 4 << 20;

/// Converts a path to its store name and its namespace location. The leading `/` distinguishes it
/// from an object name.
fn place_of(path: &str) -> Result<(String, Place)> {
    let path = Name::parse(&format!("/{path}"))?.to_string();
    let place = Place::of_names(path.split('/'))?;
    Ok((path, place))
}

impl Cluster {
    /// Allocates the stores and the version for a new file. Fails with `IsDirectory`, `Grace` or
    /// `Unavailable`.
    pub async fn do_create(&self, path: &str) -> Result<v1::DoCreateRep> {
        self.is_ready()?;
        let (path, place) = place_of(path)?;
        match self.paths.stat(&Cluster::user(), &place).await {
            Ok(found) if found.kind == Kind::Directory => {
                return Err(FsError::new(Code::IsDirectory, format!("{path} is a directory")));
            }
            Ok(_) => {}
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => return Err(error),
        }
        let version = self.number().await?;
        let stores = self.chain(key_of(object_of(&path, 0, 0), 1))?;
        self.server.uploads.expect_file(version);
        Ok(v1::DoCreateRep { stores, version, ..v1::DoCreateRep::default() })
    }

    /// Records a replica that a store has received. A new whole file also gets its directory entry.
    pub async fn got(&self, store: &str, copy: v1::Copy, is_new: bool) -> Result<()> {
        self.table.add(store, std::slice::from_ref(&copy))?;
        self.note_recent(&copy.name);
        if let Some(object) = ObjectStore::named(&copy.name).filter(|_| !copy.tombstone) {
            self.server.uploads.note_stored(object);
        }
        if !is_new {
            return Ok(());
        }
        let (path, place) = place_of(&copy.name)?;
        let extents = objects_of(&path, copy.born, copy.len);
        let extent = |(name, range)| Extent { range, source: Source::Object(name, 0) };
        let extents: Vec<Extent> = extents.map(extent).collect();
        let user = Cluster::user();
        let layout = self.paths.layout(&user, &place, 0).await;
        if layout
            .is_ok_and(|(attr, has)| attr.size == copy.len && !has.is_empty() && has == extents)
        {
            // The previous leader already recorded this file.
            return Ok(());
        }
        if let Place::Path(names) = &place
            && names.len() > 1
        {
            let above = Place::Path(names[..names.len() - 1].to_vec());
            self.paths.make_dir(&user, &above, DIR_MODE, true).await?;
        }
        let how = StoreOptions { mode: FILE_MODE, ..StoreOptions::default() };
        self.paths.adopt(&user, &place, how, (copy.len, extents)).await?;
        self.server.uploads.file_arrived(copy.born);
        Ok(())
    }

    /// Removes a file and its replicas. Fails with `NotFound` or `IsDirectory`.
    pub async fn do_delete(self: &Arc<Self>, path: &str) -> Result<()> {
        let (path, place) = place_of(path)?;
        let found = self.paths.stat(&Cluster::user(), &place).await?;
        if found.kind == Kind::Directory {
            return Err(FsError::new(Code::IsDirectory, format!("{path} is a directory")));
        }
        let holders = self.senders(&path, &place).await?;
        self.paths.remove(&Cluster::user(), &place, false).await?;
        let version = self.number().await?;
        for store in holders {
            let request =
                v1::DeleteCopyReq { name: path.clone(), version, ..v1::DeleteCopyReq::default() };
            let mut client = FileStoreClient::new(self.peers.to(&store)?);
            if let Err(error) = answer(COPY, client.delete(request)).await {
                // Another store gets the tombstone instead.
                tracing::info!(store, %error, "cannot send a deletion to a file store");
            }
        }
        Ok(())
    }

    /// Removes the directory entry of a file that was deleted at a store, possibly while there was
    /// no leader. Does nothing if the path now names another file.
    pub(super) async fn was_deleted(&self, path: &str, born: u64) -> Result<()> {
        let (path, place) = place_of(path)?;
        let (attr, extents) = self.paths.layout(&Cluster::user(), &place, 0).await?;
        let deleted = Source::Object(object_of(&path, born, 0), 0);
        if !extents.first().is_some_and(|extent| extent.source == deleted) {
            return Ok(());
        }
        let seen = Seen { ino: Some(attr.ino), version: Some(attr.content_ver) };
        self.paths.remove_seen(&Cluster::user(), &place, seen).await
    }

    /// The stores that can serve a file, and its extents from `off`.
    pub async fn do_read(&self, path: &str, off: u64) -> Result<v1::DoReadRep> {
        self.is_ready()?;
        let (path, place) = place_of(path)?;
        let (attr, extents) = self.paths.layout(&Cluster::user(), &place, off).await?;
        let stores = match off {
            0 => self.senders(&path, &place).await?,
            _ => Vec::new(),
        };
        let own = object_of(&path, 0, 0).ino;
        let version = match extents.first().map(|extent| &extent.source) {
            Some(Source::Object(name, _)) if name.ino == own => name.born,
            _ => attr.content_ver,
        };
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

    /// The stores that hold the file or its first object. If none does, its replica set.
    async fn senders(&self, path: &str, place: &Place) -> Result<Vec<String>> {
        let mut stores: BTreeSet<String> = self.holders(path)?.into_iter().collect();
        let (_, extents) = self.paths.layout(&Cluster::user(), place, 0).await?;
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
        let (user, root) = (Cluster::user(), Place::Path(Vec::new()));
        let (mut names, mut after) = (Vec::new(), Vec::new());
        loop {
            let page = self.paths.list(&user, &root, &filter, 0, after).await?;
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
