//! Deferred creates (`docs/internals/design/delegated-directories.md`). In a delegated directory a file is
//! created locally with a preallocated inode number, and its first commit carries the create.
//!
//! Every other request waits until the server has received all earlier creates
//! ([`Client::tell_all`](crate::client::Client::tell_all)). Only commits, each of which carries its
//! own create, may arrive in any order.

mod journal;

use dfs_core::access::Credentials;
use dfs_core::attr::{NewMode, SetAttr};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, Fence, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use journal::Journal;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// Maximum deferral of a create while the file stays open.
pub(crate) const TELL_WITHIN: Duration = Duration::from_millis(10);
/// Time for which creates are not deferred after the server was full or unreachable.
const PAUSE: Duration = Duration::from_secs(10);
/// Time for which a report of ample free space is trusted.
const ROOMY: Duration = Duration::from_secs(1);
/// Number of preallocated inodes below which more are reserved.
const STOCK_LOW: usize = 32;

/// A preallocated inode number and write grant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReservedInode {
    pub(crate) ino: Ino,
    /// The fence of the write grant, which is also the grant's ID.
    pub(crate) fence: Fence,
}

/// One deferred create.
#[derive(Debug)]
pub(crate) struct PendingCreate {
    pub(crate) drawn: ReservedInode,
    pub(crate) dir: Ino,
    pub(crate) name: Name,
    pub(crate) who: Credentials,
    pub(crate) mode: NewMode,
    /// Creation time by the server's clock.
    pub(crate) at: Timestamp,
    pub(crate) made: BootTime,
    /// Mode and owner changes since the create.
    changed: Mutex<SetAttr>,
    /// Held while the create is sent. True once it is confirmed or abandoned.
    over: Arc<tokio::sync::Mutex<bool>>,
}

impl PendingCreate {
    pub(crate) fn new(
        drawn: ReservedInode,
        dir: Ino,
        name: Name,
        who: Credentials,
        mode: NewMode,
        at: Timestamp,
        made: BootTime,
    ) -> PendingCreate {
        let (changed, over) = (Mutex::default(), Arc::default());
        PendingCreate { drawn, dir, name, who, mode, at, made, changed, over }
    }

    /// Mode and owner changes since the create, which are sent with it.
    fn changed(&self) -> SetAttr {
        *self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A commit that carries only the create.
    pub(crate) fn telling(&self) -> v1::CommitReq {
        let fence = self.drawn.fence.0;
        let mut request = v1::CommitReq {
            ino: self.drawn.ino.0,
            grant: fence,
            fence,
            attrs_only: true,
            ..v1::CommitReq::default()
        };
        self.go_along(&mut request, None);
        request
    }

    /// Adds the create to a commit, with later mode and owner changes. `changed_at` is the time of
    /// the file's last change, if any.
    pub(crate) fn go_along(&self, request: &mut v1::CommitReq, changed_at: Option<Timestamp>) {
        let changed = self.changed();
        let set = request.set.get_or_insert_default();
        (set.mode, set.uid, set.gid) = (changed.mode, changed.uid, changed.gid);
        request.create = Some(Box::new(v1::NewFile {
            who: Some(convert::credentials_to(&self.who)),
            dir: self.dir.0,
            name: self.name.as_bytes().to_vec().into(),
            mode: self.mode.mode,
            umask: self.mode.umask,
            at: Some(convert::time_to(self.at)),
            changed_at: changed_at.map(convert::time_to),
            left_over: false,
        }));
    }
}

/// The exclusive right to send a deferred create.
pub(crate) struct CreateSendGuard {
    pub(crate) file: Arc<PendingCreate>,
    over: OwnedMutexGuard<bool>,
}

/// A client's deferred creates and preallocated inode numbers.
#[derive(Debug, Default)]
pub(crate) struct Creates {
    files: Mutex<BTreeMap<Ino, Arc<PendingCreate>>>,
    /// The length of `files`, readable without its lock.
    count: AtomicUsize,
    stock: Mutex<Stock>,
    /// The on-disk copy of `files` for the next daemon; `None` until opened.
    journal: Mutex<Option<Journal>>,
    /// The journal contains confirmed creates.
    stale: AtomicBool,
    /// The timer task is running.
    pub(crate) watched: AtomicBool,
    /// Held shared during a create, from taking its inode number until its lease is recorded.
    making: RwLock<()>,
}

#[derive(Debug, Default)]
struct Stock {
    numbers: VecDeque<ReservedInode>,
    /// A reservation request is in flight.
    asked: bool,
    /// No numbers are handed out before this time.
    paused_until: BootTime,
    /// The server is assumed to have ample free space until this time.
    roomy_until: BootTime,
    /// Generation, incremented whenever the reserved numbers are invalidated.
    age: u64,
}

impl Creates {
    fn files(&self) -> MutexGuard<'_, BTreeMap<Ino, Arc<PendingCreate>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        self.stock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether no create is deferred.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// The guard to hold while creating a file.
    pub(crate) fn making(&self) -> RwLockReadGuard<'_, ()> {
        self.making.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a preallocated number; `None` if there is none or deferral is paused.
    pub(crate) fn draw(&self, now: BootTime) -> Option<ReservedInode> {
        let mut stock = self.stock();
        if now < stock.paused_until { None } else { stock.numbers.pop_front() }
    }

