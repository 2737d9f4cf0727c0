//! Watches a directory: sends its contents, then every change.
//!
//! The name server reports which entries and inodes a change affected. Each is looked up again, so
//! the watcher always receives the current state.
//!
//! The changes of the whole file system are filtered as they arrive, also during a listing and while
//! the watcher is slow. Otherwise a busy server would restart the listing of a large tree forever.

use super::table::{InsertedEntry, Table};
use super::{Paths, Place, User};
use crate::nameserver::coherence::changes::{ChangedItems, Listener};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::Item;
use dfs_core::limits::{PAGE_PATH_BYTES, READDIR_PAGE};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::BTreeSet;
use tokio::sync::mpsc;

/// Maximum number of messages queued for the network.
const QUEUE: usize = 4;
/// A backlog that exceeds this and the size of the tree is replaced by a new listing.
const BACKLOG_MAX: usize = 65_536;

/// A path relative to the watched directory, and its attributes.
pub type Found = (Vec<u8>, Attr);

/// One message to a watcher.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WatchEvent {
    /// A new full listing starts here; discard all earlier state.
    pub begins: bool,
    /// Paths that were removed, with their subtrees. Apply these before `found`.
    pub gone: Vec<Vec<u8>>,
    /// New or changed entries, each directory before its contents.
    pub found: Vec<Found>,
    /// The full listing is complete.
    pub complete: bool,
}

impl Paths {
    /// Streams the contents of a directory or subtree, and then every change. Errors: `NotFound`,
    /// `NotDirectory`, `AccessDenied`. Later errors are delivered in place of a message.
    pub async fn watch(
        &self,
        user: &User,
        place: &Place,
        recursive: bool,
    ) -> Result<mpsc::Receiver<Result<WatchEvent>>> {
        let result = async {
            let session = self.session(user)?;
            let root = self.find(&session, place).await?;
            require!(root.kind == Kind::Directory, NotDirectory, "only a directory can be watched");
            let (send, event) = mpsc::channel(QUEUE);
            let paths = self.clone();
            // The task ends when the receiver is dropped.
            dfs_threads::spawn(async move {
                let (table, event) = (Table::new(root.ino), WatchEvent::default());
                let (session, send) = (&session, &send);
                let (paths, root) = (&paths, root.ino);
                let mut watch = Watch {
                    paths,
                    session,
                    send,
                    root,
                    recursive,
                    table,
                    event,
                    bytes: 0,
                    changes: paths.server.changes.listen(),
                    backlog: Backlog::default(),
                    page: BTreeSet::new(),
                };
                if let Err(error) = watch.run().await {
                    // The receiver may be gone.
                    let _ = send.send(Err(error)).await;
                }
            });
            Ok(event)
        };
        self.explain(user, &[place], result.await).await
    }
}

struct Watch<'a> {
    paths: &'a Paths,
    session: &'a EphemeralSession,
    send: &'a mpsc::Sender<Result<WatchEvent>>,
    root: Ino,
    recursive: bool,
    /// The state that was sent or is pending in `event`.
    table: Table,
    event: WatchEvent,
    /// Length of the paths in `event`.
    bytes: usize,
    changes: Listener,
    backlog: Backlog,
    /// The inodes of the last page that was read. Some may not be in `table` yet.
    page: BTreeSet<Ino>,
}

/// The entries and inodes of the tree that have changed and must be looked up again.
#[derive(Default)]
struct Backlog {
    names: BTreeSet<(Ino, Name)>,
    inodes: BTreeSet<Ino>,
    /// Some are unknown, so the listing must restart.
    has_gap: bool,
}

impl Backlog {
    fn len(&self) -> usize {
        self.names.len() + self.inodes.len()
    }
}

