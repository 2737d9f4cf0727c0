//! A server with history, whose clock and maintenance the test controls.

use crate::harness::Running;
use crate::harness::program::Program;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Result};
use dfs_server::clock::Clock;
use dfs_server::nameserver::NameServer;
use dfs_server::paths::{
    Filter, Paths, Piece, Place, RestoreSource, Restored, Source, StoreOptions, User,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// Seconds in an hour.
pub const HOUR: u64 = 3600;
/// Seconds in a day.
pub const DAY: u64 = 24 * HOUR;
/// 2027-01-04T00:00:00Z, a Monday.
const START: i64 = 1_799_020_800;

#[derive(Default)]
struct ManualClock {
    /// Seconds since [`START`].
    elapsed: AtomicU64,
    /// Seconds by which the wall clock is wrong.
    error: AtomicI64,
}

impl Clock for ManualClock {
    fn now(&self) -> BootTime {
        BootTime(Duration::from_secs(self.elapsed.load(Ordering::Relaxed)))
    }

    fn wall(&self) -> Timestamp {
        let elapsed = self.elapsed.load(Ordering::Relaxed) as i64;
        Timestamp { seconds: START + elapsed + self.error.load(Ordering::Relaxed), nanos: 0 }
    }
}

/// The data of an upload.
struct Data(Option<Vec<u8>>);

impl Source for Data {
    async fn next(&mut self) -> Result<Option<Piece>> {
        Ok(self.0.take().map(|data| Piece::Data(data.into(), None)))
    }
}

/// What a restore must reproduce of an entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub kind: Kind,
    pub access: (u32, u32, u32),
    pub mtime: Timestamp,
    /// The size and checksum of the data or of the link target.
    pub content: (usize, u32),
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A full copy of a tree, by path.
pub type Tree = BTreeMap<String, Node>;

/// The server and a client.
pub struct Site {
    dir: TempDir,
    clock: Arc<ManualClock>,
    running: Running,
    pub program: Program,
    pub paths: Paths,
}

/// A user whose group has the same number.
pub fn user(uid: u32) -> User {
    User { who: Credentials::new(uid, uid, Vec::new()), client: "test".into() }
}

/// A path.
pub fn place(path: &str) -> Place {
    Place::of_names(path.split('/')).unwrap()
}

impl Site {
    /// Starts a server with an empty tree.
    pub async fn new() -> Site {
        let site = Site::open(tempfile::tempdir().unwrap(), Arc::default()).await;
        site.server().timeline.enable().await.unwrap();
        site
    }

    async fn open(dir: TempDir, clock: Arc<ManualClock>) -> Site {
        let running = Running::start_at(dir.path(), clock.clone(), |settings| settings).await;
        let (program, paths) = (Program::new(&running).await, running.paths.clone().unwrap());
        Site { dir, clock, running, program, paths }
    }

    /// Stops the server and starts another one on its data.
    pub async fn restart(self) -> Site {
        let store = self.server().store.clone();
        self.running.kill().await;
        drop((self.program, self.paths));
        // Its last tasks may still commit, and no lock keeps two servers of one process apart.
        let began = std::time::Instant::now();
        while Arc::strong_count(&store) > 1 {
            assert!(began.elapsed() < Duration::from_secs(30), "the server is still in use");
            tokio::task::yield_now().await;
        }
        drop(store);
        Site::open(self.dir, self.clock).await
    }

    pub fn server(&self) -> &Arc<NameServer> {
        self.paths.server()
    }

    /// Advances the clock, and returns the time.
    pub fn wait(&self, seconds: u64) -> Timestamp {
        self.clock.elapsed.fetch_add(seconds, Ordering::Relaxed);
        self.clock.wall()
    }

    /// Sets the wall clock so many seconds ahead of the true time.
    pub fn set_clock_error(&self, seconds: i64) {
        self.clock.error.store(seconds, Ordering::Relaxed);
    }

    /// Writes a file as a user.
    pub async fn write(&self, uid: u32, path: &str, data: &[u8]) -> Result<Attr> {
        let how = StoreOptions { mode: 0o644, ..StoreOptions::default() };
        Box::pin(self.paths.store(&user(uid), &place(path), how, &mut Data(Some(data.into()))))
            .await
    }

    pub async fn maintain(&self) {
        Box::pin(self.server().timeline.maintain()).await.unwrap();
    }

    pub async fn snapshot(&self, path: &str, name: &str) -> Result<()> {
        self.paths.create_snapshot((&user(0), true), &place(path), name).await
    }

    pub async fn restore(
        &self,
        path: &str,
        to: Option<&str>,
        source: RestoreSource,
    ) -> Result<Restored> {
        self.paths.restore(&user(0), (&place(path), to.map(place).as_ref()), source).await
    }

    /// All entries below a directory.
    pub async fn list(&self, dir: &str) -> Result<BTreeMap<String, Attr>> {
        let (filter, mut after, mut all) = (Filter::new(true, "")?, Vec::new(), BTreeMap::new());
        loop {
            // Small pages, so that some of them end at entries that did not exist at a point.
            let page = self.paths.list(&user(0), &place(dir), &filter, 7, after).await?;
            let named = |(path, attr): (Vec<u8>, Option<Attr>)| {
                (String::from_utf8(path).unwrap(), attr.unwrap())
            };
            all.extend(page.found.into_iter().map(named));
            after = page.next;
            if after.is_empty() {
                return Ok(all);
            }
        }
    }

    /// Reads everything below a directory.
    pub async fn copy(&self, dir: &str) -> Result<Tree> {
        let mut tree = Tree::new();
        for (name, attr) in self.list(dir).await? {
            let (at, mut data) = (place(&format!("{dir}/{name}")), attr.link_target.clone());
            if attr.kind == Kind::File && attr.size > 0 {
                data = self.read(0, &at).await?;
            }
            let xattrs = self.server().store.xattrs(attr.ino)?;
            let (access, content) =
                ((attr.mode, attr.uid, attr.gid), (data.len(), crc32c::crc32c(&data)));
            tree.insert(name, Node { kind: attr.kind, access, mtime: attr.mtime, content, xattrs });
        }
        Ok(tree)
    }

    /// Reads a file as a user.
    pub async fn read(&self, uid: u32, file: &Place) -> Result<Vec<u8>> {
        let mut fetched =
            self.paths.fetch(&user(uid), file, |attr| Range::new(0, attr.size)).await?;
        let mut all = Vec::new();
        while let Some(piece) = fetched.pieces.recv().await {
            match piece? {
                Piece::Data(data, _) => all.extend_from_slice(&data),
                Piece::Hole(len) => all.resize(all.len() + len as usize, 0),
            }
        }
        Ok(all)
    }
}
