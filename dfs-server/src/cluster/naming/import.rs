//! Creates the objects of a file that a store keeps only as a whole. Mounts read objects, and a
//! third-party store need not know how a file is cut into them.

use super::Namer;
use crate::storage::objects::ObjectStore;
use crate::storeserver::names::objects_of;
use bytes::{Bytes, BytesMut};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::objects::ObjectReader;
use dfs_proto::{status, v1};
use std::collections::BTreeSet;
use std::time::Duration;

/// The timeout for listing the objects of one file.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest file that a store may report: 1 TiB. All its extents are in one commit.
const REPORTED_BYTES_MAX: u64 = 1 << 40;

impl Namer {
    /// The report of a file with its length. A basic store need not report that, so an empty file
    /// of such a store is read.
    pub(super) async fn with_length(
        &self,
        sources: &[String],
        copy: &v1::Copy,
    ) -> Result<v1::Copy> {
        if copy.len > 0
            || sources.iter().any(|store| self.replicas.registry().instance(store).is_some())
        {
            return Ok(copy.clone());
        }
        let mut failure = None;
        for store in sources {
            match Box::pin(self.measure(store, copy)).await {
                Ok(0) => return Ok(copy.clone()),
                Ok(len) => {
                    let measured = v1::Copy { len, ..copy.clone() };
                    self.replicas.table.add(store, std::slice::from_ref(&measured))?;
                    return Ok(measured);
                }
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or_else(|| Ok(copy.clone()), Err)
    }

    async fn measure(&self, store: &str, copy: &v1::Copy) -> Result<u64> {
        let (mut reading, first) = self.read_file(store, copy).await?;
        if let Some(header) = reading.header.filter(|header| header.len > 0) {
            return Ok(header.len);
        }
        let mut len = first.len() as u64;
        while let Some(piece) = reading.next().await? {
            len += piece.len() as u64;
        }
        Ok(len)
    }

    /// Starts to read a file, and returns its first piece. Fails with `NotFound` if the store says
    /// that it holds another one.
    async fn read_file(&self, store: &str, copy: &v1::Copy) -> Result<(ObjectReader, Bytes)> {
        let path = copy.name.clone();
        let request = v1::ReadObjectReq { path, replica: true, ..Default::default() };
        let mut reading = ObjectReader::start(self.peers.route(store)?, request).await?;
        let first = reading.next().await?.unwrap_or_default();
        let differs = |header: v1::CopyHeader| {
            header.version != copy.born || header.len != copy.len && header.len.min(copy.len) > 0
        };
        if reading.header.is_some_and(differs) {
            fail!(NotFound, "{store} no longer holds version {} of {}", copy.born, copy.name);
        }
        Ok((reading, first))
    }

    /// Ensures that every object of a reported file has a replica. Fails with `NotFound` if the
    /// sources no longer hold the data.
    pub(super) async fn provide_objects(&self, sources: &[String], copy: &v1::Copy) -> Result<()> {
        self.provide(sources, copy, self.unknown_objects(copy)?).await
    }

    /// Like `provide_objects` for a file that has its name, and only for objects still in use.
    pub(super) async fn restore_objects(&self, sources: &[String], copy: &v1::Copy) -> Result<()> {
        let unknown = Vec::from_iter(self.unknown_objects(copy)?);
        if unknown.is_empty() {
            return Ok(());
        }
        let holds = self.server.references.holds(unknown.clone()).await?;
        let used = unknown.into_iter().zip(holds).filter(|(_, holds)| holds.is_referenced());
        match self.provide(sources, copy, used.map(|(name, _)| name).collect()).await {
            // `dfs health` reports the objects that have no replica.
            Err(error) if error.code == Code::NotFound => Ok(()),
            provided => provided,
        }
    }

    /// The objects of a file for which no store has reported a replica.
    fn unknown_objects(&self, copy: &v1::Copy) -> Result<BTreeSet<ObjectName>> {
        if copy.len > REPORTED_BYTES_MAX {
            fail!(FileTooBig, "{} is larger than {REPORTED_BYTES_MAX} bytes", copy.name);
        }
        let mut unknown = BTreeSet::new();
        for (name, _) in objects_of(&copy.name, copy.born, copy.len) {
            if self.replicas.holders(&ObjectStore::text(name))?.is_empty() {
                unknown.insert(name);
            }
        }
        Ok(unknown)
    }

    async fn provide(
        &self,
        sources: &[String],
        copy: &v1::Copy,
        mut missing: BTreeSet<ObjectName>,
    ) -> Result<()> {
        let mut failure = None::<FsError>;
        for store in sources {
            match Box::pin(self.provide_from(store, copy, &mut missing)).await {
                Ok(()) => return Ok(()),
                // The data is lost only if every source says so.
                Err(error) => {
                    failure = failure.filter(|first| first.code != Code::NotFound).or(Some(error));
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn provide_from(
        &self,
        store: &str,
        copy: &v1::Copy,
        missing: &mut BTreeSet<ObjectName>,
    ) -> Result<()> {
        if !missing.is_empty() {
            // The store's reports of the objects may still be on their way.
            let late = |_| FsError::new(Code::Unavailable, format!("{store} does not reply"));
            let listed = tokio::time::timeout(LIST_TIMEOUT, self.remove_held(store, missing));
            listed.await.map_err(late)??;
        }
        if missing.is_empty() {
            return Ok(());
        }
        let (mut reading, first) = self.read_file(store, copy).await?;
        let mut buffer = BytesMut::from(&first[..]);
        let cut = || FsError::new(Code::Io, format!("{store} sent only a part of {}", copy.name));
        for (name, range) in objects_of(&copy.name, copy.born, copy.len) {
            while (buffer.len() as u64) < range.len() {
                buffer.extend_from_slice(&reading.next().await?.ok_or_else(cut)?);
            }
            let bytes = buffer.split_to(range.len() as usize).freeze();
            if missing.contains(&name) {
                self.replicas.write(name, self.replicas.next_version().await?, bytes).await?;
                missing.remove(&name);
            }
        }
        Ok(())
    }

    /// Removes the objects that a store holds from `objects`.
    async fn remove_held(&self, store: &str, objects: &mut BTreeSet<ObjectName>) -> Result<()> {
        let names = objects.iter().copied().map(ObjectStore::text).collect();
        let mut client = self.peers.store(store)?;
        let listed = client.list_files_and_tombstones(v1::ListCopiesReq { names }).await;
        let mut listed = listed.map_err(|refused| status::to_error(&refused))?.into_inner();
        while let Some(page) = listed.message().await.map_err(|s| status::to_error(&s))? {
            let live = page.into_result()?.copies.into_iter().filter(|copy| !copy.tombstone);
            for name in live.filter_map(|copy| ObjectStore::named(&copy.name)) {
                objects.remove(&name);
            }
        }
        Ok(())
    }
}
