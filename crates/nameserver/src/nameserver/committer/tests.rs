//! Tests of what is durable when a job completes, using a store that records its calls.

mod large;

use super::*;
use crate::clock::SystemClock;
use crate::nameserver::op;
use crate::storage::metadata::{Dentry, Inode, MemoryStore, Read, Recovered, SessionRow, Stripe};
use dfs_core::attr::Kind;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Ino, Seq};
use std::sync::mpsc::sync_channel;
use std::thread::ThreadId;

/// A recorded call to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskCall {
    Commit(Durability),
    Flush,
}

#[derive(Default)]
struct Disk {
    store: MemoryStore,
    calls: Mutex<Vec<DiskCall>>,
    /// If set, every call fails with this code.
    broken: Mutex<Option<Code>>,
    /// How long a commit takes.
    pause: Mutex<Duration>,
    /// The thread of each directory read.
    readers: Mutex<Vec<ThreadId>>,
}

impl Disk {
    fn note(&self, calls: DiskCall) -> Result<()> {
        match *self.broken.lock().unwrap() {
            Some(code) => Err(FsError::from(code)),
            None => {
                self.calls.lock().unwrap().push(calls);
                Ok(())
            }
        }
    }

    fn last(&self) -> Option<DiskCall> {
        self.calls.lock().unwrap().last().copied()
    }

    fn break_with(&self, code: Option<Code>) {
        *self.broken.lock().unwrap() = code;
    }
}

impl Read for Disk {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.store.inode(ino)
    }
    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        self.readers.lock().unwrap().push(std::thread::current().id());
        self.store.dentries(dir, first, last, limit)
    }
    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.store.names_of(ino)
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.store.xattrs(ino)
    }
    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        self.store.stripes(ino, first, last)
    }
    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.store.answer(sid, op)
    }
    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.store.number(name)
    }
}

impl MetaStore for Disk {
    fn epoch(&self) -> Result<u16> {
        self.store.epoch()
    }
    fn raise_epoch(&self) -> Result<u16> {
        self.store.raise_epoch()
    }
    fn recover(&self) -> Result<Recovered> {
        self.store.recover()
    }
    fn inodes(&self) -> Result<u64> {
        self.store.inodes()
    }
    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        self.note(DiskCall::Commit(durability))?;
        // Simulated disk latency.
        std::thread::sleep(*self.pause.lock().unwrap());
        self.store.commit(epoch, seq, batch, durability)
    }
    fn flush(&self) -> Result<()> {
        self.note(DiskCall::Flush)
    }
    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.store.each_object(each)
    }
    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<dfs_core::refcount::RefCount>>> {
        self.store.counts(names)
    }
    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, dfs_core::refcount::RefCount)>> {
        self.store.garbage(after, limit)
    }
    fn each_reference(
        &self,
        each: &mut dyn FnMut(crate::storage::metadata::Reference),
    ) -> Result<()> {
        self.store.each_reference(each)
    }
    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        self.store.each_name(each)
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<crate::storage::metadata::Row>)) -> Result<()> {
        self.store.each_row(each)
    }
}

struct Fixture {
    disk: Arc<Disk>,
    committer: Committer,
}

fn start(durability: Durability) -> Fixture {
    let disk = Arc::new(Disk::default());
    let epoch = disk.raise_epoch().unwrap();
    let setup = Setup {
        store: disk.clone(),
        numbers: Numbers::load(&*disk, Default::default()).unwrap(),
        seq: Arc::new(Mutex::new(Sequencer::new(epoch))),
        clock: Arc::new(SystemClock),
        activity: Arc::default(),
        catalog: Arc::default(),
        epoch,
        cookie_key: [7; 16],
        durability,
        threads: Threads::Many,
    };
    Fixture { disk, committer: Committer::start(setup).unwrap() }
}

impl Fixture {
    /// Runs the work, and returns the last call to the store at the time it completed.
    fn run(&self, work: Work) -> Result<Option<DiskCall>> {
        let (answer, answered) = sync_channel(1);
        let disk = Arc::clone(&self.disk);
        self.committer.submit(work, move |done| {
            answer.send(done.map(|_| disk.last())).unwrap();
        });
        answered.recv_timeout(Duration::from_secs(60)).expect("the work is answered")
    }
}