impl Watch<'_> {
    /// Always ends with an error, including when the receiver is dropped.
    async fn run(&mut self) -> Result<()> {
        let root = self.root;
        loop {
            // Subscribe before reading, so that concurrent changes are not missed.
            (self.changes, self.backlog) = (self.paths.server.changes.listen(), Backlog::default());
            (self.table, self.event) =
                (Table::new(root), WatchEvent { begins: true, ..WatchEvent::default() });
            self.list(root).await?;
            self.event.complete = true;
            self.send_event().await?;
            while !self.backlog.has_gap {
                if self.backlog.len() > 0 {
                    self.refresh().await?;
                    continue;
                }
                tokio::select! {
                    changed = self.changes.next() => self.note(changed),
                    () = self.send.closed() => return Err(left()),
                }
            }
        }
    }

    async fn send_event(&mut self) -> Result<()> {
        let event = std::mem::take(&mut self.event);
        self.bytes = 0;
        if event == WatchEvent::default() {
            return Ok(());
        }
        let send = self.send;
        loop {
            tokio::select! {
                biased;
                permit = send.reserve() => {
                    return permit.map(|permit| permit.send(Ok(event))).map_err(|_| left());
                }
                changed = self.changes.next(), if !self.backlog.has_gap => self.note(changed),
            }
        }
    }

    /// Adds the changes that concern the tree to the backlog. `None` stands for missed changes. An
    /// inode that is not known yet needs no record, because it will be read after this change.
    fn note(&mut self, changed: Option<Vec<ChangedItems>>) {
        self.backlog.has_gap |= changed.is_none();
        for item in changed.iter().flatten().flat_map(|items| items.iter()) {
            self.backlog.has_gap |= self.backlog.len() > BACKLOG_MAX.max(self.table.inodes());
            match item {
                _ if self.backlog.has_gap => return,
                Item::DirNames { dir, names } if self.is_watched(*dir) => {
                    self.backlog.names.extend(names.iter().map(|name| (*dir, name.clone())));
                }
                Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => {
                    let is_known =
                        self.table.places(*ino).next().is_some() || self.page.contains(ino);
                    self.backlog.inodes.extend(is_known.then_some(*ino));
                }
                // Committed changes never contain the last two kinds.
                Item::DirNames { .. } | Item::DirAll { .. } | Item::Undelegate { .. } => {}
            }
        }
    }

    fn note_available(&mut self) {
        let changed = self.changes.available();
        self.note(changed);
    }

    /// Reports the contents of a new directory, recursively if requested.
    async fn list(&mut self, dir: Ino) -> Result<()> {
        let (paths, session, mut left) = (self.paths, self.session, vec![dir]);
        while let Some(dir) = left.pop() {
            let (mut cookie, mut end) = (0, false);
            while !end {
                self.note_available();
                let page = match paths.read_dir(session, dir, cookie, READDIR_PAGE).await {
                    Ok(page) => page,
                    // Otherwise the watcher would never receive anything.
                    Err(error) if error.code == Code::AccessDenied && dir == self.root => {
                        return Err(error);
                    }
                    Err(error) if is_hidden(&error) => break,
                    Err(error) => return Err(error),
                };
                end = page.end;
                self.page = page.entries.iter().map(|(entry, _)| entry.ino).collect();
                for (entry, attr) in page.entries {
                    cookie = entry.cookie;
                    left.extend(self.record_entry(dir, &entry.name, attr).await?);
                }
            }
        }
        Ok(())
    }

    fn is_watched(&self, dir: Ino) -> bool {
        dir == self.root || (self.recursive && self.table.has(dir))
    }

    /// Looks up again everything in the backlog.
    async fn refresh(&mut self) -> Result<()> {
        let Backlog { mut names, inodes, .. } = std::mem::take(&mut self.backlog);
        names.extend(inodes.into_iter().flat_map(|ino| self.table.places(ino)).cloned());
        let (paths, session) = (self.paths, self.session);
        for (dir, name) in &names {
            self.note_available();
            let attr = match paths.lookup(session, *dir, name).await {
                Ok(attr) => attr,
                Err(error) if is_hidden(&error) => None,
                Err(error) => return Err(error),
            };
            if let Some(new) = self.record_entry(*dir, name, attr).await? {
                self.list(new).await?;
            }
        }
        self.send_event().await
    }

    /// Records the target of an entry. Returns a new directory whose contents must be listed.
    async fn record_entry(
        &mut self,
        dir: Ino,
        name: &Name,
        attr: Option<Attr>,
    ) -> Result<Option<Ino>> {
        let mut gone = Vec::new();
        let to = attr.as_ref().map(|attr| (attr.ino, attr.kind == Kind::Directory));
        let placed = self.table.set(dir, name, to, &mut gone);
        let found = self.event.found.len();
        if found >= READDIR_PAGE || self.bytes >= PAGE_PATH_BYTES || (found > 0 && !gone.is_empty())
        {
            self.send_event().await?;
        }
        for path in gone {
            if self.bytes >= PAGE_PATH_BYTES {
                self.send_event().await?;
            }
            self.bytes += path.len();
            self.event.gone.push(path);
        }
        let (Some(InsertedEntry { path, is_new }), Some(attr)) = (placed, attr) else {
            return Ok(None);
        };
        let new = (is_new && self.recursive).then_some(attr.ino);
        self.bytes += path.len();
        self.event.found.push((path, attr));
        Ok(new)
    }
}

fn left() -> FsError {
    FsError::new(Code::NotConnected, "the watcher has disconnected")
}

/// Whether an entry is omitted from the table because it is gone or inaccessible.
fn is_hidden(error: &FsError) -> bool {
    matches!(error.code, Code::AccessDenied | Code::NotFound | Code::Stale | Code::NotDirectory)
}

#[cfg(test)]
mod tests;
