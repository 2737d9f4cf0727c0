//! Tests of the session against a failing server: lease, invalidations, expiry, restart.

use crate::fake::{Fake, Fate, ROOT, config, hard_mount, run, tree};
use dfs_client::config::{Address, Dialer, Dialing, RetryPolicy, Wire};
use dfs_client::kernel::NoKernel;
use dfs_client::vfs::{Found, RecordLock, Vfs};
use dfs_core::access::Credentials;
use dfs_core::lock::Kind;
use dfs_core::{Code, Ino, negotiate};
use dfs_proto::v1::inval_item::What;
use dfs_proto::v1::{self, DirNames, FromServer, Trim, from_server};

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

const DIR: Ino = Ino(ROOT);
/// A session term to wait out, which is long enough for renewals on a busy machine.
const SHORT_TERM: Duration = Duration::from_secs(5);

fn names(names: &[&str]) -> What {
    let names = names.iter().map(|n| n.as_bytes().to_vec().into()).collect();
    What::DirNames(DirNames { ino: ROOT, names })
}

fn root() -> Credentials {
    Credentials::root()
}

fn ino(found: &Found) -> Option<Ino> {
    match found {
        Found::Entry(entry) => Some(entry.attr.ino),
        Found::Absent { .. } => None,
    }
}

#[test]
fn client_works_over_tcp_and_unix_sockets_and_closes_its_session() {
    run(async {
        let fake = Fake::new();
        let dir = tempfile::tempdir().unwrap();
        for server in [fake.tcp().await, fake.unix(dir.path().join("socket")).await] {
            let config = config(server, dir.path().join("cache"), RetryPolicy::Hard);
            let vfs = Vfs::start(config, Arc::new(NoKernel), Handle::current()).await.unwrap();
            assert_eq!(vfs.root(), DIR);
            assert_eq!(vfs.statfs().await.unwrap().inodes, 7);
            vfs.shutdown().await;
        }
        assert_eq!(fake.with(|s| s.closed), 2);
    });
}

#[test]
fn absent_server_is_a_clear_error_in_seconds() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let nobody = Address::Unix(dir.path().join("nobody"));
        let config = config(nobody, dir.path().join("cache"), RetryPolicy::Hard);
        // Only timers count, not the work in between.
        tokio::time::pause();
        let began = Instant::now();
        let error = Vfs::start(config, Arc::new(NoKernel), Handle::current()).await.err().unwrap();
        assert_eq!(error.code, Code::Unavailable);
        assert!(error.message.starts_with("cannot reach server "), "{error}");
        assert!(!error.message.contains('\n'));
        assert!(began.elapsed() < Duration::from_secs(7));
    });
}

#[test]
fn invalidated_names_are_dropped_everywhere_before_the_ack() {
    run(async {
        let fake = Fake::new();
        fake.with(|s| s.term = Duration::from_secs(600));
        fake.with(|s| s.names.insert(b"a".to_vec(), 5));
        let (vfs, kernel, _dir) = tree(&fake, RetryPolicy::Hard).await;
        let first = vfs.lookup(&root(), DIR, b"a").await.unwrap();
        let Found::Entry(entry) = &first else { panic!("{first:?}") };
        assert!(entry.ttl > Duration::from_secs(10), "{:?}", entry.ttl);
        vfs.lookup(&root(), DIR, b"b").await.unwrap();
        for _ in 0..3 {
            assert_eq!(ino(&vfs.lookup(&root(), DIR, b"a").await.unwrap()), Some(Ino(5)));
            assert_eq!(ino(&vfs.lookup(&root(), DIR, b"b").await.unwrap()), None);
        }
        assert_eq!(vfs.client().rpc.counts()["lookup"], 2);

        let number = fake.push(vec![names(&["a", "c"]), What::Attr(5)]);
        fake.until("the invalidation is acknowledged", |s| {
            s.acks.iter().any(|a| a.number == number)
        })
        .await;
        assert_eq!(*kernel.attrs.lock().unwrap(), [Ino(5)]);
        let told: Vec<_> =
            kernel.entries.lock().unwrap().iter().map(|e| e.name.to_string()).collect();
        assert_eq!(told, ["a"], "the kernel cannot have c");
        fake.with(|s| s.names.insert(b"a".to_vec(), 6));
        assert_eq!(ino(&vfs.lookup(&root(), DIR, b"a").await.unwrap()), Some(Ino(6)));
        assert_eq!(vfs.client().rpc.counts()["lookup"], 3);
    });
}