/// Queues work and waits for it. Returns the thread that committed it.
fn waited(committer: &Committer, work: Work) -> ThreadId {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (answer, answered) = sync_channel(1);
    runtime.block_on(async {
        let turn = committer.enqueue(work, move |done| {
            done.unwrap();
            answer.send(std::thread::current().id()).unwrap();
        });
        turn.take().await;
    });
    answered.recv_timeout(Duration::from_secs(60)).expect("the work is answered")
}

/// Something that changes rows and no numbers.
fn rows(sid: u64) -> Work {
    let mut batch = Batch::default();
    let row = SessionRow {
        sid: SessionId(sid),
        epoch: 1,
        uuid: [1; 16],
        verifier: [2; 16],
        description: String::new(),
        floor: 0,
        absent: false,
    };
    batch.sessions.insert(row.sid, Some(row));
    Work::Rows(batch)
}

#[test]
fn relaxed_change_is_durable_when_flush_completes() {
    let fixture = start(Durability::Relaxed);
    for round in 0..20 {
        let before = fixture.run(rows(round)).unwrap();
        assert_eq!(before, Some(DiskCall::Commit(Durability::Relaxed)));
        assert_eq!(fixture.run(Work::Flush).unwrap(), Some(DiskCall::Flush));
    }
    // Nothing new: no flush is due.
    let calls = fixture.disk.calls.lock().unwrap().len();
    fixture.run(Work::Flush).unwrap();
    assert_eq!(fixture.disk.calls.lock().unwrap().len(), calls);
}

#[test]
fn failed_relaxed_flush_is_reported_and_retried() {
    let fixture = start(Durability::Relaxed);
    fixture.run(rows(1)).unwrap();
    fixture.run(Work::Flush).unwrap();
    fixture.disk.break_with(Some(Code::Io));
    assert_eq!(fixture.run(rows(2)).unwrap_err().code, Code::Io);
    fixture.disk.break_with(None);
    fixture.run(rows(3)).unwrap();
    fixture.disk.break_with(Some(Code::Io));
    // The 10 ms background flush may have run before the disk failed.
    let flushed = fixture.disk.last() == Some(DiskCall::Flush);
    assert!(flushed || fixture.run(Work::Flush).is_err());
    fixture.disk.break_with(None);
    fixture.run(Work::Flush).unwrap();
    assert_eq!(fixture.disk.last(), Some(DiskCall::Flush));
}

#[test]
fn relaxed_numbers_are_durable_before_they_are_allocated() {
    let fixture = start(Durability::Relaxed);
    let strict = Some(DiskCall::Commit(Durability::Strict));
    assert_eq!(fixture.run(Work::Version).unwrap(), strict);
    let calls = fixture.disk.calls.lock().unwrap().len();
    fixture.run(Work::Version).unwrap();
    assert_eq!(fixture.disk.calls.lock().unwrap().len(), calls, "one record is for many numbers");
}

#[test]
fn strict_change_is_durable_when_it_completes() {
    let fixture = start(Durability::Strict);
    let strict = Some(DiskCall::Commit(Durability::Strict));
    assert_eq!(fixture.run(rows(1)).unwrap(), strict);
    assert_eq!(fixture.run(Work::Flush).unwrap(), strict, "it needs no flush");
}

#[test]
fn full_disk_fails_only_the_affected_jobs() {
    let fixture = start(Durability::Strict);
    fixture.run(Work::Version).unwrap();
    fixture.disk.break_with(Some(Code::NoSpace));
    assert_eq!(fixture.run(rows(1)).unwrap_err().code, Code::NoSpace);
    fixture.disk.break_with(None);
    fixture.run(rows(2)).unwrap();
    let sessions = fixture.disk.recover().unwrap().sessions;
    assert_eq!(sessions.len(), 1, "the refused job has left nothing");
}

#[test]
fn single_job_is_committed_by_its_submitter() {
    let fixture = start(Durability::Strict);
    assert_eq!(waited(&fixture.committer, rows(9)), std::thread::current().id());
}

#[test]
fn concurrent_jobs_are_committed_in_order() {
    let fixture = start(Durability::Strict);
    let (answer, answered) = sync_channel(5);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let turns: Vec<_> = (0..5)
            .map(|n| {
                let answer = answer.clone();
                fixture.committer.enqueue(rows(n), move |done| {
                    answer.send((n, done.is_ok(), std::thread::current().id())).unwrap();
                })
            })
            .collect();
        for turn in turns {
            turn.take().await;
        }
    });
    for n in 0..5 {
        let (which, ok, by) = answered.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!((which, ok), (n, true));
        assert_ne!(by, std::thread::current().id(), "requests must not be blocked");
    }
}

