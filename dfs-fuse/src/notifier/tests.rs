//! The notifier with a kernel that can be made to block.

use super::*;
use dfs_client::client::BoxFuture;
use dfs_core::name::Name;
use parking_lot::Condvar;
use std::path::Path;
use std::sync::mpsc;

const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Notification {
    Attr(u64),
    Epoch,
    Entry(u64, String, Option<u64>),
    Pages(u64, u64),
}

/// Records all notifications. Entries, pages and the epoch block while `hangs` returns true.
struct FakeSink {
    sent: Mutex<Vec<Notification>>,
    hangs: Mutex<fn(&Notification) -> bool>,
    opened: Condvar,
    arrived: mpsc::Sender<()>,
    epoch: Epoch,
}

impl FakeSink {
    fn start(epoch: Epoch) -> (Arc<Notifier>, Arc<FakeSink>, mpsc::Receiver<()>) {
        let (arrived, arrivals) = mpsc::channel();
        let (sent, hangs) =
            (Mutex::default(), Mutex::new((|_| false) as fn(&Notification) -> bool));
        let fake = Arc::new(FakeSink { sent, hangs, opened: Condvar::new(), arrived, epoch });
        let notifier = Notifier::new(Threads::Many);
        notifier.attach(Box::new(fake.clone())).unwrap();
        (notifier, fake, arrivals)
    }

    fn open(&self, open: bool) {
        self.hang(if open { |_| false } else { |sent| *sent != Notification::Epoch });
    }

    fn hang(&self, hangs: fn(&Notification) -> bool) {
        *self.hangs.lock() = hangs;
        self.opened.notify_all();
    }

    fn push(&self, sent: Notification) {
        self.sent.lock().push(sent);
    }

    fn pass(&self, sent: Notification) {
        let _ = self.arrived.send(());
        self.hold(sent);
    }

    fn hold(&self, sent: Notification) {
        self.opened.wait_while(&mut self.hangs.lock(), |hangs| hangs(&sent));
        self.push(sent);
    }

    fn wait_for(&self, want: &Notification) {
        let started = Instant::now();
        while !self.sent().contains(want) {
            assert!(started.elapsed() < DEADLINE, "{want:?} not among {:?}", self.sent());
            // Polling interval.
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn sent(&self) -> Vec<Notification> {
        self.sent.lock().clone()
    }
}

impl Sink for Arc<FakeSink> {
    /// An inode above 100 reaches the kernel only at its second notification.
    fn attr(&self, ino: Ino) -> bool {
        let sent = Notification::Attr(ino.0);
        let known = ino.0 <= 100 || self.sent().contains(&sent);
        self.push(sent);
        known
    }
    fn epoch(&self) -> Epoch {
        self.hold(Notification::Epoch);
        self.epoch
    }
    fn moment(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> BoxFuture<'a, ()> {
        let deleted = entry.deleted.map(|ino| ino.0);
        Box::pin(async move {
            self.pass(Notification::Entry(entry.dir.0, entry.name.to_string(), deleted));
        })
    }
    fn pages(&self, ino: Ino, range: Range) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.pass(Notification::Pages(ino.0, range.start)) })
    }
    fn give(&self, _: Ino, _: &[u8]) -> bool {
        true
    }
    fn look_up<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

fn stale(dir: u64, name: &str) -> StaleEntry {
    let name = Name::new(name.as_bytes()).unwrap();
    StaleEntry { dir: Ino(dir), name, deleted: None, lapsed: false }
}

/// Invalidates entries and returns a channel that signals completion.
fn forget(notifier: &Notifier, entries: Vec<StaleEntry>) -> mpsc::Receiver<Instant> {
    let (tell, told) = mpsc::channel();
    notifier.forget_entries(
        entries,
        Vec::new(),
        Box::new(move || {
            let _ = tell.send(Instant::now());
        }),
    );
    told
}

#[test]
fn entries_are_sent_in_order_then_the_listings_then_done() {
    let (notifier, fake, _arrivals) = FakeSink::start(Epoch::Raised);
    let mut gone = stale(2, "b");
    gone.deleted = Some(Ino(9));
    forget(&notifier, vec![stale(2, "a"), gone, stale(3, "c")]).recv_timeout(DEADLINE).unwrap();
    let mut sent = fake.sent();
    // On a loaded machine the 5 ms may pass; an epoch then replaces the rest.
    if sent.contains(&Notification::Epoch) {
        sent = sent.into_iter().take_while(|s| *s != Notification::Epoch).collect();
    } else {
        assert_eq!(sent.len(), 5);
    }
    let want = [
        Notification::Entry(2, "a".into(), None),
        Notification::Entry(2, "b".into(), Some(9)),
        Notification::Entry(3, "c".into(), None),
        Notification::Pages(2, 0),
        Notification::Pages(3, 0),
    ];
    assert_eq!(sent, want[..sent.len()]);
}

