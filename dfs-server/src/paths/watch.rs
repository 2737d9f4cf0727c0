//! Watches a directory: sends its contents, then every change.
//!
//! The name server reports which entries and inodes a change affected. Each is looked up again, so
//! the watcher always receives the current state.

use super::table::{Placed, Table};
use super::{Paths, Place, User};
use crate::nameserver::changes::Told as Changed;
use crate::nameserver::guests::Guest;
use dfs_core::attr::{Attr, Kind};
use dfs_core::hub::Item;
use dfs_core::limits::{PAGE_PATH_BYTES, READDIR_PAGE};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::BTreeSet;
use tokio::sync::mpsc;

/// Maximum number of messages queued for the network.
const QUEUE: usize = 4;

/// A path relative to the watched directory, and its attributes.
pub type Found = (Vec<u8>, Attr);

/// One message to a watcher.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Told {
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
    ) -> Result<mpsc::Receiver<Result<Told>>> {
        let guest = self.guest(user)?;
        let root = self.find(&guest, place).await?;
        if root.kind != Kind::Directory {
            return Err(FsError::new(Code::NotDirectory, "only a directory can be watched"));
        }
        let (send, told) = mpsc::channel(QUEUE);
        let paths = self.clone();
        // The task ends when the receiver is dropped.
        tokio::spawn(async move {
            let (table, told) = (Table::new(root.ino), Told::default());
            let (guest, send) = (&guest, &send);
            let (paths, root) = (&paths, root.ino);
            let mut watch = Watch { paths, guest, send, root, recursive, table, told, bytes: 0 };
            if let Err(error) = watch.run().await {
                // The receiver may be gone.
                let _ = send.send(Err(error)).await;
            }
        });
        Ok(told)
    }
}

struct Watch<'a> {
    paths: &'a Paths,
    guest: &'a Guest,
    send: &'a mpsc::Sender<Result<Told>>,
    root: Ino,
    recursive: bool,
    /// The state that was sent or is pending in `told`.
    table: Table,
    told: Told,
    /// Length of the paths in `told`.
    bytes: usize,
}

impl Watch<'_> {
    /// Always ends with an error, including when the receiver is dropped.
    async fn run(&mut self) -> Result<()> {
        let root = self.root;
        loop {
            // Subscribe before reading, so that concurrent changes are not missed.
            let mut changes = self.paths.server.changes.listen();
            (self.table, self.told) = (Table::new(root), Told { begins: true, ..Told::default() });
            self.list(root).await?;
            self.told.complete = true;
            self.tell().await?;
            loop {
                let changed = tokio::select! {
                    changed = changes.next() => changed,
                    () = self.send.closed() => return Err(left()),
                };
                let Some(changed) = changed else { break };
                self.look_again(&changed).await?;
            }
        }
    }

    async fn tell(&mut self) -> Result<()> {
        let told = std::mem::take(&mut self.told);
        self.bytes = 0;
        if told == Told::default() {
            return Ok(());
        }
        self.send.send(Ok(told)).await.map_err(|_| left())
    }

    /// Reports the contents of a new directory, recursively if requested.
    async fn list(&mut self, dir: Ino) -> Result<()> {
        let (server, guest, mut left) = (&self.paths.server, self.guest, vec![dir]);
        while let Some(dir) = left.pop() {
            let (mut cookie, mut end) = (0, false);
            while !end {
                let page = guest.ask(|caller| async move {
                    server.list(&caller, dir, cookie, READDIR_PAGE, true).await
                });
                let page = match page.await {
                    Ok((page, _)) => page,
                    // Otherwise the watcher would never receive anything.
                    Err(error) if error.code == Code::AccessDenied && dir == self.root => {
                        return Err(error);
                    }
                    Err(error) if is_hidden(&error) => break,
                    Err(error) => return Err(error),
                };
                end = page.end;
                for (entry, attr) in page.entries {
                    cookie = entry.cookie;
                    left.extend(self.learn(dir, &entry.name, attr).await?);
                }
            }
        }
        Ok(())
    }

    fn is_watched(&self, dir: Ino) -> bool {
        dir == self.root || (self.recursive && self.table.has(dir))
    }

    /// Looks up again everything that the changes affected.
    async fn look_again(&mut self, changed: &[Changed]) -> Result<()> {
        let mut names = BTreeSet::new();
        for item in changed.iter().flat_map(|items| items.iter()) {
            match item {
                Item::DirNames { dir, names: changed } if self.is_watched(*dir) => {
                    names.extend(changed.iter().map(|name| (*dir, name.clone())));
                }
                Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => {
                    names.extend(self.table.places(*ino).cloned());
                }
                // Committed changes never contain the last two kinds.
                Item::DirNames { .. } | Item::DirAll { .. } | Item::Undelegate { .. } => {}
            }
        }
        let (server, guest) = (&self.paths.server, self.guest);
        for (dir, name) in &names {
            let look = guest.ask(|caller| async move { server.lookup(&caller, *dir, name).await });
            let attr = match look.await {
                Ok((attr, _)) => attr,
                Err(error) if is_hidden(&error) => None,
                Err(error) => return Err(error),
            };
            if let Some(new) = self.learn(*dir, name, attr).await? {
                self.list(new).await?;
            }
        }
        self.tell().await
    }

    /// Records the target of an entry. Returns a new directory whose contents must be listed.
    async fn learn(&mut self, dir: Ino, name: &Name, attr: Option<Attr>) -> Result<Option<Ino>> {
        let mut gone = Vec::new();
        let to = attr.as_ref().map(|attr| (attr.ino, attr.kind == Kind::Directory));
        let placed = self.table.set(dir, name, to, &mut gone);
        let found = self.told.found.len();
        if found >= READDIR_PAGE || self.bytes >= PAGE_PATH_BYTES || (found > 0 && !gone.is_empty())
        {
            self.tell().await?;
        }
        for path in gone {
            if self.bytes >= PAGE_PATH_BYTES {
                self.tell().await?;
            }
            self.bytes += path.len();
            self.told.gone.push(path);
        }
        let (Some(Placed { path, is_new }), Some(attr)) = (placed, attr) else { return Ok(None) };
        let new = (is_new && self.recursive).then_some(attr.ino);
        self.bytes += path.len();
        self.told.found.push((path, attr));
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
