//! The identity check that every holder of state applies before it trusts a peer
//! (`docs/admin/safety.md`).
//!
//! A file system has a random ID and a history. The history lists each start of a name server with
//! the highest sequence number that this start checkpointed. A data directory, a file store, the
//! coordination service and a backup each record the latest [`Identity`] they have seen. Metadata
//! whose history lacks that position was rolled back, or continues from an older copy.

use crate::planted::{Fault, planted};
use siphasher::sip::SipHasher13;
use std::fmt;
use std::hash::Hasher;
use std::str::FromStr;

/// The random ID of a file system, shown as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemId(pub u64);

impl FileSystemId {
    /// The ID of the file system with this cookie key. Data of every release has such a key.
    pub fn of_key(cookie_key: &[u8; 16]) -> FileSystemId {
        let mut hasher = SipHasher13::new_with_key(cookie_key);
        hasher.write(b"cluster");
        FileSystemId(hasher.finish().max(1))
    }
}

/// A point in the history of a file system. The default is the beginning of every history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Identifies one start of a name server: its wall clock time in nanoseconds since 1970.
    pub start: u64,
    /// The sequence number of a durable checkpoint of that start.
    pub seq: u64,
}

/// A file system at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The file system.
    pub id: FileSystemId,
    /// The position in its history.
    pub position: Position,
}

/// The facts about a peer's metadata that [`check`] needs.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its file system; `None` if the metadata is empty.
    pub id: Option<FileSystemId>,
    /// The last checkpoint in its history of the start that the recorded position names.
    pub checkpoint: Option<u64>,
    /// An administrator has given up all positions of starts before this one.
    pub accepted_before: u64,
}

/// The result of [`check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The same file system, at or after the recorded position: proceed.
    Same,
    /// The same file system at an earlier position or on another branch: delete nothing.
    Behind,
    /// Another file system, or empty metadata: refuse.
    Foreign,
}

/// Compares a recorded identity with a peer.
pub fn check(recorded: Identity, peer: Peer) -> Verdict {
    if peer.id != Some(recorded.id) {
        return Verdict::Foreign;
    }
    let Position { start, seq } = recorded.position;
    let is_known = peer.checkpoint.is_some_and(|last| last >= seq);
    match start == 0
        || start < peer.accepted_before
        || is_known
        || planted(Fault::RollbackUnnoticed)
    {
        true => Verdict::Same,
        false => Verdict::Behind,
    }
}

impl fmt::Display for FileSystemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for FileSystemId {
    type Err = String;

    fn from_str(text: &str) -> Result<FileSystemId, String> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = u64::from_str_radix(text, 16).ok().filter(|_| is_hex).map(FileSystemId);
        id.ok_or_else(|| format!("'{text}' is not a file system ID (16 hexadecimal digits)"))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.start, self.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: FileSystemId = FileSystemId(0xab);
    const SEEN: Identity = Identity { id: ID, position: Position { start: 100, seq: 7 } };
    const PEER: Peer = Peer { id: Some(ID), checkpoint: Some(7), accepted_before: 0 };

    #[test]
    fn peer_at_or_after_the_recorded_position_is_the_same() {
        assert_eq!(check(SEEN, PEER), Verdict::Same);
        assert_eq!(check(SEEN, Peer { checkpoint: Some(8), ..PEER }), Verdict::Same);
        let without_position = Identity { id: ID, position: Position::default() };
        assert_eq!(check(without_position, Peer { checkpoint: None, ..PEER }), Verdict::Same);
    }

    #[test]
    fn peer_that_lacks_the_position_is_behind_until_its_history_is_accepted() {
        for checkpoint in [Some(6), None] {
            let peer = |accepted_before| Peer { checkpoint, accepted_before, ..PEER };
            assert_eq!(check(SEEN, peer(0)), Verdict::Behind);
            assert_eq!(check(SEEN, peer(100)), Verdict::Behind);
            assert_eq!(check(SEEN, peer(101)), Verdict::Same);
        }
    }

    #[test]
    fn empty_or_other_file_system_is_foreign_whatever_it_has_accepted() {
        for id in [None, Some(FileSystemId(1))] {
            let peer = Peer { id, accepted_before: u64::MAX, ..PEER };
            assert_eq!(check(SEEN, peer), Verdict::Foreign);
        }
    }

    #[test]
    fn id_is_parsed_only_in_the_form_it_is_shown() {
        assert_eq!(ID.to_string().parse(), Ok(ID));
        for bad in ["", "ab", "+00000000000000a", "00000000000000zz"] {
            assert!(bad.parse::<FileSystemId>().is_err(), "{bad}");
        }
    }
}