#[test]
fn blocked_entries_are_overtaken_by_the_epoch() {
    let (notifier, fake, arrivals) = FakeSink::start(Epoch::Raised);
    // The epoch is held back until the first entry blocks, however late that is sent.
    fake.hang(|_| true);
    let started = Instant::now();
    let first = forget(&notifier, vec![stale(2, "a"), stale(2, "b")]);
    arrivals.recv_timeout(DEADLINE).expect("an entry is sent");
    fake.open(false);
    let done = first.recv_timeout(DEADLINE).unwrap();
    assert!(done.duration_since(started) >= BLOCKED);
    assert_eq!(fake.sent(), [Notification::Epoch], "the entry still hangs");
    // Another batch behind it is covered as well.
    forget(&notifier, vec![stale(4, "x")]).recv_timeout(DEADLINE).unwrap();
    fake.open(true);
    // The slow notification finishes later; what the epoch covered is not sent again.
    fake.wait_for(&Notification::Entry(2, "a".into(), None));
    forget(&notifier, vec![stale(5, "y")]).recv_timeout(DEADLINE).unwrap();
    let entries: Vec<_> =
        fake.sent().into_iter().filter(|s| matches!(s, Notification::Entry(..))).collect();
    assert_eq!(entries.first(), Some(&Notification::Entry(2, "a".into(), None)));
    assert!(!entries.contains(&Notification::Entry(2, "b".into(), None)));
    assert!(!entries.contains(&Notification::Entry(4, "x".into(), None)));
}

#[test]
fn without_epoch_blocked_entries_are_done_after_the_soft_delay() {
    let (notifier, fake, _arrivals) = FakeSink::start(Epoch::Unavailable);
    fake.open(false);
    let started = Instant::now();
    let told = forget(&notifier, vec![stale(2, "a"), stale(2, "b")]);
    let done = told.recv_timeout(DEADLINE).unwrap();
    assert!(done.duration_since(started) >= BLOCKED + SOFT_ACK_DELAY);
    fake.open(true);
    // No epoch covers them, so they are still sent.
    fake.wait_for(&Notification::Entry(2, "b".into(), None));
    fake.wait_for(&Notification::Pages(2, 0));
}

#[test]
fn attributes_never_wait_for_blocked_entries_and_come_before_done() {
    let (notifier, fake, arrivals) = FakeSink::start(Epoch::Raised);
    fake.open(false);
    notifier.forget_pages(Ino(7), Range::new(4096, 8192), Box::new(|| {}));
    arrivals.recv_timeout(DEADLINE).unwrap();
    for ino in [3, 1, 3, 2, 3] {
        notifier.forget_attr(Ino(ino));
    }
    forget(&notifier, Vec::new()).recv_timeout(DEADLINE).unwrap();
    let mut attrs = fake.sent();
    attrs.sort_by_key(|sent| format!("{sent:?}"));
    attrs.dedup();
    assert_eq!(
        attrs,
        [Notification::Attr(1), Notification::Attr(2), Notification::Attr(3)],
        "the pages still hang"
    );
    fake.open(true);
}

/// A write waits for the pages of its file while it holds the lock that a removal elsewhere needs.
#[test]
fn regression_pages_wait_for_neither_entries_nor_those_of_other_files() {
    // Disable epochs, which would replace an entry that a busy machine sends late.
    let (notifier, fake, arrivals) = FakeSink::start(Epoch::Unavailable);
    fake.hang(|sent| matches!(sent, Notification::Entry(..) | Notification::Pages(7, _)));
    let _entry = forget(&notifier, vec![stale(2, "a")]);
    notifier.forget_pages(Ino(7), Range::ALL, Box::new(|| {}));
    (0..2).for_each(|_| arrivals.recv_timeout(DEADLINE).unwrap());
    let (tell, told) = mpsc::channel();
    notifier.forget_pages(Ino(8), Range::ALL, Box::new(move || tell.send(()).unwrap()));
    told.recv_timeout(DEADLINE).unwrap();
    assert!(fake.sent().contains(&Notification::Pages(8, 0)));
    fake.open(true);
}

/// The first reply about a file may reach the kernel after the invalidation that makes it stale.
#[test]
fn regression_attributes_of_inodes_in_flight_are_invalidated() {
    let (notifier, fake, _arrivals) = FakeSink::start(Epoch::Raised);
    notifier.forget_attr(Ino(101));
    forget(&notifier, Vec::new()).recv_timeout(DEADLINE).unwrap();
    assert_eq!(fake.sent()[..2], [Notification::Attr(101), Notification::Attr(101)]);
}

#[test]
fn bump_epoch_is_sent_without_entries() {
    let (notifier, fake, _arrivals) = FakeSink::start(Epoch::Raised);
    notifier.bump_epoch();
    forget(&notifier, Vec::new()).recv_timeout(DEADLINE).unwrap();
    assert!(fake.sent().contains(&Notification::Epoch), "before done");
}

