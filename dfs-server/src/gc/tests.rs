//! The collector on a real name server, with metadata in memory and objects on disk.

use super::*;
use crate::clock::SystemClock;
use crate::nameserver::Settings;
use crate::storage::metadata::{Batch, Durability, MemoryStore, MetaStore};
use crate::storage::objects::{ObjectStore, Options};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, Seq, SessionId};
use tempfile::TempDir;

const COLLECT: Request = Request { dry_run: false, purge_quarantine: false };
const PURGE: Request = Request { dry_run: false, purge_quarantine: true };

struct Fixture {
    _dir: TempDir,
    objects: ObjectStore,
    server: Arc<NameServer>,
    collector: Arc<Collector>,
}

fn name(born: u64) -> ObjectName {
    ObjectName { ino: Ino(9), born, n: 0 }
}

/// Metadata as an earlier release left it: a root, and stripes without reference counts.
fn uncounted(referenced: &[u64]) -> Arc<MemoryStore> {
    let (store, mut batch) = (MemoryStore::new(), Batch::default());
    let root = crate::nameserver::op::root(Default::default(), Default::default());
    batch.inodes.insert(Ino::ROOT, Some(root));
    for born in referenced {
        let extent = Extent { range: Range::new(0, 3), source: Source::Object(name(*born), 0) };
        batch.stripes.insert((Ino(9), *born), Some(vec![extent]));
    }
    store.commit(store.raise_epoch().unwrap(), Seq(1), &batch, Durability::Strict).unwrap();
    Arc::new(store)
}

impl Fixture {
    fn start(store: Arc<MemoryStore>, is_external: bool) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { durability: Durability::Relaxed, reserve: 0 };
        let (objects, _) = ObjectStore::open(dir.path(), options).unwrap();
        let settings = Settings {
            durability: Durability::Strict,
            root_squash: false,
            reserve_bytes: 0,
            threads: Default::default(),
            root: Default::default(),
            lock_pool: 1,
            followed: is_external,
        };
        let server =
            NameServer::start(store, Arc::new(objects.clone()), Arc::new(SystemClock), settings);
        let server = server.unwrap();
        Fixture { _dir: dir, objects, collector: Collector::local(server.clone()), server }
    }

    fn store(&self, name: ObjectName) {
        let mut writer = self.objects.create(name, 3).unwrap();
        writer.write(b"abc", crc32c::crc32c(b"abc")).unwrap();
        writer.finish().unwrap();
    }

    fn has(&self, name: ObjectName) -> bool {
        self.objects.file_len(name).unwrap().is_some()
    }

    /// Stores an object under an upload, and ends the upload without a commit.
    async fn abandon_upload(&self) -> ObjectName {
        let born = self.server.uploads.reserve_version(SessionId(1), None).await.unwrap();
        self.store(name(born));
        self.server.uploads.upload_done(SessionId(1), born);
        name(born)
    }

    /// Writes a count behind the committer's back.
    fn set_count(&self, name: ObjectName, refs: i64) {
        let mut batch = Batch::default();
        batch.counts.insert(name, Some(RefCount { refs, released_s: 0 }));
        let epoch = self.server.leader_epoch;
        self.server.store.commit(epoch, Seq(2), &batch, Durability::Strict).unwrap();
    }

    async fn collect(&self, request: Request) -> Report {
        self.collector.collect_now(request).await.unwrap()
    }
}

#[tokio::test]
async fn collector_removes_only_objects_without_references_or_holds() {
    let fixture = Fixture::start(uncounted(&[1]), false);
    let live = name(fixture.server.uploads.reserve_version(SessionId(1), None).await.unwrap());
    let (referenced, unexplained) = (name(1), name(2));
    [referenced, unexplained, live].into_iter().for_each(|name| fixture.store(name));
    let (abandoned, read) = (fixture.abandon_upload().await, fixture.abandon_upload().await);
    let reader = fixture.server.files.hold_objects(vec![read]);
    let dry = fixture.collect(Request { dry_run: true, ..COLLECT }).await;
    assert!(dry.removed.objects == 1 && fixture.has(abandoned));
    assert_eq!(fixture.collect(PURGE).await.removed.objects, 1);
    let kept = [referenced, unexplained, live, read, abandoned].map(|name| fixture.has(name));
    assert_eq!(kept, [true, true, true, true, false]);
    drop(reader);
    assert_eq!(fixture.collect(COLLECT).await.removed.objects, 1);
    assert!(!fixture.has(read));
    assert_eq!(fixture.server.store.garbage(None, 9), Ok(vec![]));
}

