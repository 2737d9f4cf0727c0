//! The FUSE driver. Each method copies its arguments, calls the client and converts the result into
//! a reply. It contains no file system policy.
//!
//! A method never blocks its FUSE thread: [`call`] polls the client once and leaves the rest to the
//! client's runtime. No method uses fuser's default, whose ENOSYS would disable the operation for
//! the life of the mount.

mod call;
mod connect;
mod data;
mod dirs;
mod filesystem;
mod flags;
mod handles;
mod identity;
mod inodes;
mod lock_call;
mod locks;
mod names;
mod open_retries;
mod passthrough;
mod relative_times;
mod replayed;
mod resent;
mod short_reads;
mod size_probe;
mod system_calls;
mod xattr;

use crate::attr::IdMap;
use crate::events::{Events, KnownNames};
use crate::notifier::{Notifier, RecentInodes};
use crate::requests::busy_poll::BusyPoll;
use crate::requests::callers;
use crate::requests::gate::Gate;
use crate::requests::waitlist::{CHECK_AFTER, WaitList, WaitingRequest};
use call::Call;
use dfs_client::vfs::{Entry, Takeover, Vfs};
use dfs_core::Ino;
use dfs_core::access::Credentials;
use dfs_core::attr::Kind;
use dfs_core::event::Link;
use fuser::{FileAttr, INodeNo, Request};
use resent::Admission;
use short_reads::ShortReads;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

deprecated_names!(driver);

/// The file system fuser serves.
pub struct Driver {
    vfs: Arc<Vfs>,
    runtime: Handle,
    numbers: IdMap,
    ended: Box<dyn Fn() + Send + Sync>,
    recent_inodes: Arc<RecentInodes>,
    lock_owners: Arc<locks::Owners>,
    open_retries: Arc<open_retries::OpenRetries>,
    relative_times: Arc<relative_times::RelativeTimes>,
    /// The kernel clears set-ID bits with a change of the mode, as before Linux 5.11.
    clears_set_id_by_mode: bool,
    system_calls: Arc<system_calls::SystemCalls>,
    backings: Arc<passthrough::Backings>,
    waits: Arc<WaitList>,
    gate: Arc<Gate>,
    busy_poll: Arc<BusyPoll>,
    events: Option<Arc<Events>>,
    /// Set with events or a handover table.
    known: Option<Arc<KnownNames>>,
    resends: Option<resent::Resends>,
    /// Set if the mount point is known and the kernel supports size probes.
    short_reads: Option<Arc<ShortReads>>,
}

/// The driver state that the control socket reports.
pub struct Diagnostics {
    waits: Arc<WaitList>,
    backings: Arc<passthrough::Backings>,
}

impl Diagnostics {
    /// Requests that wait, oldest first.
    pub fn waiting(&self) -> Vec<WaitingRequest> {
        self.waits.snapshot()
    }

    /// The reason why passthrough is disabled, if it is.
    pub fn without_passthrough(&self) -> Option<String> {
        self.backings.without()
    }
}

/// Builds the replies that introduce an inode to the kernel.
#[derive(Clone)]
pub struct EntryBuilder {
    numbers: IdMap,
    recent_inodes: Arc<RecentInodes>,
    known: Option<Arc<KnownNames>>,
    /// The name of the entries, if `known` needs it.
    link: Option<Link>,
}

impl EntryBuilder {
    /// The parts that the notifier needs.
    pub fn parts(self) -> (IdMap, Arc<RecentInodes>) {
        (self.numbers, self.recent_inodes)
    }

    /// Converts an entry's attributes and records that the kernel is about to receive the inode.
    fn attr(&self, entry: &Entry) -> FileAttr {
        self.recent_inodes.record_sent(entry.attr.ino);
        self.record_name(self.link.as_ref(), entry);
        self.numbers.file_attr(&entry.attr)
    }

    fn link(&self, dir: Ino, name: &[u8]) -> Option<Link> {
        self.known.as_ref().and_then(|_| replayed::link(dir, name))
    }

    /// The builder for the entry with this name.
    fn at(self, dir: Ino, name: &[u8]) -> EntryBuilder {
        EntryBuilder { link: self.link(dir, name), ..self }
    }

    fn record_name(&self, link: Option<&Link>, entry: &Entry) {
        if let (Some(known), Some(link)) = (&self.known, link) {
            known.add(link, entry.attr.ino, entry.attr.kind == Kind::Directory);
        }
    }
}

