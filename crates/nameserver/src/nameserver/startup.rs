//! Starts a name server: raises the leader epoch, loads the journaled sessions and their
//! delegations, creates the root directory, and starts the committer (PROTOCOL 2.5, 6.6).

use super::catalog::Catalog;
use super::coherence::Coherence;
use super::coherence::changes::Changes;
use super::committer::numbers::Numbers;
use super::committer::{Setup, starts};
use super::data::compact::Compactor;
use super::data::content::FileReader;
use super::data::references::References;
use super::data::uploads::UploadManager;
use super::data::write::Writer;
use super::locks::leases::Leases;
use super::locks::list::LockList;
use super::locks::persistent::PersistentLocks;
use super::locks::record::RecordLocks;
use super::locks::slots::LockSlots;
use super::namespace::access::Access;
use super::namespace::history::{self, History};
use super::namespace::lock_check::LockCheck;
use super::namespace::mutate::Mutator;
use super::namespace::reads::Reader;
use super::namespace::reservations;
use super::op::PERSISTENT_LOCKS_USED_KEY;
use super::session::Sessions;
use super::session::traffic::Traffic;
use super::state::State;
use super::state::lapses::Lapses;
use super::state::unfinished::UnfinishedDirectories;
use super::timeline::Timeline;
use super::views::StoreWithViews;
use super::{NameServer, RootDir, Settings};
use crate::clock::Clock;
use crate::storage::metadata::number_names::{COUNTED_EPOCH, RECORDS_LOOKUPS};
use crate::storage::metadata::{Batch, Durability, MetaStore, Recovered};
use crate::storage::objects::{ObjectStore, Objects};
use crate::tasks::Tasks;
use dfs_core::identity::Position;
use dfs_core::seq::Sequencer;
use dfs_core::session::{self, LostItem, OpenSession};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result, Seq};
use std::sync::{Arc, Mutex};

/// What the components need to know about this start.
struct Start {
    now: Timestamp,
    /// The first checkpoint.
    position: Position,
    /// Whether the reference counts are complete.
    counted: bool,
    /// Whether the previous server recorded lookups.
    has_lookups: bool,
}

