//! Decides which journal records still describe the past of the server.
//!
//! A difference between a record and the server is a change to follow only if the server once had
//! the recorded state. A restored server did not. Such a record is dropped, and its path is then
//! synced as on a first run: nothing is deleted, and files that differ become conflict copies.

use super::{EntryContent, RemoteState};

/// The highest content version and inode number of some records. A server assigns both in rising
/// order, so a history that includes one record also includes the records with lower numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    /// Content version.
    pub version: u64,
    /// Inode number.
    pub ino: u64,
}

impl Watermark {
    /// The watermark that also covers `stored`.
    pub fn with(self, stored: &RemoteState) -> Watermark {
        Watermark { version: self.version.max(stored.version), ino: self.ino.max(stored.ino) }
    }

    fn covers(self, stored: &RemoteState) -> bool {
        match stored.version {
            0 => stored.ino <= self.ino,
            version => version <= self.version,
        }
    }
}

/// The relation between the history of the server and the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// The history includes the records up to this watermark. Later ones may have been lost.
    UpTo(Watermark),
    /// The server or the journal is of a release that records no position.
    Unknown,
    /// The server was rolled back.
    Broken,
}

/// A journal record and the current state of the server.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    /// The record.
    pub agreed: &'a RemoteState,
    /// The entry at the path of the record.
    pub at_path: Option<&'a RemoteState>,
    /// The entry with the inode number of the record, at any path.
    pub by_ino: Option<&'a RemoteState>,
}

impl Comparison<'_> {
    fn is_intact(&self, there: Option<&RemoteState>) -> bool {
        there.is_some_and(|there| {
            (self.agreed.ino == 0 || self.agreed.ino == there.ino)
                && self.agreed.matches_baseline(there) == Some(true)
        })
    }

    fn is_older(&self) -> bool {
        self.by_ino.is_some_and(|there| there.version < self.agreed.version)
    }
}

/// Returns, for each comparison, whether its record must be dropped.
pub fn distrusted(continuity: Continuity, all: &[Comparison<'_>]) -> Vec<bool> {
    let is_intact = |one: &Comparison<'_>| one.is_intact(one.at_path) || one.is_intact(one.by_ino);
    let confirmed = match continuity {
        Continuity::UpTo(confirmed) => Some(confirmed),
        Continuity::Unknown => Some(Watermark::default()),
        Continuity::Broken => None,
    };
    let Some(confirmed) = confirmed.filter(|_| !all.iter().any(Comparison::is_older)) else {
        return all.iter().map(|one| !one.is_intact(one.at_path)).collect();
    };
    // A directory proves little: its inode number is all that can be compared.
    let witnesses = all
        .iter()
        .filter(|one| is_intact(one) && one.agreed.state.thing != EntryContent::Directory);
    let proven = witnesses.fold(confirmed, |proven, one| proven.with(one.agreed));
    // Without positions, a higher version is the only sign of an ordinary edit.
    let is_edited = |one: &Comparison<'_>| {
        let is_newer = |there: &RemoteState| there.version > one.agreed.version;
        let replaced = one.at_path.filter(|_| proven.version > 0);
        continuity == Continuity::Unknown && one.by_ino.or(replaced).is_some_and(is_newer)
    };
    all.iter().map(|one| !is_intact(one) && !proven.covers(one.agreed) && !is_edited(one)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{State, SyncedAttrs};

    /// Each row is the recorded version of a file and its version on the server, if it exists.
    fn dropped(continuity: Continuity, rows: &[(u64, Option<u64>)]) -> Vec<u64> {
        let file = |ino, version| {
            let thing = EntryContent::File { size: 1, checksum: None };
            RemoteState { state: State { thing, kept: SyncedAttrs::default() }, version, ino }
        };
        let files: Vec<_> =
            rows.iter().map(|&(was, is)| (file(was, was), is.map(|is| file(was, is)))).collect();
        let all: Vec<_> = files
            .iter()
            .map(|(agreed, is)| Comparison { agreed, at_path: is.as_ref(), by_ino: is.as_ref() })
            .collect();
        let verdicts = rows.iter().zip(distrusted(continuity, &all));
        verdicts.filter(|(_, is_dropped)| *is_dropped).map(|(row, _)| row.0).collect()
    }

    #[test]
    fn broken_history_drops_every_record_that_differs() {
        assert_eq!(dropped(Continuity::Broken, &[(1, None), (2, Some(9)), (3, Some(3))]), [1, 2]);
    }

    #[test]
    fn records_above_the_confirmed_watermark_need_a_witness() {
        let confirmed = Continuity::UpTo(Watermark { version: 2, ino: 2 });
        assert_eq!(dropped(confirmed, &[(1, None), (2, Some(9)), (3, None), (4, Some(9))]), [3, 4]);
        assert_eq!(dropped(confirmed, &[(3, None), (4, Some(4)), (5, None)]), [5]);
    }

    #[test]
    fn unknown_history_trusts_edits_until_one_version_is_older() {
        let rows = [(1, None), (2, Some(2)), (3, None), (4, Some(9))];
        assert_eq!(dropped(Continuity::Unknown, &rows), [3]);
        let rows = [(1, None), (2, Some(2)), (4, Some(9)), (5, Some(3))];
        assert_eq!(dropped(Continuity::Unknown, &rows), [1, 4, 5]);
    }
}
