//! The position of the database in the history of commits, and the positions that a leader accepts.
//!
//! Every read returns the position together with its rows, and every commit is conditional on it.
//! A database that lost commits is therefore noticed by the first statement that reaches it, even
//! if no connection broke (a dump was loaded, or a proxy switched servers).

use super::hints::RowAddress;
use crate::metadata::corrupt_row;
use crate::metadata::number_names::{INO_LIMIT, VER_LIMIT};
use dfs_core::{Result, Seq};
use std::fmt;
use tokio_postgres::Row;

/// The select list that [`Position::of`] decodes.
pub(super) const COLUMNS: &str = "leader.tableoid::bigint, leader.epoch, leader.seq, \
    leader.inodes, coalesce(leader.checksum_epoch = leader.epoch, false), leader.ctid::text";

/// Numbers that must never decrease: clients still use the inode and version numbers below them.
pub(super) const LIMITS: [&str; 2] = [INO_LIMIT, VER_LIMIT];

/// The one row of the table `leader`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The OID of the table, which changes when a dump is loaded.
    pub table: i64,
    pub epoch: u16,
    /// The last commit.
    pub seq: Seq,
    pub inodes: u64,
    /// Whether every leader since the row checksums were computed has maintained them.
    pub has_checksums: bool,
    pub address: RowAddress,
}

impl Position {
    /// Decodes the last columns of a row, which must be [`COLUMNS`].
    pub(super) fn of(row: &Row) -> Result<Position> {
        let first = row.len() - 6;
        let number = |column: usize| row.get::<_, i64>(first + column);
        Ok(Position {
            table: number(0),
            epoch: number(1).try_into().map_err(|_| corrupt_row("the table leader"))?,
            seq: Seq(number(2).cast_unsigned()),
            inodes: number(3).cast_unsigned(),
            has_checksums: row.get(first + 4),
            address: RowAddress::parse(row.get(first + 5)),
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leader epoch {}, commit {}", self.epoch, self.seq)
    }
}

/// What the leader knows about its database.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedPosition {
    /// The position after the last acknowledged commit.
    pub confirmed: Position,
    /// A commit that is in flight.
    pub pending: Option<Seq>,
    /// The last commit that the database acknowledged as durable.
    pub durable: Seq,
    /// Identifies the file system.
    pub cookie_key: [u8; 16],
    /// The highest values of [`LIMITS`]; 0 if there is none.
    pub limits: [u64; 2],
}

impl ExpectedPosition {
    /// Whether a statement may see `found` if it was sent when `earlier` was the last commit.
    pub(super) fn admits(&self, earlier: Seq, found: &Position) -> bool {
        let last = self.confirmed;
        (found.table, found.epoch) == (last.table, last.epoch)
            && ([Some(earlier), Some(last.seq), self.pending].contains(&Some(found.seq))
                || (earlier..last.seq).contains(&found.seq))
    }

    /// Whether another leader has continued from this one in the same tables.
    pub(super) fn is_superseded_by(&self, found: &Position) -> bool {
        found.table == self.confirmed.table && found.epoch > self.confirmed.epoch
    }

    /// Whether `found` lacks a durable commit. Garbage collection acts only on those, so the loss
    /// of later ones puts no file data at risk.
    pub(super) fn has_lost_durable_commits(&self, found: &Position) -> bool {
        let last = self.pending.unwrap_or(self.confirmed.seq);
        found.epoch != self.confirmed.epoch || !(self.durable..=last).contains(&found.seq)
    }
}

#[test]
fn position_is_admitted_only_between_the_known_commits() {
    let at = |table, epoch, seq| Position {
        table,
        epoch,
        seq: Seq(seq),
        inodes: 0,
        has_checksums: true,
        address: RowAddress::NONE,
    };
    let (confirmed, pending, durable) = (at(1, 3, 20), Some(Seq(25)), Seq(10));
    let expected =
        ExpectedPosition { confirmed, pending, durable, cookie_key: [0; 16], limits: [0; 2] };
    for (found, is_admitted, is_superseded, has_lost) in [
        (at(1, 3, 15), true, false, false),
        (at(1, 3, 17), true, false, false),
        (at(1, 3, 25), true, false, false),
        (at(1, 3, 10), false, false, false),
        (at(2, 3, 20), false, false, false),
        (at(1, 3, 9), false, false, true),
        (at(1, 3, 26), false, false, true),
        (at(1, 2, 20), false, false, true),
        (at(2, 4, 20), false, false, true),
        (at(1, 4, 20), false, true, true),
    ] {
        assert_eq!(expected.admits(Seq(15), &found), is_admitted, "{found:?}");
        assert_eq!(expected.is_superseded_by(&found), is_superseded, "{found:?}");
        assert_eq!(expected.has_lost_durable_commits(&found), has_lost, "{found:?}");
    }
}
