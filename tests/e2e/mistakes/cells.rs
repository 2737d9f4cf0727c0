//! The axes of the matrix, and which of their combinations exist.

use std::fmt;

/// The processes of a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One server.
    Single,
    /// One server with authentication enabled.
    Secured,
    /// A name server and two file stores. Each object has one replica, so no loss is masked.
    Stores,
    /// A name server and three file stores, with two replicas.
    Replicated,
    /// The same with ZooKeeper and PostgreSQL.
    Failover,
}

/// A piece of persistent state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The whole data directory of the name server.
    DataDirectory,
    MetadataFile,
    Log,
    MetadataAndLog,
    Objects,
    Security,
    /// The whole data directory of one file store.
    StoreDirectory,
    StoreObjects,
    ReplicaIndex,
    /// The PostgreSQL database.
    Database,
    ZooKeeperTree,
    SyncJournal,
    SyncedDirectory,
    Backup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    Missing,
    Empty,
    /// Replaced by an older copy of itself.
    Older,
    /// Replaced by the same state of another file system.
    Foreign,
    /// Copied, and used by two processes concurrently.
    Cloned,
    /// Unflushed writes are lost.
    Unflushed,
    BitFlip,
    DiskFull,
    ReadOnly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    NameServer,
    FileStore,
    PostgreSql,
    ZooKeeper,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    DownAtStart,
    Restarted,
    /// Down for longer than the session, repair and collection timers.
    DownForLong,
    Slow,
}

#[derive(Clone, Copy, Debug)]
pub enum Cell {
    Mistake(Layout, State, Mistake),
    Outage(Layout, Dependency, Outage),
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Mistake(layout, state, mistake) => write!(f, "{layout:?}/{state:?}/{mistake:?}"),
            Cell::Outage(layout, service, outage) => write!(f, "{layout:?}/{service:?}/{outage:?}"),
        }
    }
}

/// Every cell of the matrix.
pub fn all() -> impl Iterator<Item = Cell> {
    use {Dependency::*, Layout::*, Mistake::*, Outage::*, State::*};
    const STATES: [(Layout, &[State]); 5] = [
        (Failover, &[Database, ZooKeeperTree]),
        (Stores, &[DataDirectory, MetadataAndLog, StoreDirectory, StoreObjects, ReplicaIndex]),
        (Replicated, &[StoreDirectory, StoreObjects, ReplicaIndex]),
        (Single, &[DataDirectory, MetadataFile, Log, MetadataAndLog, Objects, Backup]),
        (Secured, &[Security]),
    ];
    const MISTAKES: [Mistake; 9] =
        [Missing, Empty, Older, Foreign, Cloned, Unflushed, BitFlip, DiskFull, ReadOnly];
    const DEPENDENCIES: [(Layout, &[Dependency]); 2] = [
        (Failover, &[NameServer, FileStore, PostgreSql, ZooKeeper]),
        (Stores, &[NameServer, FileStore]),
    ];
    const OUTAGES: [Outage; 4] = [DownAtStart, Restarted, DownForLong, Slow];
    let mut cells = Vec::new();
    for state in [SyncJournal, SyncedDirectory] {
        cells.extend(MISTAKES.map(|mistake| Cell::Mistake(Single, state, mistake)));
    }
    for (layout, dependencies) in DEPENDENCIES {
        for dependency in dependencies {
            cells.extend(OUTAGES.map(|outage| Cell::Outage(layout, *dependency, outage)));
        }
    }
    for (layout, states) in STATES {
        for state in states {
            let mistakes = MISTAKES.into_iter().filter(|mistake| exists(layout, *state, *mistake));
            cells.extend(mistakes.map(|mistake| Cell::Mistake(layout, *state, mistake)));
        }
    }
    cells.into_iter()
}

fn exists(layout: Layout, state: State, mistake: Mistake) -> bool {
    use {Mistake::*, State::*};
    let is_whole_directory = matches!(state, DataDirectory | StoreDirectory | Backup);
    match (state, mistake) {
        // ZooKeeper refuses to serve with such a disk, which the outage cells cover.
        (ZooKeeperTree, BitFlip | ReadOnly) => false,
        // These hit a whole disk, so the cell of the whole directory covers its parts.
        (_, Unflushed | DiskFull) => is_whole_directory,
        // The cells of the parts flip a bit in each of them.
        (DataDirectory | StoreDirectory | MetadataAndLog, BitFlip) => false,
        (Database | ZooKeeperTree, Cloned) => true,
        // A process needs a whole directory, and two single servers share nothing.
        (_, Cloned) => is_whole_directory && layout != Layout::Single,
        _ => true,
    }
}
