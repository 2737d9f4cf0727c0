//! The deprecated items whose mechanisms the programs no longer use still work.

use dfs_core::collect::{Candidates, Decision, Listed, Marks, View, sweep};
use dfs_core::extent::{Extent, ObjectName, Source, needs_compaction, part_to_compact, replace};
use dfs_core::limits::{COLLECT_GAP, COMPACT_EXTENTS, COMPACT_INLINE};
use dfs_core::range::Range;
use dfs_core::stores::Unused;
use dfs_core::{BootTime, Ino, Seq, SessionId};
use dfs_proto::v1::StoreInfo;
use dfs_server::care::backup::{self, Backup};
use dfs_server::clock::SystemClock;
use dfs_server::cluster::{Cluster, Plan, Replicas, Stores};
use dfs_server::collect::mark;
use dfs_server::coordination::Oracle;
use dfs_server::filestore::{Elsewhere, ObjectStore, Options};
use dfs_server::maintenance::storage::Storage;
use dfs_server::metastore::{Batch, Durability, MetaStore, SqliteStore};
use dfs_server::nameserver::collect::Needed;
use dfs_server::nameserver::{NameServer, Settings, op};
use dfs_server::storeserver::Peers;
use dfs_tests::world;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

fn name(ino: u64, born: u64) -> ObjectName {
    ObjectName { ino: Ino(ino), born, n: 0 }
}

fn inline(start: u64, bytes: &[u8]) -> Extent {
    let source = Source::Inline(bytes.to_vec().into());
    Extent { range: Range::of_len(start, bytes.len() as u64), source }
}

fn in_object(start: u64, end: u64, object: ObjectName, offset: u64) -> Extent {
    Extent { range: Range::new(start, end), source: Source::Object(object, offset) }
}

#[test]
fn sweep_removes_only_unprotected_objects_after_the_gap() {
    let [marked, pinned, free, young, uploading] = [1, 2, 3, 4, 5].map(|born| name(1, born));
    let marks: Marks = [marked, marked].into_iter().collect();
    assert_eq!(marks.count(), 1);
    let run = |now, freed: bool, before: &Candidates| -> Decision {
        let (pinned_only, freed) = (&|name| name == pinned, &|_| freed);
        let view =
            View { now: BootTime(now), marks: &marks, lowest_live: 5, pinned: pinned_only, freed };
        let old = [marked, pinned, free, uploading].map(|name| Listed { name, age: COLLECT_GAP });
        sweep(&view, old.into_iter().chain([Listed { name: young, age: Duration::ZERO }]), before)
    };
    let first = run(Duration::ZERO, false, &Candidates::new());
    assert_eq!(
        first,
        Decision { remove: vec![], candidates: [(free, BootTime::default())].into() }
    );
    assert_eq!(run(COLLECT_GAP / 2, false, &first.candidates), first);
    let last = run(COLLECT_GAP, false, &first.candidates);
    assert_eq!(last, Decision { remove: vec![free], candidates: Candidates::new() });
    assert_eq!(run(Duration::ZERO, true, &Candidates::new()).remove, [free, young]);
}

#[test]
fn unused_object_is_due_with_its_inode_or_after_an_unbroken_gap() {
    let mut unused = Unused::default();
    let mut scan = |freed: &[u64], seen: &[u64], now| {
        unused.begin(freed.iter().copied().map(Ino).collect());
        let due = seen.iter().copied().filter(|ino| unused.saw(name(*ino, 1), BootTime(now)));
        let due: Vec<u64> = due.collect();
        unused.end();
        due
    };
    assert_eq!(scan(&[1], &[1, 2, 3], Duration::ZERO), [1]);
    assert!(scan(&[], &[2], COLLECT_GAP / 2).is_empty());
    assert_eq!(scan(&[], &[1, 2, 3], COLLECT_GAP), [2]);
}

#[test]
fn compaction_selects_a_fragmented_stripe_or_its_inline_span() {
    let stored = |n: u64| in_object(n * 2, n * 2 + 1, name(1, 1), n);
    let mut many: Vec<_> = (0..=COMPACT_EXTENTS as u64).map(stored).collect();
    many[2] = inline(4, b"x");
    many[4] = inline(8, b"y");
    assert!(needs_compaction(&many) && !needs_compaction(&many[1..]));
    assert_eq!(part_to_compact(&many), many);
    assert_eq!(part_to_compact(&many[1..]), &many[2..=4]);
    let of_len = |len: u64| [inline(0, &vec![0; len as usize])];
    assert!(!needs_compaction(&of_len(COMPACT_INLINE)));
    assert!(needs_compaction(&of_len(COMPACT_INLINE + 1)));
}

