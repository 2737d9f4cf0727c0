//! The translation: one method per FUSE operation, each of which copies its arguments, calls the
//! client and turns the result into a reply. Nothing is decided here.
//!
//! A method never blocks its FUSE thread: [`call`] polls the client once and leaves the rest to the
//! client's runtime. No method is left to fuser's defaults, which answer ENOSYS; the kernel would
//! take that for the rest of the mount's life.

mod call;
mod connect;
mod data;
mod dirs;
mod filesystem;
mod flags;
mod handles;
mod inodes;
mod lock_call;
mod locks;
mod names;
mod passthrough;
mod who;
mod xattr;

use crate::attr::Numbers;
use crate::busy_poll::BusyPoll;
use crate::callers;
use crate::notifier::Arriving;
use crate::waitlist::{WaitList, Waiting};
use call::Call;
use dfs_client::vfs::{Entry, Vfs};
use dfs_core::Ino;
use dfs_core::access::Owners;
use fuser::{FileAttr, INodeNo, Request};
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The file system fuser serves.
pub struct Driver {
    vfs: Arc<Vfs>,
    runtime: Handle,
    numbers: Numbers,
    ended: Box<dyn Fn() + Send + Sync>,
    arriving: Arc<Arriving>,
    lock_owners: Arc<locks::Owners>,
    backings: Arc<passthrough::Backings>,
    waits: Arc<WaitList>,
    busy_poll: Arc<BusyPoll>,
}

/// What the driver knows, for those who ask.
pub struct Insight {
    waits: Arc<WaitList>,
    backings: Arc<passthrough::Backings>,
}

impl Insight {
    /// Requests that wait, oldest first.
    pub fn waiting(&self) -> Vec<Waiting> {
        self.waits.snapshot()
    }

    /// Why the kernel reads no file by itself, if it does not.
    pub fn without_passthrough(&self) -> Option<String> {
        self.backings.without()
    }
}

/// Answers with which the kernel gets to know an inode.
#[derive(Clone)]
pub struct Entering {
    numbers: Numbers,
    arriving: Arc<Arriving>,
}

impl Entering {
    /// What the notifier must know of them.
    pub fn parts(self) -> (Numbers, Arc<Arriving>) {
        (self.numbers, self.arriving)
    }

    /// The attributes of an entry, which the kernel is about to be told of.
    fn attr(&self, entry: &Entry) -> FileAttr {
        self.arriving.told(entry.attr.ino);
        self.numbers.file_attr(&entry.attr)
    }
}

impl Driver {
    /// Serves `vfs`; requests that wait run on `runtime`. The kernel may read files of the folder
    /// `cache`, if there is one, by itself. `ended` is called when the kernel asks nothing more. Fails if no thread
    /// can be started.
    pub fn new(
        vfs: Arc<Vfs>,
        runtime: Handle,
        cache: Option<&Path>,
        ended: impl Fn() + Send + Sync + 'static,
    ) -> std::io::Result<Driver> {
        let owners = vfs.client().session.acts_as().map(|there| Owners::new(callers::own(), there));
        let numbers = Numbers::new(vfs.root(), owners);
        let waits = Arc::new(WaitList::start()?);
        let backings = Arc::new(passthrough::Backings::of(cache));
        let (lock_owners, busy_poll, arriving) = Default::default();
        let ended = Box::new(ended);
        Ok(Driver {
            vfs,
            runtime,
            numbers,
            ended,
            arriving,
            lock_owners,
            backings,
            waits,
            busy_poll,
        })
    }

    /// What is to know the session's descriptor.
    pub fn busy_poll(&self) -> Arc<BusyPoll> {
        self.busy_poll.clone()
    }

    /// What it knows.
    pub fn insight(&self) -> Insight {
        Insight { waits: self.waits.clone(), backings: self.backings.clone() }
    }

    /// How the kernel gets to know inodes.
    pub fn entering(&self) -> Entering {
        Entering { numbers: self.numbers.clone(), arriving: self.arriving.clone() }
    }

    /// The kernel let go of an inode that it looked up `count` times.
    fn forget(&self, ino: Ino, count: u64) {
        self.arriving.left(ino);
        self.vfs.forget(ino, count);
    }

    fn call<'a>(&'a self, op: &'static str, request: &'a Request, ino: INodeNo) -> Call<'a> {
        let ino = self.numbers.from_kernel(ino);
        let turn = self.busy_poll.asked(request.pid(), op);
        Call { driver: self, op, request, tid: request.pid(), ino, turn }
    }
}