#[test]
fn job_whose_submitter_has_left_is_committed() {
    let fixture = start(Durability::Strict);
    let (answer, answered) = sync_channel(1);
    drop(fixture.committer.enqueue(rows(1), move |done| answer.send(done.is_ok()).unwrap()));
    assert_eq!(answered.recv_timeout(Duration::from_secs(60)), Ok(true));
}

#[test]
fn slow_disk_blocks_the_submitter_only_once() {
    let fixture = start(Durability::Strict);
    let me = std::thread::current().id();
    *fixture.disk.pause.lock().unwrap() = SLOW + Duration::from_millis(1);
    assert_eq!(waited(&fixture.committer, rows(1)), me);
    assert_ne!(waited(&fixture.committer, rows(2)), me);
}

#[test]
fn inline_relaxed_commit_is_flushed_soon() {
    let fixture = start(Durability::Relaxed);
    // Right after a flush, the thread's timer may or may not be set.
    for round in 0..100 {
        for _ in 0..=round % 3 {
            waited(&fixture.committer, rows(round));
        }
        let end = Instant::now() + Duration::from_secs(60);
        while fixture.disk.last() != Some(DiskCall::Flush) {
            assert!(Instant::now() < end, "no flush in round {round}");
            // Polling interval.
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}

#[test]
fn relaxed_commit_waits_for_the_disk_only_on_sync() {
    for durability in [Durability::Strict, Durability::Relaxed] {
        let fixture = start(durability);
        let (ino, mut file) = (Ino(7), Batch::default());
        let attr = dfs_core::new_inode::blank(ino, Kind::File, SystemClock.wall());
        file.inodes.insert(ino, Some(Inode { attr, unit: STRIPE_UNIT }));
        fixture.run(Work::Rows(file)).unwrap();
        // A block of version numbers is recorded with the first one.
        fixture.run(Work::Version).unwrap();
        for (later, want) in [(true, durability), (false, Durability::Strict)] {
            let base_ver = fixture.disk.inode(ino).unwrap().unwrap().attr.content_ver;
            let op = op::Commit {
                ino,
                base_ver,
                min_size: 0,
                size: 0,
                extents: Vec::new(),
                set: Default::default(),
                attrs_only: false,
                trusted: false,
                later,
            };
            let work = Work::Op {
                op: Arc::new(op),
                who: Credentials::root(),
                answer: None,
                rows: Default::default(),
            };
            assert_eq!(fixture.run(work).unwrap(), Some(DiskCall::Commit(want)), "{later}");
        }
    }
}

#[test]
fn strict_namespace_change_is_durable_before_the_reply() {
    let name = |name: &str| dfs_core::name::Name::new(name.as_bytes()).unwrap();
    let mode = dfs_core::attr::NewMode { mode: 0o644, umask: 0 };
    let dir = Ino::ROOT;
    let run = |fixture: &Fixture, op| {
        let who = Credentials::root();
        fixture.run(Work::Op { op, who, answer: None, rows: Default::default() }).unwrap()
    };
    let with_root = |durability| {
        let (fixture, mut root) = (start(durability), Batch::default());
        root.inodes.insert(dir, Some(op::root(Default::default(), SystemClock.wall())));
        fixture.run(Work::Rows(root)).unwrap();
        fixture
    };
    let fixture = with_root(Durability::Strict);
    let changes: [Arc<dyn Op>; 5] = [
        Arc::new(op::Create { dir, name: name("first"), mode, exclusive: true }),
        Arc::new(op::Create { dir, name: name("f"), mode, exclusive: true }),
        Arc::new(op::Mkdir { dir, name: name("d"), mode, made: None }),
        Arc::new(op::Unlink { dir, name: name("f"), at: None }),
        Arc::new(op::Rmdir { dir, name: name("d"), at: None }),
    ];
    for op in changes {
        let verb = op.verb();
        assert_eq!(run(&fixture, op), Some(DiskCall::Commit(Durability::Strict)), "{verb}");
    }
    // Allocating a number forces no flush, but the 10 ms background flush may precede it.
    let fixture = with_root(Durability::Relaxed);
    fixture.run(Work::Version).unwrap();
    let alone = (0..100).any(|n| {
        run(&fixture, Arc::new(op::Mkdir { dir, name: name(&n.to_string()), mode, made: None }));
        fixture.run(Work::Version).unwrap() == Some(DiskCall::Commit(Durability::Relaxed))
    });
    assert!(alone, "a number waited for a flush");
}
