//! Raises inotify events for the changes of other clients (`docs/internals/design/events.md`).
//!
//! Only a system call raises an event. So `replay` repeats each change on the mount, and the driver
//! answers its requests from the [`Script`] without changing anything. `known` records the names
//! that the kernel has, and this file receives the changes.

mod known;
mod replay;
mod script;

pub(crate) use known::KnownNames;
pub(crate) use replay::check_support;
pub(crate) use script::{Answer, Script, is_stand_in};

use dfs_client::handover::Kind;
use dfs_client::vfs::Vfs;
use dfs_core::Result;
use dfs_core::access::Credentials;
use dfs_core::event::{Link, Queue};
use dfs_proto::v1::{GetEventsRep, GetEventsReq};
use parking_lot::{Condvar, Mutex};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after the server has refused a request for changes.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the lookup of a moved directory waits for its event, which may never come.
const MOVE_WAIT: Duration = Duration::from_secs(2);
/// The interval at which it checks the length of the queue.
const QUEUE_CHECK: Duration = Duration::from_millis(10);
/// It does not wait for more events than this, because the moving client waits for the lookup.
const SHORT_QUEUE: usize = 64;

/// The events of one mount.
pub(crate) struct Events {
    vfs: Arc<Vfs>,
    pub(crate) known: Arc<KnownNames>,
    pub(crate) script: Script,
    backlog: Mutex<Backlog>,
    added: Condvar,
}

#[derive(Default)]
struct Backlog {
    queue: Queue,
    /// Whether events were dropped, so that watchers must read their directories again.
    has_gap: bool,
}

impl Events {
    /// Subscribes to the changes. Fails if the server does not offer them. A successor does not wait
    /// for the server, and reports a gap.
    pub(crate) async fn subscribe(vfs: Arc<Vfs>) -> Result<Arc<Events>> {
        let (table, mut first) = (vfs.client().table().clone(), GetEventsRep::default());
        if table.get::<u64>(Kind::Successors.only()).is_none() {
            first = request(&vfs, &first).await?;
        }
        let (known, script) =
            (Arc::new(KnownNames::new(vfs.root(), table, true)), Script::default());
        let (backlog, added) = Default::default();
        let events = Arc::new(Events { vfs, known, script, backlog, added });
        dfs_threads::spawn(events.clone().receive(first));
        Ok(events)
    }

    /// Starts to raise the events on the mount.
    pub(crate) fn raise_at(self: &Arc<Self>, mountpoint: PathBuf) -> io::Result<()> {
        let events = self.clone();
        let thread = std::thread::Builder::new().name("dfs-events".to_owned());
        thread.spawn(move || replay::run(&events, &mountpoint)).map(drop)
    }

    /// The answer to a lookup by the replay thread; `None` for the truth.
    ///
    /// A false answer detaches the name that the kernel has. That would break a working directory,
    /// a mount on the name, and the path of an open file.
    pub(crate) fn answer(&self, link: &Link) -> Option<Answer> {
        let is_unused = self.known.occupant(link).is_none_or(|it| {
            !it.is_directory
                && it.first.elapsed() < known::RECENT
                && !self.vfs.client().is_open(it.ino)
        });
        self.script.answer(link, |answer| match answer {
            Answer::Kept(ino) => self.known.is_at(ino, link),
            Answer::AbsentUnless(_) => true,
            _ => is_unused,
        })
    }

    /// Lets the replay move a directory to `path`. After a lookup of that path, it no longer could.
    pub(crate) fn wait_for_move(&self, path: &Path) {
        let until = Instant::now() + MOVE_WAIT;
        let may_wait = || self.backlog.lock().queue.len() < SHORT_QUEUE && Instant::now() < until;
        while may_wait() && !self.known.wait_for_last_name(path, QUEUE_CHECK) {}
    }

    async fn receive(self: Arc<Self>, mut last: GetEventsRep) {
        let mut is_failing = false;
        loop {
            match request(&self.vfs, &last).await {
                Ok(mut reply) => {
                    reply.missed += u64::from(last == GetEventsRep::default());
                    self.enqueue(&reply);
                    (last, is_failing) = (reply, false);
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(%error, "cannot get the changes of other clients");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    fn enqueue(&self, reply: &GetEventsRep) {
        let (mut backlog, mut lost) = (self.backlog.lock(), reply.missed);
        for notice in reply.events.iter().flat_map(dfs_proto::event::notices_from_wire) {
            // A watch keeps its inode in the kernel, and a name keeps its directory.
            let notice = notice.within(|dir| self.known.has(dir));
            lost += u64::from(notice.is_some_and(|notice| !backlog.queue.push_notice(notice)));
        }
        backlog.has_gap |= lost > 0;
        crate::metrics::count_events(0, lost);
        self.added.notify_one();
    }
}

async fn request(vfs: &Vfs, last: &GetEventsRep) -> Result<GetEventsRep> {
    let request =
        GetEventsReq { caller: None, feed: last.feed, next: last.next, wants_closes: true };
    vfs.client().call(&Credentials::root(), request).await
}
