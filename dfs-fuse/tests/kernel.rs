//! Tests the notifier against the real kernel, with a small file system that counts requests.
//!
//! Needs root and `/dev/fuse`; without them the tests are skipped.

use dfs_client::kernel::{KernelCache, StaleEntry};
use dfs_core::Ino;
use dfs_core::name::Name;
use dfs_fuse::attr::{IdMap, NO_ATTR, NO_REUSE};
use dfs_fuse::notifier::{Device, Epoch, Notifier, RecentInodes, Sink};
use fuser::*;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);
const DEADLINE: Duration = Duration::from_secs(60);

/// Counts kernel requests. Lookups of `slow` wait at the gate.
#[derive(Default)]
struct RequestCounts {
    lookups: AtomicUsize,
    getattrs: AtomicUsize,
    gate: Mutex<bool>,
    changed: Condvar,
    arrived: Mutex<Option<mpsc::Sender<()>>>,
}

/// A root directory in which every name is a file that may be cached for long.
struct AnyNameFs(Arc<RequestCounts>);

fn attr(ino: INodeNo) -> FileAttr {
    let (kind, perm) = match ino {
        INodeNo::ROOT => (FileType::Directory, 0o755),
        _ => (FileType::RegularFile, 0o644),
    };
    FileAttr { ino, kind, perm, nlink: 1, ..NO_ATTR }
}

impl Filesystem for AnyNameFs {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.0.lookups.fetch_add(1, SeqCst);
        if name == "slow" {
            if let Some(arrived) = &*self.0.arrived.lock().unwrap() {
                arrived.send(()).unwrap();
            }
            let gate = self.0.gate.lock().unwrap();
            drop(self.0.changed.wait_while(gate, |open| !*open).unwrap());
        }
        reply.entry(&LONG, &attr(INodeNo(2)), NO_REUSE);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.0.getattrs.fetch_add(1, SeqCst);
        reply.attr(&LONG, &attr(ino));
    }
}

struct TestMount {
    counts: Arc<RequestCounts>,
    recent_inodes: Arc<RecentInodes>,
    device: Option<Device>,
    session: Option<BackgroundSession>,
    dir: tempfile::TempDir,
}

impl TestMount {
    fn new() -> TestMount {
        dfs_fixtures::require_mounts();
        let dir = tempfile::tempdir().unwrap();
        let counts = Arc::new(RequestCounts::default());
        let mut config = Config::default();
        config.n_threads = Some(2);
        let session = Session::new(AnyNameFs(counts.clone()), dir.path(), &config).unwrap();
        let fd = session.as_fd().try_clone_to_owned().unwrap();
        let recent_inodes = Arc::<RecentInodes>::default();
        let (numbers, mountpoint) = (IdMap::new(Ino(1), None), dir.path().to_owned());
        let device = Some(Device::for_session(
            session.notifier(),
            fd,
            numbers,
            recent_inodes.clone(),
            mountpoint,
        ));
        TestMount { counts, recent_inodes, device, session: Some(session.spawn().unwrap()), dir }
    }

    /// How many lookups and getattrs one stat of `name` causes.
    fn stat(&self, name: &str) -> (usize, usize) {
        let count = || (self.counts.lookups.load(SeqCst), self.counts.getattrs.load(SeqCst));
        let before = count();
        std::fs::metadata(self.dir.path().join(name)).unwrap();
        let after = count();
        (after.0 - before.0, after.1 - before.1)
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        *self.counts.gate.lock().unwrap() = true;
        self.counts.changed.notify_all();
        if let Some(session) = self.session.take() {
            session.umount_and_join().unwrap();
        }
    }
}

fn stale(name: &str) -> StaleEntry {
    let name = Name::new(name.as_bytes()).unwrap();
    StaleEntry { dir: Ino(1), name, deleted: None, lapsed: false }
}

/// Runs a future that blocks while it is polled.
fn now<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

#[test]
#[ignore = "requires root and FUSE"]
fn notifications_make_the_kernel_ask_again() {
    let mut mounted = TestMount::new();
    let device = mounted.device.take().unwrap();
    mounted.stat("a");
    assert_eq!(mounted.stat("a"), (0, 0), "cached");
    assert!(device.attr(Ino(2)));
    assert_eq!(mounted.stat("a"), (0, 1));
    assert!(device.attr(Ino(9)), "the inode was never sent to the kernel");
    mounted.recent_inodes.record_sent(Ino(9));
    assert!(!device.attr(Ino(9)), "the kernel will have it");
    for lapsed in [false, true] {
        now(device.entry(&StaleEntry { lapsed, ..stale("a") }));
        assert_eq!(mounted.stat("a").0, 1);
        assert_eq!(mounted.stat("a"), (0, 0));
    }
    if device.epoch() == Epoch::Raised {
        // A path that is in use stays valid when its entry merely lapses.
        for (lapsed, name) in [(true, "a"), (false, "a (deleted)")] {
            let path = mounted.dir.path().join("a");
            let there = nix::fcntl::open(&path, OFlag::O_PATH, Mode::empty()).unwrap();
            now(device.entry(&StaleEntry { lapsed, ..stale("a") }));
            let link = format!("/proc/self/fd/{}", there.as_raw_fd());
            let shown = std::fs::read_link(link).unwrap();
            assert_eq!(shown, path.with_file_name(name));
        }
        assert_eq!(mounted.stat("a").0, 1);
        assert_eq!(mounted.stat("a"), (0, 0));
    } else {
        eprintln!("this kernel does not support epochs");
    }
    now(device.entry(&StaleEntry { deleted: Some(Ino(2)), ..stale("a") }));
    assert_eq!(mounted.stat("a").0, 1);
}

/// The deadlock of PROTOCOL 5.3: an unanswered lookup holds the directory lock, so invalidating a
/// name in it blocks. The batch must complete anyway, and no stale entry may be used.
#[test]
#[ignore = "requires root and FUSE"]
fn a_hanging_lookup_does_not_hold_up_a_batch() {
    let mut mounted = TestMount::new();
    let notifier = Notifier::new(Default::default());
    notifier.attach(Box::new(mounted.device.take().unwrap())).unwrap();
    mounted.stat("a");
    let (arrived, arrivals) = mpsc::channel();
    *mounted.counts.arrived.lock().unwrap() = Some(arrived);
    let slow = mounted.dir.path().join("slow");
    let hanging = std::thread::spawn(move || std::fs::metadata(slow).is_ok());
    arrivals.recv_timeout(DEADLINE).unwrap();

    let (tell, told) = mpsc::channel();
    notifier.forget_entries(
        vec![stale("a")],
        Vec::new(),
        Box::new(move || {
            let _ = tell.send(());
        }),
    );
    told.recv_timeout(DEADLINE).unwrap();
    assert!(!hanging.is_finished(), "the lookup still hangs");

    *mounted.counts.gate.lock().unwrap() = true;
    mounted.counts.changed.notify_all();
    assert!(hanging.join().unwrap());
    assert_eq!(mounted.stat("a").0, 1, "forgotten, by the epoch or by its own notification");
    notifier.close();
}
