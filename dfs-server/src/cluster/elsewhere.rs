//! Objects that the server itself reads or writes, such as those of programs that use HTTP, and their copies in the
//! stores.

use super::{Cluster, SOON};
use crate::disk::Space;
use crate::filestore::{Elsewhere, ObjectStore};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::stores::Stripes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::objects::Reading;
use dfs_proto::{objects, v1};
use std::sync::{Arc, mpsc};
use tokio::runtime::Handle;

/// The stores, for threads that may wait for them.
pub struct Stores {
    cluster: Arc<Cluster>,
    runtime: Handle,
}

impl Stores {
    /// Those of a cluster. Must be called inside the runtime of the server.
    pub fn new(cluster: Arc<Cluster>) -> Stores {
        Stores { cluster, runtime: Handle::current() }
    }

    /// Waits for work of the runtime, on a thread that is not its own.
    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (tell, told) = mpsc::channel();
        self.runtime.spawn(async move {
            // Nobody waits any more when the server stops.
            let _ = tell.send(work.await);
        });
        told.recv().unwrap_or_else(|_| Err(FsError::new(Code::Io, "the server is stopping")))
    }
}

impl Elsewhere for Stores {
    fn fetch(&self, name: ObjectName) -> Result<Option<Bytes>> {
        let cluster = self.cluster.clone();
        self.wait(async move { cluster.fetch(name).await })
    }

    fn spread(&self, name: ObjectName, objects: &ObjectStore) -> Result<()> {
        let Some(len) = objects.content_len(name)? else { return Ok(()) };
        let bytes = objects.read(name, 0, len)?;
        let cluster = self.cluster.clone();
        self.wait(async move { cluster.spread(name, bytes).await })
    }

    fn space(&self) -> Space {
        self.cluster.space()
    }

    fn stripes(&self) -> Stripes {
        self.cluster.plan.stripes
    }
}

impl Cluster {
    /// Each byte takes the room of its copies.
    fn space(&self) -> Space {
        let stores = self.roster().infos();
        let copies = self.plan.replicas.min(stores.len()).max(1) as u64;
        let free = stores.iter().map(|store| store.free_bytes).sum::<u64>() / copies;
        let stored = stores.iter().map(|store| store.stored_bytes).sum::<u64>() / copies;
        Space { total: stored + free, free, available: free }
    }

    /// Writes an object to those who are to have it.
    pub(super) async fn write(&self, name: ObjectName, version: u64, bytes: Bytes) -> Result<()> {
        let stores = self.with_room(self.key(name))?;
        self.send((name, version), stores, 0, bytes).await
    }

    /// Writes an object to the first ones of these stores that can keep it; `has` have it already.
    async fn send(
        &self,
        (name, version): (ObjectName, u64),
        mut stores: Vec<String>,
        has: usize,
        bytes: Bytes,
    ) -> Result<()> {
        loop {
            self.are_enough(has + stores.len())?;
            let chain = &stores[..stores.len().min(self.plan.replicas - has)];
            let Some((first, rest)) = chain.split_first() else { return Ok(()) };
            let (to, header) = (self.peers.to(first)?, objects::header(name, version));
            match objects::create_along(to, rest, header, bytes.clone()).await {
                Err(FsError { code: Code::NoCopy(place), message })
                    if chain.len() > place as usize =>
                {
                    tracing::debug!(%message, "an object goes to others");
                    stores.remove(place as usize);
                }
                done => return done,
            }
        }
    }

    /// All bytes of an object, from whichever store has them; none: nobody has it. Fails with `Retry` if a store that
    /// may have it is away, `Grace` if one has not spoken yet.
    async fn fetch(&self, name: ObjectName) -> Result<Option<Bytes>> {
        let text = ObjectStore::text(name);
        let own = self.own.get().map(|own| own.address.clone());
        // Who got it a moment ago has not said so yet.
        let ranked = dfs_core::stores::ranked(&self.roster().stores(), self.key(name))
            .into_iter()
            .map(|store| store.address.clone())
            .collect::<Vec<_>>();
        let holders = self.holders(&text)?;
        let others = ranked.into_iter().filter(|store| !holders.contains(store));
        let mut last = None;
        for store in
            holders.iter().cloned().chain(others).filter(|store| Some(store) != own.as_ref())
        {
            match self.read_whole(&store, &text).await {
                Ok((version, bytes)) => {
                    if let Some(own) = self.own.get() {
                        own.note(name, version, bytes.len() as u64).await?;
                    }
                    return Ok(Some(bytes));
                }
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => last = Some(error),
            }
        }
        match last {
            None => self.is_ready().map(|()| None),
            Some(error) if error.code == Code::Unavailable => {
                Err(FsError::new(Code::Retry(SOON), error.message))
            }
            Some(error) => Err(error),
        }
    }

    async fn read_whole(&self, store: &str, name: &str) -> Result<(u64, Bytes)> {
        let request = v1::ReadObjectReq { path: name.into(), ..v1::ReadObjectReq::default() };
        let mut reading = Reading::start(self.peers.to(store)?, request).await?;
        let mut pieces = Vec::new();
        while let Some(piece) = reading.next().await? {
            pieces.push(piece);
        }
        let header = reading.header.unwrap_or_default();
        let bytes = Bytes::from(pieces.concat());
        match bytes.len() as u64 == header.len {
            true => Ok((header.version, bytes)),
            false => Err(FsError::new(Code::Unavailable, format!("{store} has stopped"))),
        }
    }

    /// Gives copies of an object to the stores that are to have it.
    async fn spread(&self, name: ObjectName, bytes: Bytes) -> Result<()> {
        let version = self.number().await?;
        let (mut stores, own) = (self.with_room(self.key(name))?, self.own.get());
        if let Some(own) = own {
            own.note(name, version, bytes.len() as u64).await?;
            stores.retain(|store| *store != own.address);
        }
        self.send((name, version), stores, own.iter().len(), bytes).await
    }
}
