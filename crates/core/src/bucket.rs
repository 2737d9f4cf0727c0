//! Decides which of several copies of a file system may change and delete what is in their bucket.

/// The server that has last claimed a bucket.
#[derive(Clone, Copy, Debug)]
pub struct LastOwner {
    /// The number of its claim.
    pub term: u64,
    /// The last checkpoint of its start that the bucket has.
    pub seq: u64,
    /// Whether its end marker shows that the bucket has lost no later checkpoint.
    pub is_end_known: bool,
}

/// A server that starts.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// Whether its metadata has owned the bucket in any place.
    pub is_bound: bool,
    /// Whether its metadata has owned the bucket in its present place, and so is not a copy.
    pub is_at_home: bool,
    /// The last checkpoint in its history of the last owner's start.
    pub checkpoint: Option<u64>,
    /// The term of the owner that an administrator has given up.
    pub adopt: Option<u64>,
    /// Whether an administrator has given up an owner of which the bucket has no trace.
    pub adopts_unowned: bool,
}

/// The result of [`ownership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// It becomes the owner.
    Claim,
    /// It becomes the owner, but deletes nothing until an administrator accepts its history.
    ClaimRolledBack,
    /// It only reads.
    ReadOnly,
}

/// A server succeeds the last owner only with the same metadata, or by an administrator's decision.
pub fn ownership(last: Option<LastOwner>, candidate: Candidate) -> Ownership {
    let Some(last) = last else {
        // A copy proves that there was an owner, which may still run. Its term is lost.
        return match (candidate.is_bound && !candidate.is_at_home, candidate.adopts_unowned) {
            (false, _) => Ownership::Claim,
            (true, true) => Ownership::ClaimRolledBack,
            (true, false) => Ownership::ReadOnly,
        };
    };
    let is_current = candidate.checkpoint.is_some_and(|seq| seq >= last.seq);
    let is_adopted = candidate.adopt == Some(last.term);
    match (is_current, is_adopted) {
        (true, _) if candidate.is_at_home || is_adopted && last.is_end_known => Ownership::Claim,
        (_, true) => Ownership::ClaimRolledBack,
        _ => Ownership::ReadOnly,
    }
}

#[test]
fn copy_or_older_state_needs_the_term_of_the_last_owner() {
    use Ownership::{Claim, ClaimRolledBack, ReadOnly};
    let last = Some(LastOwner { term: 3, seq: 7, is_end_known: true });
    for (is_at_home, checkpoint, expected) in [
        (true, Some(7), [Claim, Claim, Claim]),
        (false, Some(8), [ReadOnly, ReadOnly, Claim]),
        (true, Some(6), [ReadOnly, ReadOnly, ClaimRolledBack]),
        (true, None, [ReadOnly, ReadOnly, ClaimRolledBack]),
    ] {
        let decide = |adopt| {
            ownership(
                last,
                Candidate { is_bound: true, is_at_home, checkpoint, adopt, adopts_unowned: true },
            )
        };
        assert_eq!([None, Some(2), Some(3)].map(decide), expected);
    }
}

#[test]
fn copy_deletes_nothing_if_the_end_of_the_last_owner_is_lost() {
    use Ownership::{Claim, ClaimRolledBack, ReadOnly};
    let unmarked = Some(LastOwner { term: 3, seq: 7, is_end_known: false });
    for (last, is_at_home, expected) in [
        (unmarked, true, [Claim, Claim, Claim]),
        (unmarked, false, [ReadOnly, ClaimRolledBack, ReadOnly]),
        (None, true, [Claim, Claim, Claim]),
        (None, false, [ReadOnly, ReadOnly, ClaimRolledBack]),
    ] {
        let (is_bound, checkpoint) = (true, Some(7));
        let decide = |(adopt, adopts_unowned)| {
            ownership(last, Candidate { is_bound, is_at_home, checkpoint, adopt, adopts_unowned })
        };
        assert_eq!([(None, false), (Some(3), false), (Some(99), true)].map(decide), expected);
    }
}