    /// Returns an unused number.
    pub(crate) fn put_back(&self, drawn: ReservedInode) {
        self.stock().numbers.push_front(drawn);
    }

    /// The current generation, if the caller must reserve more numbers and pass them to
    /// [`fill`](Creates::fill).
    pub(crate) fn runs_low(&self) -> Option<u64> {
        let mut stock = self.stock();
        let low = !stock.asked && stock.numbers.len() < STOCK_LOW;
        stock.asked |= low;
        low.then_some(stock.age)
    }

    /// Ends a reservation request and adds its numbers, if any.
    pub(crate) fn fill(&self, age: u64, numbers: impl IntoIterator<Item = ReservedInode>) {
        let mut stock = self.stock();
        stock.asked = false;
        if stock.age == age {
            stock.numbers.extend(numbers);
        }
    }

    /// Drops the numbers of a lost server or session. Waits until every file created with one has
    /// its lease, so that it can be reclaimed.
    pub(crate) fn void_numbers(&self) {
        let _nobody_makes = self.making.write().unwrap_or_else(PoisonError::into_inner);
        let mut stock = self.stock();
        stock.numbers.clear();
        stock.age += 1;
    }

    /// Suspends deferral for a while, because the server refused a create.
    pub(crate) fn pause(&self, now: BootTime) {
        let mut stock = self.stock();
        (stock.paused_until, stock.roomy_until) = (now + PAUSE, now);
    }

    /// Whether deferral is suspended.
    pub(crate) fn is_paused(&self, now: BootTime) -> bool {
        now < self.stock().paused_until
    }

    /// Records the free space report from the reply to a create.
    pub(crate) fn found(&self, roomy: bool, now: BootTime) {
        self.stock().roomy_until = if roomy { now + ROOMY } else { now };
    }

    /// Whether a commit can be assumed not to fail for lack of space.
    pub(crate) fn has_room(&self, now: BootTime) -> bool {
        now < self.stock().roomy_until
    }

    /// Opens the journal at `path`. Returns the requests for the creates that an earlier daemon
    /// left there.
    pub(crate) fn keep_in(&self, path: &Path) -> Result<Vec<v1::CommitReq>> {
        let failed = |e| FsError::new(Code::Io, format!("cannot open {}: {e}", path.display()));
        let (journal, left) = Journal::open(path).map_err(failed)?;
        *self.journal() = Some(journal);
        Ok(left)
    }

