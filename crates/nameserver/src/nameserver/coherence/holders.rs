//! Reports which clients cache a file, and at which version.
//!
//! A change starts only after every holder of a callback promise has invalidated the old state, so
//! a holder always has the current version. Watchers have no promises; the versions sent to them
//! are recorded here.

use super::Coherence;
use crate::nameserver::replies::{REREADS, busy, wire_size};
use crate::nameserver::resolve;
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::{Item, Key};
use dfs_core::grant::Mode;
use dfs_core::page::{self, Page, PageRequest};
use dfs_core::{Ino, Result, SessionId};
use dfs_proto::v1;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The content version of a file, or the entry version of a directory.
fn version(attr: &Attr) -> u64 {
    if attr.kind == Kind::Directory { attr.dir_ver } else { attr.content_ver }
}

/// The path API clients that watch a directory.
#[derive(Default)]
pub struct Watchers {
    all: Mutex<BTreeMap<u64, Watcher>>,
}

struct Watcher {
    client: String,
    root: Ino,
    /// Whether the whole subtree is watched.
    recursive: bool,
    /// The versions sent to it. May include inodes that have since left the directory.
    sent: HashMap<Ino, u64>,
}

/// The registration of a watcher; removed on drop.
pub struct WatchGuard {
    watchers: Arc<Watchers>,
    number: u64,
}

impl Watchers {
    /// Forgets unlinked inodes, which can no longer be queried.
    pub(super) fn forget(&self, items: &[Item]) {
        for item in items {
            let Item::Nlink0 { ino } = item else { continue };
            for watcher in self.all.lock().values_mut() {
                watcher.sent.remove(ino);
            }
        }
    }

    /// The watchers that were sent an inode. `above` lists its ancestors, nearest first.
    fn of(&self, ino: Ino, above: &[Ino]) -> Vec<(page::Key, v1::Holder)> {
        let watchers = self.all.lock();
        let covers = |(_, watcher): &(&u64, &Watcher)| match watcher.recursive {
            true => above.contains(&watcher.root),
            false => above.first() == Some(&watcher.root),
        };
        let watchers = watchers.iter().filter(covers);
        let holder = |(number, watcher): (&u64, &Watcher)| {
            let ver = *watcher.sent.get(&ino)?;
            let holder = v1::Holder { sid: 0, client: watcher.client.clone(), ver, writes: false };
            // Sorted after all sessions.
            Some(((u64::MAX, *number), holder))
        };
        watchers.filter_map(holder).collect()
    }
}

impl WatchGuard {
    /// Records that these attributes are being sent to the watcher.
    pub fn record_sent<'a>(&self, attrs: impl Iterator<Item = &'a Attr>) {
        if let Some(watcher) = self.watchers.all.lock().get_mut(&self.number) {
            watcher.sent.extend(attrs.map(|attr| (attr.ino, version(attr))));
        }
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.watchers.all.lock().remove(&self.number);
    }
}

impl Coherence {
    /// Registers a watcher of a directory, or of its subtree if `recursive`.
    pub fn watching(&self, client: String, root: Ino, recursive: bool) -> WatchGuard {
        let number = self.state.lock().number();
        let watcher = Watcher { client, root, recursive, sent: HashMap::new() };
        self.watchers.all.lock().insert(number, watcher);
        WatchGuard { watchers: self.watchers.clone(), number }
    }

    /// The current version of an inode that was found in `dir`, and a page of its holders.
    pub fn who_has(
        &self,
        ino: Ino,
        dir: Ino,
        page: PageRequest,
    ) -> Result<(u64, Page<v1::Holder>)> {
        let mut above = vec![dir];
        while let Some(dir) = above.last().copied().filter(|dir| *dir != Ino::ROOT) {
            above.push(resolve::attr(&*self.state.store, dir)?.parent);
        }
        for _ in 0..REREADS {
            let ver = version(&resolve::attr(&*self.state.store, ino)?);
            let mounts = self.mounts_with(ino, ver).into_iter().map(|h| ((h.sid, h.ver), h));
            let holders = page.select(mounts.chain(self.watchers.of(ino, &above)), wire_size);
            if version(&resolve::attr(&*self.state.store, ino)?) == ver {
                return Ok((ver, holders));
            }
        }
        Err(busy("file"))
    }

    /// The mounts that cache an inode at its current version `ver`, or still read an older one.
    fn mounts_with(&self, ino: Ino, ver: u64) -> Vec<v1::Holder> {
        let machines = self.state.lock();
        let promised = machines.hub.promised_to(Key::Attr(ino)).map(|sid| (sid, ver));
        let old = machines.hub.pins(ino).map(|(old, sid)| (sid, old));
        let mut holders: BTreeMap<(SessionId, u64), bool> =
            promised.chain(old).map(|holder| (holder, false)).collect();
        let writers = machines.grants.holders(ino).filter(|g| g.mode == Mode::Write && !g.passing);
        holders.extend(writers.map(|grant| ((grant.session, ver), true)));
        let client = |sid| machines.sessions.description(sid).unwrap_or_default().to_owned();
        let holder = |((sid, ver), writes): ((SessionId, u64), bool)| v1::Holder {
            sid: sid.0,
            client: client(sid),
            ver,
            writes,
        };
        holders.into_iter().map(holder).collect()
    }
}
