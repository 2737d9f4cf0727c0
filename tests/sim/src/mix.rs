//! The relative frequencies of the programs' operations.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// An operation of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Stat,
    Read,
    Replace,
    Truncate,
    Unlink,
    Rename,
    /// Rename into another directory.
    Move,
    Link,
    /// Create or remove a symbolic link.
    Symlink,
    Chmod,
    Race,
    Sync,
    List,
    Mkdir,
    Rmdir,
    Append,
    ReadLog,
    Count,
    /// Increment one counter several times in a row, which earns a lock right.
    Recount,
    /// Replace two files in one transaction.
    Transact,
    ReadPair,
    /// Take a snapshot and read it, and read an earlier one again.
    Snapshot,
    /// Read cells of the file in strict mode.
    ReadRange,
    WriteRange,
    /// Write cells with write-back.
    BufferRange,
    /// Memory pressure on the machine.
    Shrink,
    /// Only a pause.
    Idle,
}

/// The default weights.
const USUAL: [(Verb, usize); 18] = [
    (Verb::Stat, 4),
    (Verb::Read, 4),
    (Verb::Replace, 6),
    (Verb::Truncate, 1),
    (Verb::Unlink, 3),
    (Verb::Rename, 4),
    (Verb::Move, 1),
    (Verb::Link, 2),
    (Verb::Chmod, 1),
    (Verb::Race, 1),
    (Verb::Sync, 1),
    (Verb::List, 1),
    (Verb::Mkdir, 3),
    (Verb::Rmdir, 2),
    (Verb::Append, 4),
    (Verb::ReadLog, 2),
    (Verb::Count, 3),
    (Verb::Shrink, 1),
];

/// The operations of one simulation, each repeated according to its weight.
pub struct Mix(Vec<Verb>);

impl Mix {
    /// The mix for a seed. Half of the simulations omit some operations and favor the others.
    pub fn of(seed: u64) -> Mix {
        let mut random = StdRng::seed_from_u64(seed);
        let leaves_out = random.random_bool(0.5);
        let mut often = |(verb, usual): (Verb, usize)| match leaves_out {
            true => vec![verb; random.random_range(0..4) * random.random_range(0..4)],
            false => vec![verb; usual],
        };
        let verbs: Vec<Verb> = USUAL.into_iter().flat_map(&mut often).collect();
        // Always include an operation that creates files.
        Mix([vec![Verb::Replace], verbs].concat())
    }

    /// Each call with its weight.
    pub fn weighted(weights: &[(Verb, usize)]) -> Mix {
        Mix(weights.iter().flat_map(|(verb, weight)| vec![*verb; *weight]).collect())
    }

    pub fn any(&self, random: &mut StdRng) -> Verb {
        self.0[random.random_range(0..self.0.len())]
    }
}