    fn journal(&self) -> MutexGuard<'_, Option<Journal>> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a create. Call it before the file becomes visible.
    pub(crate) fn add(&self, file: Arc<PendingCreate>) {
        if self.files().insert(file.drawn.ino, file).is_none() {
            self.count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Journals a create for the next daemon. A failure affects only crash recovery.
    pub(crate) fn note(&self, file: &PendingCreate) {
        if let Err(error) = self.try_note(file) {
            tracing::warn!(%error, "cannot journal a deferred create");
        }
    }

    fn try_note(&self, file: &PendingCreate) -> std::io::Result<()> {
        let files = self.files();
        let first = files.keys().all(|ino| *ino == file.drawn.ino);
        match &mut *self.journal() {
            Some(journal) => match journal.add(file, first) {
                // Most of the journal is confirmed creates.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                    journal.set(files.values())
                }
                other => other,
            },
            None => Ok(()),
        }
    }

    /// Drops confirmed creates from the journal before names are removed or other clients see them.
    /// The next daemon would otherwise create those files again.
    pub(crate) fn prune_journal(&self) {
        if self.stale.load(Ordering::Acquire) {
            self.rewrite_journal();
        }
    }

    /// Rewrites the journal with exactly the unconfirmed creates.
    pub(crate) fn rewrite_journal(&self) {
        self.stale.store(false, Ordering::Release);
        let files = self.files();
        if let Some(Err(error)) = self.journal().as_mut().map(|journal| journal.set(files.values()))
        {
            tracing::warn!(%error, "cannot write the journal of deferred creates");
        }
    }

    /// Unregisters a create.
    pub(crate) fn remove(&self, ino: Ino) {
        if self.files().remove(&ino).is_some() {
            self.count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Whether the file's create is deferred.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        !self.is_empty() && self.files().contains_key(&ino)
    }

    /// The deferred create of an inode, if any.
    pub(crate) fn get(&self, ino: Ino) -> Option<Arc<PendingCreate>> {
        self.files().get(&ino).cloned()
    }

    /// All deferred creates.
    pub(crate) fn all(&self) -> Vec<Arc<PendingCreate>> {
        self.files().values().cloned().collect()
    }

    /// The deferred creates in a directory.
    pub(crate) fn within(&self, dir: Ino) -> Vec<Arc<PendingCreate>> {
        self.files().values().filter(|file| file.dir == dir).cloned().collect()
    }

    /// Changes the mode and owner of a deferred create. False if it is confirmed or being sent.
    pub(crate) fn change(&self, ino: Ino, set: &SetAttr) -> bool {
        let Some(file) = self.get(ino) else { return false };
        // The sender reads the change under this lock.
        match file.over.try_lock() {
            Ok(over) if !*over => {
                let mut changed = file.changed.lock().unwrap_or_else(PoisonError::into_inner);
                changed.mode = set.mode.or(changed.mode);
                changed.uid = set.uid.or(changed.uid);
                changed.gid = set.gid.or(changed.gid);
            }
            _ => return false,
        }
        self.note(&file);
        true
    }

    /// Waits for the right to send a create; `None` if it is already confirmed.
    pub(crate) async fn begin(&self, ino: Ino) -> Option<CreateSendGuard> {
        if self.is_empty() {
            return None;
        }
        let file = self.get(ino)?;
        let over = Arc::clone(&file.over).lock_owned().await;
        (!*over).then_some(CreateSendGuard { file, over })
    }

    /// Ends a create that is confirmed or abandoned.
    pub(crate) fn end(&self, mut telling: CreateSendGuard) {
        *telling.over = true;
        self.remove(telling.file.drawn.ino);
        self.stale.store(true, Ordering::Release);
    }
}

/// Whether the refusal of a create is permanent, for example because the name is taken or the
/// directory or session is gone.
pub(crate) fn is_final(error: &FsError) -> bool {
    !matches!(
        error.code,
        Code::NoSpace
            | Code::QuotaExceeded
            | Code::NoLocks
            | Code::Unavailable
            | Code::Busy
            | Code::Interrupted
            | Code::Retry(_)
            | Code::Grace(_)
    )
}

#[cfg(test)]
pub(in crate::pending) mod tests {
    use super::*;

    fn drawn(n: u64) -> ReservedInode {
        ReservedInode { ino: Ino(n), fence: Fence(n) }
    }

    pub(in crate::pending) fn file(n: u64, dir: u64) -> Arc<PendingCreate> {
        let (name, who) = (Name::new(b"x").unwrap(), Credentials::root());
        let (at, made) = (Timestamp::default(), BootTime::default());
        Arc::new(PendingCreate::new(drawn(n), Ino(dir), name, who, 0o644.into(), at, made))
    }

    #[test]
    fn preallocated_numbers_are_used_once_and_can_be_invalidated() {
        let (all, now) = (Creates::default(), BootTime::default());
        let age = all.runs_low().unwrap();
        assert!(all.runs_low().is_none(), "a request is in flight");
        all.fill(age, [drawn(7), drawn(8)]);
        let first = all.draw(now).unwrap();
        all.put_back(first);
        assert_eq!(all.draw(now).unwrap().ino, Ino(7));
        all.pause(now);
        assert!(all.draw(now).is_none() && all.draw(now + PAUSE).is_some());
        let age = all.runs_low().unwrap();
        all.void_numbers();
        all.fill(age, [drawn(9)]);
        assert!(all.draw(now + PAUSE).is_none(), "they are of an old generation");
    }

    #[tokio::test]
    async fn deferred_create_accepts_changes_until_it_is_sent() {
        let (all, file) = (Creates::default(), file(1, 10));
        all.add(Arc::clone(&file));
        let set = |mode, uid| SetAttr { mode, uid, ..SetAttr::default() };
        assert!(all.change(Ino(1), &set(Some(0o600), None)));
        assert!(all.change(Ino(1), &set(None, Some(5))));
        assert!(!all.change(Ino(2), &set(None, Some(5))), "there is no such file");
        let told = file.telling().set.unwrap();
        assert_eq!((told.mode, told.uid, told.gid), (Some(0o600), Some(5), None));
        let telling = all.begin(Ino(1)).await.unwrap();
        assert!(!all.change(Ino(1), &set(Some(0o640), None)), "it is being sent");
        all.end(telling);
        assert!(!all.change(Ino(1), &set(Some(0o640), None)), "it was sent");
        assert_eq!(file.changed(), set(Some(0o600), Some(5)));
    }

    #[tokio::test]
    async fn deferred_create_is_sent_once_by_one_task_at_a_time() {
        let all = Creates::default();
        all.add(file(1, 10));
        all.add(file(2, 20));
        assert_eq!(all.within(Ino(20)).len(), 1);
        let telling = all.begin(Ino(1)).await.unwrap();
        let again = all.begin(Ino(1));
        tokio::pin!(again);
        let waits = std::future::poll_fn(|cx| {
            std::task::Poll::Ready(std::future::Future::poll(again.as_mut(), cx).is_pending())
        });
        assert!(waits.await, "another task is sending it");
        all.end(telling);
        assert!(again.await.is_none(), "it was sent");
        assert!(all.begin(Ino(1)).await.is_none() && !all.is_empty());
        // A temporary refusal leaves it deferred.
        drop(all.begin(Ino(2)).await.unwrap());
        assert!(all.begin(Ino(2)).await.is_some());
    }
    #[test]
    fn deferred_creates_are_journaled_for_the_next_daemon() {
        let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
        let path = temp.path().join("deferred");
        assert!(all.keep_in(&path).unwrap().is_empty());
        let left = || {
            let left = Creates::default().keep_in(&path).unwrap();
            left.into_iter().map(|request| request.ino).collect::<Vec<_>>()
        };
        for n in 1..4 {
            all.add(file(n, 10));
        }
        all.remove(Ino(1));
        assert!(left().is_empty(), "none was journaled");
        [2, 3].iter().for_each(|n| all.note(&file(*n, 10)));
        assert_eq!(left(), [2, 3]);
        all.remove(Ino(2));
        all.rewrite_journal();
        assert_eq!(left(), [3]);
        all.remove(Ino(3));
        all.rewrite_journal();
        assert!(left().is_empty());
    }

    #[test]
    fn full_journal_of_creates_is_compacted() {
        let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
        let path = temp.path().join("deferred");
        all.keep_in(&path).unwrap();
        all.add(file(1, 10));
        all.note(&file(1, 10));
        let mut longest = 0;
        for n in 2..30_000 {
            all.add(file(n, 10));
            all.try_note(&file(n, 10)).unwrap();
            longest = longest.max(std::fs::metadata(&path).unwrap().len());
            if n > 2 {
                all.remove(Ino(n - 1));
            }
        }
        let left: Vec<u64> =
            Creates::default().keep_in(&path).unwrap().iter().map(|left| left.ino).collect();
        assert!(left.contains(&1) && left.contains(&29_999) && left.len() < 29_998);
        assert!(longest <= 1 << 20, "{longest} bytes");
    }

    #[tokio::test]
    async fn confirmed_create_leaves_the_journal_before_a_removal() {
        let (all, temp) = (Creates::default(), tempfile::tempdir().unwrap());
        let path = temp.path().join("deferred");
        all.keep_in(&path).unwrap();
        let left = || Creates::default().keep_in(&path).unwrap().len();
        for n in [1, 2] {
            all.add(file(n, 10));
            all.note(&file(n, 10));
        }
        let telling = all.begin(Ino(1)).await.unwrap();
        all.prune_journal();
        assert_eq!(left(), 2);
        all.end(telling);
        assert_eq!(left(), 2, "confirming does not write");
        all.prune_journal();
        assert_eq!(left(), 1);
    }
}