#[test]
fn broken_stream_is_reattached_without_losing_invalidations() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        fake.push(vec![names(&["a"])]);
        fake.until("the invalidation is acknowledged", |s| s.acks.len() == 1).await;
        fake.break_stream();
        let second = fake.push(vec![names(&["b"])]);
        fake.until("the other one as well", |s| s.acks.iter().any(|a| a.number == second)).await;
        let attaches = fake.with(|s| s.attaches.clone());
        assert!(attaches.len() >= 2);
        assert!(attaches.iter().all(|attach| attach.features == negotiate::FEATURES));
        assert!(vfs.client().session.lease_left().is_some(), "a broken stream alone ends no lease");
    });
}

/// The old connection may be dead without this being detected.
#[test]
fn broken_stream_is_reopened_on_a_new_connection() {
    run(async {
        let (fake, dir) = (Fake::new(), tempfile::tempdir().unwrap());
        let Address::Tcp(address) = fake.tcp().await else { panic!("an address") };
        let dialed = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&dialed);
        let dial = move || -> Dialing {
            count.fetch_add(1, Ordering::Relaxed);
            let address = address.clone();
            Box::pin(async { Ok(Box::new(TcpStream::connect(address).await?) as Box<dyn Wire>) })
        };
        let server = Address::Through(Dialer(Arc::new(dial)));
        let config = config(server, dir.path().join("cache"), RetryPolicy::Hard);
        let vfs = Vfs::start(config, Arc::new(NoKernel), Handle::current()).await.unwrap();
        vfs.statfs().await.unwrap();
        let before = dialed.load(Ordering::Relaxed);
        fake.break_stream();
        fake.until("there is another stream", |s| s.attaches.len() == 2).await;
        assert_eq!(dialed.load(Ordering::Relaxed), before + 1);
    });
}

#[test]
fn expired_lease_closes_the_gate_and_invalidates_the_caches() {
    run(async {
        let fake = Fake::new();
        fake.with(|s| s.term = SHORT_TERM);
        fake.with(|s| s.names.insert(b"a".to_vec(), 5));
        let patience = RetryPolicy::Soft(Duration::from_millis(300));
        let (vfs, kernel, _dir) = tree(&fake, patience).await;
        vfs.lookup(&root(), DIR, b"a").await.unwrap();
        let asked = vfs.client().rpc.counts()["lookup"];
        // The short lease may have expired once already, while the client opened its cache.
        let bumps = *kernel.epochs.borrow();
        fake.with(|s| s.renew = false);
        kernel.until_bumped(bumps + 1).await;
        assert_eq!(vfs.client().session.lease_left(), None);
        assert_eq!(vfs.client().ttl(), Duration::ZERO);
        let error = vfs.lookup(&root(), DIR, b"b").await.unwrap_err();
        assert_eq!(error.code, Code::Io, "a soft mount gives up");
        let Found::Entry(known) = vfs.lookup(&root(), DIR, b"a").await.unwrap() else { panic!() };
        assert_eq!((known.attr.ino, known.ttl), (Ino(5), Duration::ZERO), "the kernel keeps it");
        fake.with(|s| s.renew = true);
        let again = async {
            while vfs.client().session.gate().await.is_err() {}
            vfs.lookup(&root(), DIR, b"a").await
        };
        again.await.unwrap();
        assert_eq!(vfs.client().rpc.counts()["lookup"], asked + 1, "the cache was emptied");
    });
}

