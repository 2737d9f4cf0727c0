//! The faults and operator actions of a cluster, decided before anything runs.

use crate::scenario::ClusterEvent;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;

/// Programs work for about this long.
pub const BUSY_MS: u64 = 15_000;

/// The machine that a fault hits.
#[derive(Clone, Debug)]
pub enum Target {
    /// The name server that leads when the fault begins.
    Leader,
    Store(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kill,
    PowerLoss,
    /// A partition from all machines and from the coordination service.
    Isolation,
    /// A partition from only some machines.
    CutFrom(Peers),
    /// Every sync on the store's disk fails.
    FailingDisk,
    /// The store restarts with an empty disk, unless it has a last intact replica.
    NewDisk,
    /// One bit flips in a replica that is not the last intact one.
    Corruption,
    /// An operator drains the store, and undoes that at the end.
    Drain,
}

/// The machines of one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peers {
    NameServers,
    Stores,
    Clients,
}

#[derive(Clone, Debug)]
pub struct Fault {
    pub at: Duration,
    pub lasts: Duration,
    pub target: Target,
    pub kind: Kind,
}

/// The faults of one simulation, the last one first.
pub fn plan(trouble: ClusterEvent, random: &mut StdRng, stores: &[String]) -> Vec<Fault> {
    let mut faults = Vec::new();
    let failures = match trouble {
        ClusterEvent::Failures | ClusterEvent::Partial => 2..6,
        ClusterEvent::Drain | ClusterEvent::Rollback => 0..3,
        ClusterEvent::Ambushes => return faults,
    };
    for _ in 0..random.random_range(failures) {
        let store = Target::Store(stores.choose(random).expect("there are stores").clone());
        let (target, kinds) =
            match random.random_bool(if trouble == ClusterEvent::Partial { 0.1 } else { 0.4 }) {
                true => (Target::Leader, &[Kind::Kill, Kind::Kill, Kind::Isolation][..]),
                false if trouble == ClusterEvent::Partial => (store, &PARTIAL_FAULTS[..]),
                false => (store, &STORE_FAULTS[..]),
            };
        let kind = *kinds.choose(random).expect("there are kinds");
        faults.push(timed(random, target, kind));
    }
    if trouble == ClusterEvent::Drain {
        // Often no store is left to take the replicas: all are draining, or the others are dead.
        let (drained, others_die) = (random.random_range(1..=stores.len()), random.random());
        for (index, store) in stores.iter().enumerate() {
            let kind = if index < drained { Kind::Drain } else { Kind::Kill };
            if kind == Kind::Drain || others_die {
                let fault = timed(random, Target::Store(store.clone()), kind);
                faults.push(Fault { lasts: fault.lasts + Duration::from_millis(BUSY_MS), ..fault });
            }
        }
    }
    faults.sort_by_key(|fault| std::cmp::Reverse(fault.at));
    faults
}

const STORE_FAULTS: [Kind; 5] =
    [Kind::Kill, Kind::PowerLoss, Kind::Isolation, Kind::NewDisk, Kind::Corruption];

const PARTIAL_FAULTS: [Kind; 4] = [
    Kind::CutFrom(Peers::NameServers),
    Kind::CutFrom(Peers::Stores),
    Kind::CutFrom(Peers::Clients),
    Kind::FailingDisk,
];

fn timed(random: &mut StdRng, target: Target, kind: Kind) -> Fault {
    let at = Duration::from_millis(random.random_range(1_000..BUSY_MS));
    let longest = if random.random() { 3_000 } else { 20_000 };
    Fault { at, lasts: Duration::from_millis(random.random_range(100..longest)), target, kind }
}