/// Dropping a directory's entry breaks the path of every process that works below it.
#[test]
fn regression_names_that_an_epoch_covers_are_not_thrown_away() {
    for (epoch, entries) in [(Epoch::Raised, 0), (Epoch::Unavailable, 2)] {
        let (notifier, fake, _arrivals) = FakeSink::start(epoch);
        // The names come before the epoch is raised, however fast that goes.
        fake.hang(|sent| *sent == Notification::Epoch);
        notifier.bump_epoch();
        let told = forget(&notifier, vec![stale(2, "a"), stale(2, "b")]);
        fake.open(true);
        told.recv_timeout(DEADLINE).unwrap();
        if epoch == Epoch::Unavailable {
            fake.wait_for(&Notification::Entry(2, "b".into(), None));
        }
        let sent =
            fake.sent().iter().filter(|sent| matches!(sent, Notification::Entry(..))).count();
        assert_eq!(sent, entries);
    }
}

#[test]
fn late_invalidation_without_epoch_marks_the_directory_busy() {
    for epoch in [Epoch::Raised, Epoch::Unavailable] {
        let (notifier, fake, _arrivals) = FakeSink::start(epoch);
        fake.open(false);
        let told = forget(&notifier, vec![stale(2, "a")]);
        told.recv_timeout(DEADLINE).unwrap();
        assert_eq!(notifier.is_busy(Ino(2)), epoch == Epoch::Unavailable);
        assert!(!notifier.is_busy(Ino(3)));
        fake.open(true);
    }
}

#[test]
fn detached_and_closed_notifiers_are_done_at_once() {
    let detached = Notifier::new(Threads::Many);
    detached.forget_attr(Ino(1));
    assert!(forget(&detached, vec![stale(1, "a")]).try_recv().is_ok());

    let (notifier, fake, arrivals) = FakeSink::start(Epoch::Unavailable);
    fake.open(false);
    let hanging = forget(&notifier, vec![stale(1, "a")]);
    arrivals.recv_timeout(DEADLINE).unwrap();
    notifier.close();
    assert!(hanging.recv_timeout(DEADLINE).is_ok());
    assert!(forget(&notifier, vec![stale(1, "b")]).try_recv().is_ok());
    fake.open(true);
}

mod queue_rules {
    use super::*;

    fn count(done: Vec<Done>) -> usize {
        done.len()
    }

    #[test]
    fn queue_is_bounded_and_overflow_asks_for_the_epoch() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let many = |n: usize| vec![stale(1, "a"); n];
        let bound = dfs_core::limits::PUSH_QUEUE;
        assert_eq!(
            count(queue.add_batch(many(bound), Vec::new(), Box::new(|| ()), now + DEADLINE)),
            0
        );
        assert!(!queue.take_epoch(now));
        assert_eq!(count(queue.add_batch(many(1), Vec::new(), Box::new(|| ()), now + DEADLINE)), 0);
        assert!(queue.take_epoch(now), "no room");
        // What is added while the epoch is being raised waits for the next one.
        assert_eq!(
            count(queue.add_batch(Vec::new(), Vec::new(), Box::new(|| ()), now + DEADLINE)),
            0
        );
        assert_eq!(count(queue.add_batch(many(1), Vec::new(), Box::new(|| ()), now + DEADLINE)), 0);
        assert_eq!(count(queue.epoch_raised()), 2, "those before");
        assert!(queue.take_epoch(now));
        assert_eq!(count(queue.epoch_raised()), 2, "those after");
        assert!(!queue.take_epoch(now));
        assert_eq!(
            count(queue.add_batch(Vec::new(), Vec::new(), Box::new(|| ()), now)),
            1,
            "nothing to do"
        );

        // Ten full batches keep only the entries of the first.
        for _ in 0..10 {
            queue.add_batch(many(bound), Vec::new(), Box::new(|| ()), now + DEADLINE);
        }
        assert!(queue.take_epoch(now));
        assert_eq!(count(queue.epoch_raised()), 10);
        assert!(queue.take_slow().is_none());

        // Queued listings have the same limit.
        let listings = |n: u64| (0..n).map(Ino).collect();
        queue.add_batch(Vec::new(), listings(bound as u64), Box::new(|| ()), now + DEADLINE);
        assert!(matches!(queue.take_slow(), Some(SlowJob::Listing { dir: Ino(0), .. })));
        queue.add_batch(Vec::new(), listings(1), Box::new(|| ()), now + DEADLINE);
        assert!(!queue.take_epoch(now));
        queue.add_batch(Vec::new(), listings(1), Box::new(|| ()), now + DEADLINE);
        assert!(queue.take_epoch(now), "no room");
        assert_eq!(count(queue.epoch_raised()), 3);

        for ino in 0..bound as u64 {
            assert!(queue.add_attr(Ino(ino)));
        }
        assert!(queue.add_attr(Ino(0)), "known already");
        assert!(!queue.add_attr(Ino(u64::MAX)));
    }
}
