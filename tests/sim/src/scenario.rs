//! The workload and faults of a seed.
//!
//! Most seeds draw everything at random. That rarely reaches a race that needs three or four
//! conditions at once, so the other seeds each concentrate on one part of the protocol. Seeds that
//! are [`PERIOD`] apart have the same scenario.

mod focused;

use crate::fault::CallTrigger;
use crate::mix::Verb;
use crate::network::FaultRates;
use focused::FOCUSED;
use std::time::Duration;

pub const PERIOD: u64 = 64;
/// The remainder of the seeds of the first focused scenario.
const FIRST_FOCUSED: u64 = 8;
/// A file of this size is stored as an object, not inline.
pub const LARGE: usize = 96_000;

/// A setting that is `None` or empty is drawn from the seed.
#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// The calls of programs, with their weights.
    pub mix: &'static [(Verb, usize)],
    pub clients: Option<usize>,
    pub homes: Homes,
    /// Bytes in every file.
    pub size: Option<usize>,
    /// Whether readers take leases.
    pub rwlock: Option<bool>,
    /// Probability that a program pauses while it has a file open.
    pub lingers: f64,
    /// Longest time between a write and its close, in which the data is unsaved.
    pub unsaved: Duration,
    /// Calls of each program.
    pub calls: usize,
    /// Longest pause between two calls.
    pub pause: Duration,
    pub faults: Faults,
    pub flaws: FaultRates,
    /// Whether a single server keeps its objects in a bucket.
    pub has_bucket: bool,
    /// No call may take longer. Only for scenarios without outages.
    pub slowest: Option<Duration>,
}

/// Where programs work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Homes {
    /// Each machine has a directory, and visits the others with this probability.
    Own(Option<f64>),
    /// All machines share one directory.
    Shared,
    /// One machine works in its directory, and the others only look into it.
    Watched,
    /// Like `Watched`, but the others are idle most of the time.
    Glanced,
}

/// Which machines fail, and when.
#[derive(Debug)]
pub enum Faults {
    None,
    /// At random times.
    Random,
    /// During certain calls.
    CallTrigger(CallTrigger),
    /// The machines are those of a cluster.
    Cluster(ClusterEvent),
    /// The clients run `dfs sync` instead of a mount.
    Sync(EditingMode),
    /// One mount runs a fixed program, which is interrupted after each of its calls in turn.
    Journal(Interruption),
}

/// What interrupts the program of a journal simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// The daemon, the server or both are killed.
    Kills,
    /// The mount is cut off beyond its lease, or beyond a grace period.
    Partitions,
    /// As `Partitions`, and another client changes the same names meanwhile.
    Conflicts,
    /// The program holds a lock, which another client takes after a partition or a kill.
    LostLocks,
}

/// How the users of synced directories work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditingMode {
    /// Only one machine has a user, and nothing fails. No conflict may arise.
    Alone,
    /// Every machine has a user, and nothing fails.
    Together,
    /// Every machine has a user, and machines and links fail.
    WithOutages,
}

/// What a cluster goes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// Name servers and file stores fail; disks are replaced or corrupt a replica.
    Failures,
    /// Stores are drained, also too many of them and while others fail.
    Drain,
    /// Running stores lose some of their links, or their disks fail.
    Partial,
    /// An older dump of the database is loaded and used, and then the right one.
    Rollback,
    /// The leader is killed while a client changes names.
    Ambushes,
}

const GENERAL: Scenario = Scenario {
    name: "general",
    mix: &[],
    clients: None,
    homes: Homes::Own(None),
    size: None,
    rwlock: None,
    lingers: 0.05,
    unsaved: Duration::ZERO,
    calls: 25,
    pause: Duration::from_millis(20),
    faults: Faults::Random,
    flaws: FaultRates::NONE,
    has_bucket: false,
    slowest: None,
};

impl Scenario {
    pub fn of(seed: u64) -> &'static Scenario {
        let index = (seed % PERIOD).checked_sub(FIRST_FOCUSED);
        index.and_then(|index| FOCUSED.get(index as usize)).unwrap_or(&GENERAL)
    }

    /// The names of all scenarios.
    pub fn names() -> impl Iterator<Item = &'static str> {
        let focused = FOCUSED.iter().filter(|scenario| scenario.name != GENERAL.name);
        [&GENERAL].into_iter().chain(focused).map(|scenario| scenario.name)
    }
}

#[test]
fn every_scenario_has_seeds() {
    for name in Scenario::names() {
        assert!((0..PERIOD).any(|seed| Scenario::of(seed).name == name), "{name}");
    }
}