#[test]
fn hard_mount_waits_until_the_server_is_back() {
    run(async {
        let fake = Fake::new();
        fake.with(|s| s.term = SHORT_TERM);
        let (vfs, kernel, _dir) = tree(&fake, RetryPolicy::Hard).await;
        fake.with(|s| s.renew = false);
        kernel.until_bumped(1).await;
        let lookup = async { vfs.lookup(&root(), DIR, b"a").await };
        let back = async {
            fake.until("the client tries to come back", |s| s.attaches.len() > 2).await;
            fake.with(|s| s.renew = true);
        };
        let (found, ()) = tokio::join!(lookup, back);
        found.unwrap();
    });
}

fn lock(owner: u64, start: u64, end: u64) -> RecordLock {
    RecordLock { owner, kind: Kind::Flock, pid: 77, exclusive: true, start, end }
}

#[test]
fn expired_session_is_replaced_and_reads_go_on() {
    run(async {
        let (fake, (vfs, kernel, _dir)) = hard_mount().await;
        let lock = lock(1, 0, u64::MAX);
        vfs.setlk(&root(), Ino(5), &lock, false, false).await.unwrap();
        fake.with(|s| s.forgotten = true);
        fake.fate("lookup", Fate::Refuse(Code::SessionExpired));
        vfs.lookup(&root(), DIR, b"a").await.unwrap();
        assert_eq!(vfs.client().session.identity().sid, 2);
        assert!(*kernel.epochs.borrow() > 0);
        assert!(!vfs.client().locks.any(Ino(5), &lock), "locks went with the old session");
        let callers =
            fake.with(|s| s.calls.iter().map(|(_, c)| (c.sid, c.epoch)).collect::<Vec<_>>());
        assert_eq!(callers.last(), Some(&(2, 20)));
    });
}

#[test]
fn locks_are_reclaimed_after_a_server_restart() {
    run(async {
        let (fake, (vfs, kernel, _dir)) = hard_mount().await;
        let lock = lock(9, 10, 19);
        vfs.setlk(&root(), Ino(5), &lock, false, false).await.unwrap();
        fake.with(|s| (s.leader_epoch, s.reclaim, s.stream) = (2, true, None));
        fake.until("everything is reclaimed", |s| s.reclaims_done == 1).await;
        let restated = fake.with(|s| s.reclaims[0].clone());
        assert_eq!(restated.caller.unwrap().sid, 1);
        let lock = &restated.locks[0];
        assert_eq!(lock.kind(), v1::LockKind::Flock);
        assert_eq!((lock.ino, lock.owner, lock.pid, lock.start, lock.end), (5, 9, 77, 10, 19));
        assert!(*kernel.epochs.borrow() > 0, "the old server's promises are void");
        vfs.lookup(&root(), DIR, b"a").await.unwrap();
    });
}

/// The server has restarted and has already ended this client's reclaim.
#[test]
fn lost_reply_to_reclaim_done_keeps_the_reclaimed_lock() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        let lock = lock(9, 10, 19);
        vfs.setlk(&root(), Ino(5), &lock, false, false).await.unwrap();
        fake.fate("reclaim_done", Fate::LoseAnswer);
        fake.with(|s| (s.leader_epoch, s.reclaim, s.stream) = (2, true, None));
        fake.until("it is attached once more", |s| s.attaches.len() == 3).await;
        let push = fake.push(vec![names(&["a"])]);
        fake.until("the invalidation is acknowledged", |s| {
            s.acks.iter().any(|ack| ack.number == push)
        })
        .await;
        let reclaims = fake.with(|s| s.reclaims.clone());
        assert_eq!(reclaims.iter().map(|r| r.leader_epoch).collect::<Vec<_>>(), [2]);
        assert!(vfs.client().locks.any(Ino(5), &lock));
    });
}

#[test]
fn regression_refused_claim_is_lost_before_the_reclaim_ends() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        let lock = lock(9, 10, 19);
        vfs.setlk(&root(), Ino(5), &lock, false, false).await.unwrap();
        fake.fate("reclaim_done", Fate::LoseAnswer);
        fake.with(|s| {
            s.refused_claims =
                vec![v1::Lost { ino: 5, what: Some(v1::lost::What::Locks(true)), lapse: 0 }];
            (s.leader_epoch, s.reclaim) = (2, true);
            s.stream = None;
        });
        fake.until("the reclaim ends", |s| s.reclaims_done == 1).await;
        assert!(!vfs.client().locks.any(Ino(5), &lock));
    });
}

