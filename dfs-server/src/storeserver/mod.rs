//! One file store among others (PROTOCOL 6): objects and whole files, each with a number that tells old copies.
//!
//! What is written goes on along a chain of stores while it comes, and is durable in all of them when it is
//! answered (`receive`). `copies` has the numbers and what was deleted, `reporter` tells the name server, `gossip` the
//! other stores. `scrub` finds damage; `substitute` has copies made while no name server leads.

mod binding;
mod copies;
mod deletions;
mod gossip;
mod guard;
pub mod names;
mod order;
mod peers;
mod quarantine;
mod receive;
mod reporter;
mod scrub;
mod send;
mod substitute;
mod verify;

pub use copies::Copies;
use copies::PAGE;
use gossip::Circle;
pub use guard::Guard;
pub use order::carry_out;
pub use peers::Peers;
pub use reporter::{Leaders, Reporter};
pub use verify::VERIFY_BATCH_MAX;

use crate::auth::Peer;
use crate::clock::{Clock, SystemClock};
use crate::storage::objects::{Entry, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::object_to;
use dfs_proto::objects::Reading;
use dfs_proto::v1;
use dfs_threads::Threads;
use names::{Name, objects_of};
use std::sync::{Arc, Mutex};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// What this store has.
pub struct Keeper {
    /// Where others reach it.
    pub address: String,
    /// Its objects.
    pub objects: ObjectStore,
    copies: Copies,
    peers: Peers,
    reporter: Reporter,
    circle: Circle,
    binding: Mutex<binding::Binding>,
    threads: Threads,
}

impl Keeper {
    /// Keeps `objects`, whose numbers are in `copies`, and tells `reporter`.
    pub fn new(
        address: String,
        objects: ObjectStore,
        copies: Copies,
        reporter: Reporter,
        threads: Threads,
    ) -> Arc<Keeper> {
        let circle = Circle::open(&address, &copies);
        let peers = reporter.peers().clone();
        Arc::new(Keeper {
            address,
            objects,
            copies,
            peers,
            reporter,
            circle,
            binding: Mutex::default(),
            threads,
        })
    }

    /// The name server that answered last.
    pub fn leader(&self) -> Option<String> {
        self.reporter.leader()
    }

    /// Refuses a peer that is not a server of this cluster.
    ///
    /// An unknown store may have joined a moment ago. Its request waits for a new member list,
    /// because a refusal would take this store out of a write chain and cost a replica.
    pub async fn serves_server(self: &Arc<Self>, peer: &Peer) -> Result<()> {
        let is_unknown = || {
            self.guard().is_server(peer).is_err_and(|error| matches!(error.code, Code::Grace(_)))
        };
        if is_unknown() {
            tokio::time::sleep(self.guard().refresh_delay()).await;
            if is_unknown() && self.guard().refresh_delay().is_zero() {
                self.reporter.hear(self).await?;
            }
        }
        self.guard().is_server(peer)
    }

    /// Whom it serves.
    pub fn guard(&self) -> &Guard {
        self.reporter.guard()
    }

    /// Loads the identity of this store, and indexes the objects that the index lacks.
    pub fn take_stock(&self) -> Result<()> {
        // The store of a name server shares that server's identity record.
        if !self.is_embedded() {
            self.bind()?;
        }
        let version = self.copies.minver()?.max(1);
        let mut found = Vec::new();
        for entry in self.objects.list() {
            let Entry::Object { name, .. } = entry? else { continue };
            if let Some(copy) = self.copies.get(&Name::Object(name))? {
                if copy.tombstone {
                    // The last process ended between the two, or the index is wrong.
                    self.objects.quarantine(name, now_s())?;
                }
                continue;
            }
            let len = match self.objects.content_len(name) {
                // One corrupt file must not keep the store from starting.
                Err(error) if error.code == Code::BadChecksum => {
                    self.objects.quarantine(name, now_s()).map(|()| None)
                }
                len => len,
            };
            let Some(len) = len? else { continue };
            found.push(copy_of(name, version, len));
            if found.len() == PAGE {
                self.copies.add(&std::mem::take(&mut found))?;
            }
        }
        self.copies.add(&found)
    }

    /// All that is here and was deleted, page by page; the last one is empty, or an error.
    pub fn pages(self: &Arc<Self>) -> mpsc::Receiver<Result<Vec<v1::Copy>>> {
        let (tx, rx) = mpsc::channel(1);
        let me = self.clone();
        tokio::spawn(async move {
            let mut after = String::new();
            loop {
                let from = std::mem::take(&mut after);
                let page = me.beside(move |its| its.copies.page(&from)).await;
                let last = page.as_ref().ok().and_then(|page| page.last());
                let last = last.map(|copy| copy.name.clone());
                if tx.send(page).await.is_err() {
                    return;
                }
                let Some(last) = last else { return };
                after = last;
            }
        });
        rx
    }

    /// What is known here of some things.
    pub async fn some(self: &Arc<Self>, names: Vec<String>) -> Result<Vec<v1::Copy>> {
        self.beside(move |its| {
            let known = names.iter().map(|name| its.copies.get(&Name::parse(name)?));
            known.filter_map(Result::transpose).collect()
        })
        .await
    }

    /// Runs something that waits for the disk.
    pub async fn beside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Keeper) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        let done = self.threads.blocking(&Handle::current(), async move { work(&me) });
        done.await.map_err(|_| cut_off())?
    }

    /// Notes an object that somebody else wrote into the store.
    pub async fn note(self: &Arc<Self>, name: ObjectName, version: u64, len: u64) -> Result<()> {
        let copy = copy_of(name, version.max(self.copies.minver()?), len);
        self.put(&copy, false).await?;
        self.reporter.tell(copy);
        Ok(())
    }

    /// See [`Copies::put`].
    async fn put(self: &Arc<Self>, copy: &v1::Copy, is_new: bool) -> Result<()> {
        let copy = copy.clone();
        self.beside(move |its| its.copies.put(&copy, is_new)).await
    }

    /// Removes a copy that is not newer than `version`, and remembers that, as all other stores will; whether there was
    /// one. `born`: see `v1::Copy`.
    pub async fn delete(self: &Arc<Self>, name: Name, version: u64, born: u64) -> Result<bool> {
        self.beside(move |its| {
            let has = its.copies.get(&name)?.filter(|copy| !copy.tombstone);
            let (version, born) = match (version, has) {
                // Remembered for as long as any copy can have been renewed.
                (0, Some(has)) => (its.copies.highest()?, has.born),
                (0, None) => (its.copies.minver()?, 0),
                _ => (version, born),
            };
            let name = name.to_string();
            let deleted = v1::Copy { name, version, tombstone: true, len: 0, born };
            match its.bury(std::slice::from_ref(&deleted))?.first() {
                Some(had) => Ok(*had),
                None => {
                    let text = format!("{} is newer than number {version}", deleted.name);
                    Err(FsError::new(Code::StaleVersion, text))
                }
            }
        })
        .await
    }

    /// Notes deletions, and removes what they are about. Answers for each that says something new whether there was a copy.
    fn bury(&self, deleted: &[v1::Copy]) -> Result<Vec<bool>> {
        let buried = self.copies.delete(deleted)?;
        buried
            .into_iter()
            .map(|(tombstone, had)| {
                self.reporter.tell(tombstone);
                had.as_ref().map_or(Ok(()), |copy| self.remove(copy)).map(|()| had.is_some())
            })
            .collect()
    }

    /// Deletes replicas without leaving tombstones. Fails with `StaleLeader` if a newer leader is
    /// known, or `Stale` if the request is meant for another store.
    pub async fn drop_unused(
        self: &Arc<Self>,
        names: Vec<Name>,
        leader: u64,
        target: Option<v1::StoreTarget>,
    ) -> Result<()> {
        self.check_target(target.as_ref())?;
        self.beside(move |its| {
            its.check_leader(leader)?;
            if leader != 0 && target.is_none() {
                // A leader of an earlier release deletes whatever its metadata does not mention.
                return its.take_out_of_service(names.into_iter());
            }
            let mut removed = Vec::new();
            for name in names {
                // The file first: on a full disk, that makes room for changing the index.
                if let Some(copy) = its.copies.get(&name)? {
                    its.remove(&copy)?;
                    removed.push(copy);
                }
            }
            its.copies.forget_all(&removed)
        })
        .await
    }

    /// Fails with `StaleLeader` if a newer leader than this one is known; 0 is not a leader.
    fn check_leader(&self, leader: u64) -> Result<()> {
        if leader != 0 && leader < self.copies.leader()? {
            return Err(FsError::new(Code::StaleLeader, "another name server has taken over"));
        }
        Ok(())
    }

    /// Removes the bytes of a copy. Those of a file go with the numbers of its objects: a mount may use them.
    fn remove(&self, copy: &v1::Copy) -> Result<()> {
        match Name::parse(&copy.name)? {
            Name::Object(name) => self.objects.remove(name).map(drop),
            Name::File(_) => Ok(()),
        }
    }

    /// Forgets tombstones and quarantines replicas with a lower version than `minver`. Returns
    /// whether there were such replicas.
    pub fn raise(&self, minver: u64) -> Result<bool> {
        if minver <= self.copies.minver()? {
            return Ok(false);
        }
        let mut quarantined = 0;
        for copy in self.copies.raise(minver)? {
            if self.copies.forget(&copy)?
                && !copy.tombstone
                && let Name::Object(name) = Name::parse(&copy.name)?
            {
                self.objects.quarantine(name, now_s())?;
                quarantined += 1;
            }
        }
        tracing::info!(minver, quarantined, "minver was raised");
        Ok(quarantined > 0)
    }

    /// Gives a higher number to copies that are as expected and whole; answers their names.
    pub async fn bump(
        self: &Arc<Self>,
        copies: Vec<v1::Copy>,
        version: u64,
    ) -> Result<Vec<String>> {
        self.beside(move |its| {
            let there: Vec<_> = copies.into_iter().filter(|copy| its.is_there(copy)).collect();
            its.copies.bump(&there, version)
        })
        .await
    }

    /// Whether a copy has its file on the disk.
    fn is_there(&self, copy: &v1::Copy) -> bool {
        match Name::parse(&copy.name) {
            Ok(Name::Object(name)) => {
                self.objects.content_len(name).is_ok_and(|len| len == Some(copy.len))
            }
            found => found.is_ok(),
        }
    }

    /// Copies something from another store. Fails with `NotFound`, `BadChecksum`, or because of the other.
    pub async fn copy(self: &Arc<Self>, name: Name, from: &str, version: u64) -> Result<()> {
        let wanted = name.clone();
        let has = self.beside(move |its| {
            let has = its.copies.get(&wanted)?.filter(|has| !has.tombstone);
            Ok(has.filter(|has| has.version >= version.max(1) && its.is_there(has)))
        });
        if let Some(has) = has.await? {
            self.reporter.tell(has);
            return Ok(());
        }
        let copy = self.pull(name, from, version).await?;
        self.put(&copy, false).await?;
        self.reporter.tell(copy);
        Ok(())
    }

    /// Writes a damaged object anew. Fails with `BadChecksum` if nobody has a whole one.
    async fn mend(self: &Arc<Self>, object: ObjectName) -> Result<()> {
        let name = Name::Object(object);
        let mut last = FsError::new(Code::BadChecksum, format!("{name} is damaged"));
        // If nobody knows who has it, one of all may.
        let found = self.reporter.find(object).await.unwrap_or_else(|_| self.circle.alive());
        for store in found {
            if store == self.address {
                continue;
            }
            let pulled = match self.require_intact_at(&store, object).await {
                Ok(()) => self.pull(name.clone(), &store, 0).await,
                Err(error) => Err(error),
            };
            match pulled {
                Ok(_) => {
                    tracing::warn!(%name, from = store, "a damaged copy was written anew");
                    // It may have been removed meanwhile.
                    return self
                        .beside(move |its| match its.copies.get(&name)? {
                            Some(copy) if !copy.tombstone => Ok(()),
                            _ => its.objects.remove(object).map(drop),
                        })
                        .await;
                }
                Err(error) => last = FsError::new(Code::BadChecksum, error.message),
            }
        }
        Err(last)
    }

    /// Gets something from another store and writes it here.
    async fn pull(self: &Arc<Self>, name: Name, from: &str, version: u64) -> Result<v1::Copy> {
        let request = v1::ReadObjectReq { path: name.to_string(), ..v1::ReadObjectReq::default() };
        let mut reading = Reading::start(self.peers.to(from)?, request).await?;
        let first = reading.next().await?;
        let header = reading
            .header
            .ok_or_else(|| FsError::new(Code::Io, format!("{from} does not say what {name} is")))?;
        let mut put = receive::Writing::start(self, name, header.len, header.version)?;
        let mut piece = first;
        while let Some(data) = piece {
            let crc = crc32c::crc32c(&data);
            if !put.take(data, crc).await {
                break;
            }
            piece = reading.next().await?;
        }
        let copy = put.finish().await?;
        Ok(v1::Copy { version: copy.version.max(version), ..copy })
    }

    /// Tells the name server and the other stores what is here, and looks after it, until the process ends.
    pub async fn keep_reporting(self: Arc<Self>) {
        let reporting = Box::pin(self.reporter.clone().run(self.clone()));
        let (talking, scrubbing) = (Box::pin(self.keep_talking()), Box::pin(self.keep_scrubbing()));
        tokio::join!(reporting, talking, scrubbing, Box::pin(self.keep_substituting()));
    }

    /// The objects of a file that is here as a whole.
    fn parts(&self, copy: &v1::Copy) -> Vec<(ObjectName, u64)> {
        let parts = objects_of(&copy.name, copy.born, copy.len);
        parts.map(|(name, range)| (name, range.len())).collect()
    }
}

fn now_s() -> i64 {
    SystemClock.wall().seconds
}

fn copy_of(name: ObjectName, version: u64, len: u64) -> v1::Copy {
    let name = Name::Object(name).to_string();
    v1::Copy { name, version, len, ..v1::Copy::default() }
}

/// A request for a part of an object.
pub fn part_of(name: ObjectName, off: u64, len: u64) -> v1::ReadObjectReq {
    v1::ReadObjectReq { name: Some(object_to(name)), off, len, ..v1::ReadObjectReq::default() }
}

fn cut_off() -> FsError {
    FsError::new(Code::Io, "the disk task was cut off")
}
