//! How often programs do what.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// What a program may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Stat,
    Read,
    Replace,
    Truncate,
    Unlink,
    Rename,
    /// To another directory.
    Move,
    Link,
    Chmod,
    Race,
    Sync,
    List,
    Mkdir,
    Rmdir,
    Append,
    ReadLog,
    Count,
    /// Replace two files in one transaction.
    Transact,
    ReadPair,
    /// Memory is short on the machine.
    Shrink,
}

/// How often of all times.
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

/// What the programs of one simulation do: each stands there as often as it is done.
pub struct Mix(Vec<Verb>);

impl Mix {
    /// That of a seed. In every other simulation some things are never done, and the others more often.
    pub fn of(seed: u64) -> Mix {
        let mut random = StdRng::seed_from_u64(seed);
        let leaves_out = random.random_bool(0.5);
        let mut often = |(verb, usual): (Verb, usize)| match leaves_out {
            true => vec![verb; random.random_range(0..4) * random.random_range(0..4)],
            false => vec![verb; usual],
        };
        let verbs: Vec<Verb> = USUAL.into_iter().flat_map(&mut often).collect();
        // Something has to be there.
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