#[test]
fn regression_missed_grace_period_loses_held_locks() {
    run(async {
        let (fake, (vfs, kernel, _dir)) = hard_mount().await;
        let lock = lock(9, 10, 19);
        vfs.setlk(&root(), Ino(5), &lock, false, false).await.unwrap();
        assert!(vfs.client().locks.any(Ino(5), &lock));
        fake.with(|s| (s.leader_epoch, s.stream) = (2, None));
        fake.until("it is lost", |_| !vfs.client().locks.any(Ino(5), &lock)).await;
        assert!(*kernel.epochs.borrow() > 0 && fake.with(|s| s.reclaims.is_empty()));
    });
}

#[test]
fn wal_index_lock_is_limited_to_one_client_also_when_reclaimed() {
    run(async {
        let fake = Fake::new();
        fake.with(|s| s.names.extend([(b"db-shm".to_vec(), 5), (b"db".to_vec(), 6)]));
        let (vfs, _kernel, _dir) = tree(&fake, RetryPolicy::Hard).await;
        for name in [&b"db-shm"[..], b"db"] {
            vfs.lookup(&root(), DIR, name).await.unwrap();
        }
        let kind = dfs_core::lock::Kind::Process;
        let lock =
            |byte| RecordLock { owner: 9, kind, pid: 7, exclusive: false, start: byte, end: byte };
        // An inode without a known name may be a WAL index.
        let cases = [(5, 128, true), (5, 127, false), (6, 128, false), (7, 128, true)];
        for (ino, byte, one_client) in cases {
            vfs.setlk(&root(), Ino(ino), &lock(byte), false, false).await.unwrap();
            let asked = fake.with(|s| s.lock_calls.last().unwrap().one_client);
            assert_eq!(asked, one_client, "byte {byte} of inode {ino}");
        }
        fake.with(|s| (s.leader_epoch, s.reclaim, s.stream) = (2, true, None));
        fake.until("everything is reclaimed", |s| s.reclaims_done == 1).await;
        let restated = fake.with(|s| s.reclaims[0].locks.clone());
        let mut found: Vec<_> = restated.iter().map(|l| (l.ino, l.start, l.one_client)).collect();
        found.sort_unstable();
        let mut want = cases.to_vec();
        want.sort_unstable();
        assert_eq!(found, want);
    });
}

#[test]
fn trimmed_promises_are_forgotten_then_acknowledged() {
    run(async {
        let fake = Fake::new();
        fake.with(|s| s.names.insert(b"a".to_vec(), 5));
        let (vfs, kernel, _dir) = tree(&fake, RetryPolicy::Hard).await;
        vfs.lookup(&root(), DIR, b"a").await.unwrap();
        fake.with(|s| {
            let kind = Some(from_server::Kind::Trim(Trim { count: 2 }));
            s.say_message(FromServer { kind, push: 1 });
        });
        fake.until("the trim is acknowledged", |s| s.acks.len() == 1).await;
        let forgotten = fake.with(|s| s.forgets.clone());
        assert_eq!(forgotten.iter().flat_map(|f| &f.attrs).collect::<Vec<_>>(), [&5]);
        assert_eq!(forgotten.iter().flat_map(|f| &f.dirs).collect::<Vec<_>>(), [&ROOT]);
        assert_eq!(*kernel.attrs.lock().unwrap(), [Ino(5)]);
        assert_eq!(kernel.entries.lock().unwrap().len(), 1);
    });
}

#[test]
fn client_stops_promptly_though_the_server_is_silent() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        fake.with(|s| (s.renew, s.mute) = (false, true));
        fake.break_stream();
        fake.until("the client comes back", |s| s.attaches.len() > 1).await;
        // The paused clock stands still while a blocking task runs, so no timeout helps the shutdown.
        tokio::time::pause();
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        let deadline = spawn_blocking(move || ended.recv_timeout(Duration::from_secs(60)));
        vfs.shutdown().await;
        assert!(!deadline.is_finished(), "the shutdown waited for a timeout");
        assert_eq!(fake.with(|s| s.closed), 1);
    });
}