#[tokio::test]
async fn wrong_count_stops_collection_until_it_is_repaired() {
    let fixture = Fixture::start(uncounted(&[1]), false);
    fixture.store(name(1));
    assert_eq!(fixture.collector.recount(false).await, Ok(0), "the first count is no repair");
    let garbage = fixture.abandon_upload().await;
    fixture.set_count(name(1), 0);
    assert_eq!(fixture.collect(COLLECT).await.removed.objects, 0);
    assert_eq!(fixture.collector.counts(), Counts::Wrong(1));
    assert!(fixture.collector.obstacle().is_some());
    assert_eq!(fixture.collector.recount(true).await, Ok(1));
    fixture.collect(COLLECT).await;
    assert!(fixture.has(name(1)) && !fixture.has(garbage));
    assert_eq!(fixture.collector.obstacle(), None);
}

#[tokio::test]
async fn counts_are_recomputed_only_after_another_writer_has_led() {
    let store = uncounted(&[1]);
    let first = Fixture::start(store.clone(), false);
    assert!(!first.server.references.is_counted());
    first.collector.recount(false).await.unwrap();
    assert!(Fixture::start(store.clone(), false).server.references.is_counted());
    store.raise_epoch().unwrap();
    assert!(!Fixture::start(store, false).server.references.is_counted());
}

#[tokio::test]
async fn suspension_keeps_garbage_and_quarantine_until_the_history_is_accepted() {
    let fixture = Fixture::start(uncounted(&[]), false);
    fixture.store(name(2));
    fixture.objects.quarantine(name(2), 0).unwrap();
    let garbage = fixture.abandon_upload().await;
    fixture.server.history.suspend_deletion("a test").await.unwrap();
    let report = fixture.collect(PURGE).await;
    assert_eq!(
        (report.removed.objects, report.purged.objects, report.quarantined.objects),
        (0, 0, 1)
    );
    fixture.server.history.accept_history().await.unwrap();
    let report = fixture.collect(COLLECT).await;
    assert_eq!((report.removed.objects, report.purged.objects), (1, 1));
    assert!(!fixture.has(garbage));
}

#[tokio::test]
async fn quarantine_expires_by_age_and_returns_what_files_need() {
    let fixture = Fixture::start(uncounted(&[1]), false);
    let now_s = fixture.server.clock.wall().seconds;
    let expired = now_s - QUARANTINE_RETENTION.as_secs() as i64;
    for (born, since_s) in [(1, expired), (2, expired), (3, expired + 3600)] {
        fixture.store(name(born));
        fixture.objects.quarantine(name(born), since_s).unwrap();
    }
    fixture.collector.prepare().await.unwrap();
    assert_eq!(fixture.objects.read(name(1), 0, 3).unwrap(), "abc");
    let report = fixture.collect(COLLECT).await;
    assert_eq!((report.purged.objects, report.quarantined.objects), (1, 1));
    assert_eq!(fixture.objects.quarantined().unwrap()[0].name, name(3));
    assert_eq!(fixture.collect(PURGE).await.purged.objects, 1);
    assert!(fixture.has(name(1)));
}

#[tokio::test]
async fn garbage_of_an_external_database_waits_unless_a_write_needs_the_space() {
    let fixture = Fixture::start(uncounted(&[]), true);
    let garbage = fixture.abandon_upload().await;
    fixture.collector.recount(false).await.unwrap();
    fixture.collector.queue_abandoned(&[garbage]).await.unwrap();
    let pass = fixture.collector.collect_garbage(false, false).await.unwrap();
    assert!(pass.next_due > Some(Duration::from_secs(3000)) && fixture.has(garbage));
    fixture.collector.collect_garbage(true, false).await.unwrap();
    assert!(!fixture.has(garbage));
}

#[tokio::test]
async fn fenced_leader_deletes_nothing() {
    let store = uncounted(&[]);
    let fixture = Fixture::start(store.clone(), false);
    let garbage = fixture.abandon_upload().await;
    fixture.collect(Request { dry_run: true, ..COLLECT }).await;
    store.raise_epoch().unwrap();
    let refused = fixture.collector.collect_garbage(true, false).await.unwrap_err();
    assert!(refused.code == dfs_core::Code::StaleLeader && fixture.has(garbage));
}

#[tokio::test]
async fn versions_start_above_those_of_a_lost_history() {
    let fixture = Fixture::start(uncounted(&[]), false);
    let lost = name(i64::MAX as u64 - (1 << 40));
    fixture.store(lost);
    fixture.server.history.suspend_deletion("a test").await.unwrap();
    fixture.collector.prepare().await.unwrap();
    assert!(fixture.abandon_upload().await.born > lost.born);
    fixture.server.history.accept_history().await.unwrap();
    assert_eq!(fixture.collect(COLLECT).await.removed.objects, 1);
    assert!(fixture.has(lost), "it is not an upload of this server");
}