impl Driver {
    /// Serves `vfs`, running requests that wait on `runtime`. If `cache` is set, the kernel may
    /// read its files by passthrough. `ended` is called when the session ends. Fails if a thread
    /// cannot be started.
    pub fn new(
        vfs: Arc<Vfs>,
        runtime: Handle,
        cache: Option<&Path>,
        ended: impl Fn() + Send + Sync + 'static,
    ) -> std::io::Result<Driver> {
        let waits = Arc::new(WaitList::start()?);
        let (root, list) = (vfs.root(), Arc::downgrade(&waits));
        let in_use = move || {
            let waiting = list.upgrade().map(|list| list.snapshot()).unwrap_or_default();
            waiting.iter().map(|request| request.ino).chain([root]).collect()
        };
        let numbers = IdMap::new(root, None).with_reused(vfs.reused_numbers(in_use));
        let numbers = identity::map_owners(numbers, &vfs, callers::own());
        if !vfs.is_serving() {
            // A signal must not fail the calls that wait for a normal takeover.
            waits.ignore_signals_for(Takeover::CONNECT_WAIT);
        }
        let backings = Arc::new(passthrough::Backings::of(cache));
        let (open_retries, busy_poll, recent_inodes) = Default::default();
        let lock_owners = Arc::new(locks::Owners::inherited(&vfs));
        let ended = Box::new(ended);
        Ok(Driver {
            clears_set_id_by_mode: false,
            resends: resent::Resends::of(vfs.client().table()),
            gate: Gate::new(waits.clone()),
            vfs,
            runtime,
            numbers,
            ended,
            recent_inodes,
            lock_owners,
            open_retries,
            relative_times: Arc::default(),
            system_calls: Arc::default(),
            backings,
            waits,
            busy_poll,
            events: None,
            known: None,
            short_reads: None,
        })
    }

    /// Answers the requests that raise these events, and tracks names for them or for a successor.
    pub(crate) fn with_events(self, events: Option<Arc<Events>>) -> Driver {
        let table = self.vfs.client().table();
        let for_successor = || Arc::new(KnownNames::new(self.vfs.root(), table.clone(), false));
        let known = events.as_ref().map(|events| events.known.clone());
        Driver { known: known.or_else(|| table.is_enabled().then(for_successor)), events, ..self }
    }

    /// Lets the driver reach its own mount, to give the kernel the size of a truncated file.
    pub(crate) fn mounted_on(self, mountpoint: &Path, notifier: Arc<Notifier>) -> Driver {
        let (vfs, numbers) = (self.vfs.clone(), self.numbers.clone());
        let short_reads = ShortReads::new(vfs, numbers, notifier, mountpoint.to_owned());
        Driver { short_reads: Some(short_reads), ..self }
    }

    /// Shows the account's files as those of `person`, if given, instead of the mounting user.
    pub(crate) fn for_person(mut self, person: Option<Credentials>) -> Driver {
        if let Some(person) = person {
            self.numbers = identity::map_owners(self.numbers, &self.vfs, person);
        }
        self
    }

    /// The directories that the kernel has, if they are tracked.
    pub(crate) fn known_directories(&self) -> Vec<(Link, Ino)> {
        self.known.as_ref().map(|known| known.directories()).unwrap_or_default()
    }

    /// Waits for the takeover, and then releases the locks of files that an earlier daemon was closing.
    pub(crate) fn after_takeover(&self) -> impl Future<Output = ()> + use<> {
        let (vfs, waits, owners) = (self.vfs.clone(), self.waits.clone(), self.lock_owners.clone());
        async move {
            vfs.until_serving().await;
            waits.ignore_signals_for(CHECK_AFTER);
            handles::release_inherited_locks(vfs, owners).await;
        }
    }

    /// The busy poller, to which the caller attaches the session's descriptor.
    pub fn busy_poll(&self) -> Arc<BusyPoll> {
        self.busy_poll.clone()
    }

    /// The gate through which all requests pass.
    pub(crate) fn gate(&self) -> Arc<Gate> {
        self.gate.clone()
    }

    /// A handle for diagnostics.
    pub fn diagnostics(&self) -> Diagnostics {
        Diagnostics { waits: self.waits.clone(), backings: self.backings.clone() }
    }

    /// The builder for replies that introduce inodes.
    pub fn entry_builder(&self) -> EntryBuilder {
        let (numbers, recent_inodes) = (self.numbers.clone(), self.recent_inodes.clone());
        EntryBuilder { numbers, recent_inodes, known: self.known.clone(), link: None }
    }

    fn call<'a>(&'a self, op: &'static str, request: &'a Request, ino: INodeNo) -> Call<'a> {
        let ino = self.numbers.from_kernel(ino);
        let poll_guard = self.busy_poll.request_read(request.pid(), op);
        crate::metrics::count_request(op);
        self.relative_times.touch(ino);
        let tid = request.pid();
        let start =
            self.system_calls.continued_by(tid, op).unwrap_or_else(|| self.vfs.call_start());
        let start = start.of_thread(request.uid().unwrap_or(u32::MAX), tid);
        let tracked = self.resends.as_ref().map(|resends| resends.begin(request));
        let start = tracked.map_or(start, |tracked| start.of_request(tracked.id));
        Call {
            driver: self,
            op,
            request,
            tid,
            start,
            ino,
            poll_guard,
            running: self.gate.admit(),
            tracked,
            admission: Admission::Normal,
            must_finish: false,
        }
    }
}