#[test]
fn replace_fills_holes_and_keeps_later_writes() {
    let (read, object) = ([inline(10, b"abcd"), inline(20, b"efgh")], name(1, 7));
    assert_eq!(replace(&read, &read, object), [in_object(10, 24, object, 0)]);
    assert_eq!(replace(&read, &[], object), read);
    let now = [inline(0, b"1"), inline(10, b"aXcd"), inline(16, b"2"), inline(20, b"ef")];
    let expected = [
        inline(0, b"1"),
        in_object(10, 11, object, 0),
        inline(11, b"X"),
        in_object(12, 16, object, 2),
        inline(16, b"2"),
        in_object(17, 22, object, 7),
    ];
    assert_eq!(replace(&now, &read, object), expected);
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Starts a name server whose store has the object 9.1.0, to which a stripe refers.
fn name_server(dir: &Path) -> Arc<NameServer> {
    let durability = Durability::Strict;
    let (objects, _) = ObjectStore::open(dir, Options { durability, reserve: 0 }).unwrap();
    let mut writer = objects.create(name(9, 1), 3).unwrap();
    writer.write(b"abc", CRC32C_OF_ABC).unwrap();
    writer.finish().unwrap();
    let (store, mut batch) = (SqliteStore::open(&dir.join("meta.db")).unwrap(), Batch::default());
    batch.inodes.insert(Ino::ROOT, Some(op::root(Default::default(), Default::default())));
    batch.stripes.insert((Ino(9), 0), Some(vec![in_object(0, 3, name(9, 1), 0)]));
    store.commit(store.raise_epoch().unwrap(), Seq(1), &batch, durability).unwrap();
    let settings = Settings {
        durability,
        root_squash: false,
        reserve_bytes: 0,
        threads: Default::default(),
        root: Default::default(),
        lock_pool: 1,
        followed: false,
    };
    NameServer::start(Arc::new(store), Arc::new(objects), Arc::new(SystemClock), settings).unwrap()
}

const CRC32C_OF_ABC: u32 = 0x364b_3fb7;

#[test]
fn needed_covers_files_readers_and_uploads() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        let server = name_server(dir.path());
        let marks = mark(&*server.store).unwrap();
        assert!(marks.count() == 1 && marks.contains(name(9, 1)));
        let uploading = server.reserve_version(SessionId(1), None).await.unwrap();
        let reader = server.hold_objects(vec![name(9, 2)]);
        let needed: Needed = server.needed().await.unwrap();
        server.upload_done(uploading);
        let borns = [1, 2, 3, uploading, uploading + 1];
        assert_eq!(borns.map(|born| needed.has(name(9, born))), [true, true, false, true, true]);
        assert!(needed.is_in_file(name(9, 1)) && !needed.is_in_file(name(9, 2)));
        assert_eq!(needed.in_files(), 1);
        drop(reader);
        assert!(!needed.has(name(9, 2)));
    });
}

#[test]
fn backup_lists_its_files_under_the_old_type() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        let server = name_server(dir.path());
        let objects = server.objects.local().clone();
        let bytes = objects.file_len(name(9, 1)).unwrap().unwrap();
        let begun = Backup::begin(&server, Storage::Local(objects), false).await.unwrap();
        let path = format!("objects/{}", ObjectStore::place(name(9, 1)));
        let first = begun.files().unwrap().next();
        assert_eq!(first, Some(backup::Listed { path, bytes, fixed: true }));
    });
}

#[test]
fn stores_write_and_read_an_object_at_a_real_file_store() {
    world::run(Duration::from_secs(60), |w| {
        // The leader serves no RPCs, so the test registers the store.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let store = w.server_builder().arg("--role=store").arg(format!("--name-server={address}"));
        let store = store.start();
        let info = StoreInfo {
            address: store.address().to_string(),
            weight: 1,
            free_bytes: 1 << 30,
            ..StoreInfo::default()
        };
        let dir = tempfile::tempdir_in(w.dir()).unwrap();
        runtime().block_on(async {
            let server = name_server(dir.path());
            let objects = server.objects.local().clone();
            let plan = Plan { is_shared: true, ..Plan::default() };
            let oracle = Oracle::Alone(dir.path().into());
            let replicas =
                Replicas::open(plan, false, oracle, Arc::new(SystemClock)).await.unwrap();
            let cluster = Cluster::lead(server, replicas, address, Peers::new(None)).await.unwrap();
            cluster.register(info, None, 0).await.unwrap().finish(0).await.unwrap();
            let stores: Box<dyn Elsewhere> = Box::new(Stores::new(cluster));
            let calls = tokio::task::spawn_blocking(move || {
                assert_eq!((stores.stripes(), stores.space().free), (plan.stripes, 1 << 30));
                assert_eq!(stores.fetch(name(9, 1)), Ok(None));
                stores.spread(name(9, 1), &objects).unwrap();
                assert_eq!(stores.fetch(name(9, 1)), Ok(Some("abc".into())));
            });
            calls.await.unwrap();
        });
    });
}