impl NameServer {
    /// As [`start_with`](NameServer::start_with), with all objects on the local disk.
    pub fn start(
        store: Arc<dyn MetaStore>,
        objects: Arc<ObjectStore>,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> Result<Arc<NameServer>> {
        let objects = Objects::new(Arc::unwrap_or_clone(objects), None, settings.threads);
        NameServer::start_with(store, objects, clock, settings)
    }

    /// Becomes the leader of a store. All later commits of earlier leaders are rejected.
    pub fn start_with(
        store: Arc<dyn MetaStore>,
        objects: Objects,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> Result<Arc<NameServer>> {
        NameServer::start_in(Tasks::default(), store, objects, clock, settings)
    }

    /// As [`start_with`](NameServer::start_with), with its background work in `tasks`.
    #[doc(hidden)]
    pub fn start_in(
        tasks: Tasks,
        store: Arc<dyn MetaStore>,
        objects: Objects,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> Result<Arc<NameServer>> {
        let leader_epoch = store.raise_epoch()?;
        let recovered = store.recover()?;
        let now = clock.wall();
        let seq = Arc::new(Mutex::new(starts::sequencer(leader_epoch)));
        let has_lookups = store.number(RECORDS_LOOKUPS)?.is_some();
        let (position, counted) = first_commit(&*store, leader_epoch, &seq, now, settings.root)?;
        let catalog = Arc::new(Catalog::load(&*store, now)?);
        // From here on, history ages.
        catalog.steady(&*clock);
        let setup = Setup {
            numbers: Numbers::load(&*store, now)?,
            store: Arc::new(StoreWithViews::new(store, catalog.clone())),
            catalog,
            seq,
            clock,
            epoch: leader_epoch,
            cookie_key: recovered.cookie_key,
            durability: settings.durability,
            threads: settings.threads,
            activity: Arc::default(),
        };
        let state = State::start(setup, objects, settings, tasks)?;
        let server = NameServer::assemble(state, Start { now, position, counted, has_lookups })?;
        let sids = recovered.sessions.iter().map(|row| row.sid);
        server.state.lock().lapses = Lapses::load(&*server.state.store, sids.clone())?;
        server.state.lock().unfinished = UnfinishedDirectories::load(&*server.state.store, sids)?;
        server.load(recovered);
        reservations::restore(&server.state, &server.access);
        server.coherence.delegations.restore()?;
        Ok(Arc::new(server))
    }

    /// Creates the components, each after those that it calls.
    fn assemble(state: Arc<State>, start: Start) -> Result<NameServer> {
        let has_locks = state.store.number(PERSISTENT_LOCKS_USED_KEY)?.is_some();
        let changes = Changes::default();
        let coherence = Arc::new(Coherence::new(state.clone(), changes.clone(), start.now));
        let access = Arc::new(Access::new(&state, &coherence, start.has_lookups));
        let lock_check = Arc::new(LockCheck::new(&state, has_locks));
        let mutator = Arc::new(Mutator::new(&state, &coherence, &access, &lock_check));
        let slots = Arc::new(LockSlots::new(lock_check.clone(), state.settings.lock_pool));
        let reader = Arc::new(Reader::new(&state, &coherence, &access));
        let leases = Arc::new(Leases::new(&state, &coherence, &access, &lock_check, &slots));
        let persistent_locks =
            Arc::new(PersistentLocks::new(&state, &access, &lock_check, &mutator, &slots, &leases));
        let uploads = Arc::new(UploadManager::new(&state));
        let compactor = Arc::new(Compactor::new(&state, &uploads));
        let writer = Arc::new(Writer::new(
            &state,
            &reader,
            &mutator,
            &leases,
            &persistent_locks,
            &uploads,
            &compactor,
        ));
        Ok(NameServer {
            store: state.store.clone(),
            objects: state.objects.clone(),
            leader_epoch: state.leader_epoch,
            clock: state.clock.clone(),
            changes,
            traffic: Traffic::default(),
            activity: state.activity.clone(),
            started: state.clock.now(),
            catalog: state.catalog.clone(),
            timeline: Timeline::start(&state, &coherence),
            history: Arc::new(History::new(state.clone(), start.position)?),
            sessions: Arc::new(Sessions::new(&state, &access, &coherence)),
            record_locks: Arc::new(RecordLocks::new(&state, &access)),
            lock_list: Arc::new(LockList::new(&state, &lock_check)),
            files: Arc::new(FileReader::new(&state, &coherence, &access, &leases)),
            references: Arc::new(References::new(&state, &coherence, &uploads, start.counted)),
            coherence,
            access,
            reader,
            mutator,
            leases,
            persistent_locks,
            uploads,
            compactor,
            writer,
            state,
        })
    }

    fn load(&self, recovered: Recovered) {
        tracing::info!(
            leader_epoch = self.leader_epoch,
            sessions = recovered.sessions.len(),
            orphans = recovered.orphans.len(),
            inodes = recovered.inodes,
            "metadata is loaded"
        );
        let now = self.clock.now();
        let mut machines = self.state.lock();
        machines.uploads.disown_up_to(self.state.first_version - 1);
        let sessions = open_sessions(&recovered);
        machines.rows = sessions.iter().map(|s| (s.sid, s.clone())).collect();
        // First, because absent sessions hold them.
        for ino in recovered.orphans {
            machines.hub.recover_orphan(now, ino);
        }
        machines.session(now, session::Event::Load { sessions });
    }
}

fn open_sessions(recovered: &Recovered) -> Vec<OpenSession> {
    let lost_of = |sid| {
        let rows = recovered.lost.iter().filter(move |row| row.sid == sid);
        rows.map(|row| match row.fence {
            Some(fence) => LostItem::Grant { ino: row.ino, fence },
            None => LostItem::Locks { ino: row.ino },
        })
    };
    let open = |row: &crate::storage::metadata::SessionRow| OpenSession {
        sid: row.sid,
        epoch: Seq(row.epoch),
        uuid: row.uuid,
        verifier: row.verifier,
        description: row.description.clone(),
        floor: Seq(row.floor),
        absent: row.absent,
        lost: lost_of(row.sid).collect(),
    };
    recovered.sessions.iter().map(open).collect()
}

/// Records this start in the history, and creates the root directory of a new file system. Also
/// returns whether the reference counts are complete.
fn first_commit(
    store: &dyn MetaStore,
    epoch: u16,
    seq: &Mutex<Sequencer>,
    now: Timestamp,
    root: RootDir,
) -> Result<(Position, bool)> {
    let mut batch = Batch::default();
    let is_new = store.inodes()? == 0;
    match store.inode(Ino::ROOT)? {
        None => drop(batch.inodes.insert(Ino::ROOT, Some(super::op::root(root, now)))),
        Some(row) if ![(0, 0), (row.attr.uid, row.attr.gid)].contains(&(root.uid, root.gid)) => {
            tracing::warn!(
                "--root-owner has no effect on an existing file system: use `dfs chown`"
            );
        }
        Some(_) => {}
    }
    // Any other writer since the last start has raised the epoch without keeping the counts.
    let counted = is_new || store.number(COUNTED_EPOCH)? == Some(u64::from(epoch) - 1);
    batch.numbers.insert(COUNTED_EPOCH.into(), if counted { epoch.into() } else { u64::MAX });
    batch.numbers.insert(RECORDS_LOOKUPS.into(), 1);
    super::takeover::record(store, epoch, is_new, &mut batch)?;
    let first = seq.lock().expect("no panic under this lock").next();
    starts::record(store, now, first, &mut batch)?;
    let position = history::begin((now.as_nanos() as u64).max(1), first, &mut batch);
    store.commit(epoch, first, &batch, Durability::Strict)?;
    Ok((position, counted))
}
