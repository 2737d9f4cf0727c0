//! Starts a name server: raises the leader epoch, loads the journaled sessions, creates the root
//! directory, and starts the committer (PROTOCOL 2.5, 6.6).

use super::committer::activity::Activity;
use super::committer::numbers::Numbers;
use super::committer::{Committer, Setup};
use super::locks::persistent::Pool;
use super::namespace::history::History;
use super::op::recent::RecentChanges;
use super::state::machines::Machines;
use super::{NameServer, RootDir, Settings};
use crate::clock::Clock;
pub use crate::storage::metadata::number_names::COUNTED_EPOCH;
use crate::storage::metadata::number_names::RECORDS_LOOKUPS;
use crate::storage::metadata::{Batch, Durability, MetaStore, Recovered};
use crate::storage::objects::{ObjectStore, Objects};
use dfs_core::seq::Sequencer;
use dfs_core::session::{self, LostItem, OpenSession};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result, Seq, hub};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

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
        let leader_epoch = store.raise_epoch()?;
        let recovered = store.recover()?;
        let now = clock.wall();
        let seq = Arc::new(Mutex::new(Sequencer::of_start(leader_epoch, now.as_nanos() as u64)));
        let has_lookups = store.number(RECORDS_LOOKUPS)?.is_some();
        let (history, counted) = first_commit(&*store, leader_epoch, &seq, now, settings.root)?;
        let activity = Arc::<Activity>::default();
        let numbers = Numbers::load(&*store, now)?;
        let (first_version, first_ino) = (numbers.next_version(), numbers.next_ino());
        let committer = Committer::start(Setup {
            store: store.clone(),
            numbers,
            seq: seq.clone(),
            clock: clock.clone(),
            epoch: leader_epoch,
            cookie_key: recovered.cookie_key,
            durability: settings.durability,
            threads: settings.threads,
            activity: activity.clone(),
        });
        let committer = committer
            .map_err(|e| crate::storage::disk::failed("start the committing thread", &e))?;
        let standing = Pool::new(settings.lock_pool, &*store)?;
        let server = Arc::new_cyclic(|me| NameServer {
            store,
            objects,
            leader_epoch,
            started: clock.now(),
            clock,
            settings,
            cookie_key: recovered.cookie_key,
            first_version,
            first_ino,
            roomy: AtomicBool::new(false),
            committer,
            machines: Mutex::new(Machines::new(seq, leader_epoch)),
            locked_time: Default::default(),
            journal: Mutex::default(),
            notes: Default::default(),
            changes: Default::default(),
            recent: Arc::new(RecentChanges::new(now)),
            watchers: Default::default(),
            traffic: Default::default(),
            delegations: Default::default(),
            activity,
            history,
            counted: counted.into(),
            standing,
            lookups: Default::default(),
            has_lookups,
            has_name_index: AtomicBool::new(false),
            rest: Default::default(),
            me: me.clone(),
        });
        server.load(recovered);
        Ok(server)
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
        let mut machines = self.lock();
        machines.uploads.disown_up_to(self.first_version - 1);
        let sessions = open_sessions(&recovered);
        machines.rows = sessions.iter().map(|s| (s.sid, s.clone())).collect();
        machines.session(now, session::Event::Load { sessions });
        for ino in recovered.orphans {
            machines.hub(now, hub::Event::Orphaned { ino });
        }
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
) -> Result<(History, bool)> {
    let mut batch = Batch::default();
    let is_new = store.inodes()? == 0;
    if store.inode(Ino::ROOT)?.is_none() {
        batch.inodes.insert(Ino::ROOT, Some(super::op::root(root, now)));
    }
    // Any other writer since the last start has raised the epoch without keeping the counts.
    let counted = is_new || store.number(COUNTED_EPOCH)? == Some(u64::from(epoch) - 1);
    batch.numbers.insert(COUNTED_EPOCH.into(), if counted { epoch.into() } else { u64::MAX });
    batch.numbers.insert(RECORDS_LOOKUPS.into(), 1);
    let first = seq.lock().expect("no panic under this lock").next();
    let history = History::begin(store, (now.as_nanos() as u64).max(1), first, &mut batch)?;
    store.commit(epoch, first, &batch, Durability::Strict)?;
    Ok((history, counted))
}
