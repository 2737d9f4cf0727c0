//! The encoding of a batch as a log record. It is a protocol buffer message whose fields may only
//! be added. A row without its inner message is a deletion.
//!
//! A stripe whose previous row is in memory is stored as a patch
//! (`docs/internals/design/durability.md`).

pub mod attr;
mod count;
pub(super) mod past;
pub mod persistent_lock;
pub(super) mod records;
pub(super) mod stripe;

use super::rows::{Dentry, Inode, LostRow, SessionRow, Stripe};
use super::{Batch, corrupt_row};
use attr::{KINDS, StoredAttr, store_kind};
use dfs_core::extent::{Extent, Patch};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Fence, Ino, OpId, Result, Seq, SessionId};
use prost::Message;

#[derive(Clone, PartialEq, Message)]
struct StoredBatch {
    #[prost(uint64, tag = "1")]
    seq: u64,
    #[prost(message, repeated, tag = "2")]
    inodes: Vec<StoredInode>,
    #[prost(message, repeated, tag = "3")]
    dentries: Vec<StoredDentry>,
    #[prost(message, repeated, tag = "4")]
    xattrs: Vec<StoredXattr>,
    #[prost(message, repeated, tag = "5")]
    stripes: Vec<StoredStripe>,
    #[prost(message, repeated, tag = "6")]
    sessions: Vec<StoredSession>,
    #[prost(message, repeated, tag = "7")]
    lost: Vec<StoredLost>,
    #[prost(uint64, repeated, tag = "8")]
    forget_sessions: Vec<u64>,
    #[prost(message, repeated, tag = "9")]
    answers: Vec<StoredAnswer>,
    #[prost(message, repeated, tag = "10")]
    answers_done: Vec<StoredDone>,
    #[prost(message, repeated, tag = "11")]
    numbers: Vec<StoredNumber>,
    #[prost(message, repeated, tag = "12")]
    counts: Vec<count::StoredCount>,
    #[prost(message, repeated, tag = "13")]
    records: Vec<StoredRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredRecord {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "2")]
    value: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredInode {
    #[prost(uint64, tag = "1")]
    ino: u64,
    #[prost(message, optional, tag = "2")]
    attr: Option<StoredAttr>,
    #[prost(uint64, tag = "3")]
    unit: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredDentry {
    #[prost(uint64, tag = "1")]
    dir: u64,
    #[prost(uint64, tag = "2")]
    cookie: u64,
    #[prost(message, optional, tag = "3")]
    row: Option<StoredName>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredName {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(uint64, tag = "2")]
    ino: u64,
    #[prost(uint32, tag = "3")]
    kind: u32,
}

#[derive(Clone, PartialEq, Message)]
struct StoredXattr {
    #[prost(uint64, tag = "1")]
    ino: u64,
    #[prost(bytes = "vec", tag = "2")]
    name: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "3")]
    value: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredStripe {
    #[prost(uint64, tag = "1")]
    ino: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(bytes = "vec", optional, tag = "3")]
    extents: Option<Vec<u8>>,
    /// Replaces `extents`, which is then [`NOT_ALONE`].
    #[prost(message, optional, tag = "4")]
    patch: Option<StoredPatch>,
}

/// The extents replace the contents of the range.
#[derive(Clone, PartialEq, Message)]
struct StoredPatch {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
    #[prost(bytes = "vec", tag = "3")]
    extents: Vec<u8>,
}

/// An invalid stripe encoding, so that a release without patch support rejects the record.
const NOT_ALONE: [u8; 1] = [0];

#[derive(Clone, PartialEq, Message)]
struct StoredSession {
    #[prost(uint64, tag = "1")]
    sid: u64,
    #[prost(message, optional, tag = "2")]
    row: Option<StoredMount>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredMount {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(bytes = "vec", tag = "2")]
    uuid: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    verifier: Vec<u8>,
    #[prost(string, tag = "4")]
    description: String,
    #[prost(uint64, tag = "5")]
    floor: u64,
    #[prost(bool, tag = "6")]
    absent: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredLost {
    #[prost(uint64, tag = "1")]
    sid: u64,
    #[prost(uint64, tag = "2")]
    ino: u64,
    #[prost(uint64, optional, tag = "3")]
    fence: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredAnswer {
    #[prost(uint64, tag = "1")]
    sid: u64,
    #[prost(uint64, tag = "2")]
    op: u64,
    #[prost(bytes = "vec", tag = "3")]
    answer: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredDone {
    #[prost(uint64, tag = "1")]
    sid: u64,
    #[prost(uint64, tag = "2")]
    first_kept: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredNumber {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    number: u64,
}

/// A decoded log record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) seq: Seq,
    /// All rows but those of `patches`.
    pub(super) batch: Batch,
    /// Stripes that are stored as patches to their previous row.
    pub(super) patches: Vec<((Ino, u64), Patch)>,
}

/// Encodes a commit that passes [`Batch::check`]. `last` returns the previous row of a stripe, if
/// it is in memory.
pub(super) fn encode<'a>(
    seq: Seq,
    batch: &Batch,
    last: impl Fn(&(Ino, u64)) -> Option<&'a Stripe>,
) -> Vec<u8> {
    let message = StoredBatch {
        seq: seq.0,
        inodes: batch
            .inodes
            .iter()
            .map(|(ino, row)| StoredInode {
                ino: ino.0,
                attr: row.as_ref().map(|row| attr::store(&row.attr)),
                unit: row.as_ref().map_or(0, |row| row.unit),
            })
            .collect(),
        dentries: batch.dentries.iter().map(store_dentry).collect(),
        xattrs: batch
            .xattrs
            .iter()
            .map(|((ino, name), value)| StoredXattr {
                ino: ino.0,
                name: name.clone(),
                value: value.clone(),
            })
            .collect(),
        stripes: batch
            .stripes
            .iter()
            .map(|(key, row)| store_stripe(key, row.as_ref(), last(key)))
            .collect(),
        sessions: batch.sessions.iter().map(store_session).collect(),
        lost: batch
            .lost
            .iter()
            .map(|row| StoredLost {
                sid: row.sid.0,
                ino: row.ino.0,
                fence: row.fence.map(|fence| fence.0),
            })
            .collect(),
        forget_sessions: batch.forget_sessions.iter().map(|sid| sid.0).collect(),
        answers: batch
            .answers
            .iter()
            .map(|((sid, op), answer)| StoredAnswer {
                sid: sid.0,
                op: op.0,
                answer: answer.clone(),
            })
            .collect(),
        answers_done: batch
            .answers_done
            .iter()
            .map(|(sid, op)| StoredDone { sid: sid.0, first_kept: op.0 })
            .collect(),
        numbers: batch
            .numbers
            .iter()
            .map(|(name, number)| StoredNumber { name: name.to_string(), number: *number })
            .collect(),
        counts: batch.counts.iter().map(count::store).collect(),
        records: batch.records.iter().map(store_record).collect(),
    };
    message.encode_to_vec()
}

fn store_record((key, value): (&Vec<u8>, &Option<Vec<u8>>)) -> StoredRecord {
    StoredRecord { key: key.clone(), value: value.clone() }
}

fn store_dentry(((dir, cookie), row): (&(Ino, u64), &Option<Dentry>)) -> StoredDentry {
    let row = row.as_ref().map(|row| StoredName {
        name: row.name.as_bytes().to_vec(),
        ino: row.ino.0,
        kind: store_kind(row.kind),
    });
    StoredDentry { dir: dir.0, cookie: *cookie, row }
}

fn store_stripe(
    &(Ino(ino), index): &(Ino, u64),
    row: Option<&Stripe>,
    last: Option<&Stripe>,
) -> StoredStripe {
    let inline = |stripe: &[Extent]| stripe.iter().map(Extent::inline_len).sum::<u64>();
    let patch = row.zip(last).and_then(|(row, last)| {
        let patch = Patch::between(last, row);
        (inline(&patch.extents) < inline(row)).then_some(patch)
    });
    match patch {
        None => StoredStripe { ino, index, extents: row.map(stripe::encode), patch: None },
        Some(Patch { range, extents }) => {
            let extents = stripe::encode(&extents);
            let patch = StoredPatch { start: range.start, end: range.end, extents };
            StoredStripe { ino, index, extents: Some(NOT_ALONE.to_vec()), patch: Some(patch) }
        }
    }
}

fn store_session((sid, row): (&SessionId, &Option<SessionRow>)) -> StoredSession {
    let row = row.as_ref().map(|row| StoredMount {
        epoch: row.epoch,
        uuid: row.uuid.to_vec(),
        verifier: row.verifier.to_vec(),
        description: row.description.clone(),
        floor: row.floor,
        absent: row.absent,
    });
    StoredSession { sid: sid.0, row }
}

/// Decodes a commit. Fails with `Io` if the bytes are malformed.
pub(super) fn decode(bytes: &[u8]) -> Result<Record> {
    let bad = || corrupt_row("a log record");
    let stored = StoredBatch::decode(bytes).map_err(|_| bad())?;
    let mut batch = Batch::default();
    for StoredInode { ino, attr, unit } in stored.inodes {
        let attr = attr.map(|attr| attr::load(attr).ok_or_else(bad)).transpose()?;
        batch.inodes.insert(Ino(ino), attr.map(|attr| Inode { attr, unit }));
    }
    for StoredDentry { dir, cookie, row } in stored.dentries {
        let load = |row: StoredName| -> Result<Dentry> {
            let name = Name::new(&row.name).map_err(|_| bad())?;
            let kind = *KINDS.get(row.kind as usize).ok_or_else(bad)?;
            Ok(Dentry { dir: Ino(dir), cookie, name, ino: Ino(row.ino), kind })
        };
        batch.dentries.insert((Ino(dir), cookie), row.map(load).transpose()?);
    }
    for StoredXattr { ino, name, value } in stored.xattrs {
        batch.xattrs.insert((Ino(ino), name), value);
    }
    let mut patches = Vec::new();
    for StoredStripe { ino, index, extents, patch } in stored.stripes {
        let load = |bytes: Vec<u8>| stripe::decode(Ino(ino), index, &bytes);
        let Some(StoredPatch { start, end, extents: new }) = patch else {
            batch.stripes.insert((Ino(ino), index), extents.map(load).transpose()?);
            continue;
        };
        if start > end {
            return Err(bad());
        }
        let (range, extents) = (Range::new(start, end), load(new)?);
        if !extents.iter().all(|extent| range.intersect(extent.range) == extent.range) {
            return Err(bad());
        }
        patches.push(((Ino(ino), index), Patch { range, extents }));
    }
    for StoredSession { sid, row } in stored.sessions {
        let sid = SessionId(sid);
        let load = |row: StoredMount| -> Result<SessionRow> {
            Ok(SessionRow {
                sid,
                epoch: row.epoch,
                uuid: row.uuid.try_into().map_err(|_| bad())?,
                verifier: row.verifier.try_into().map_err(|_| bad())?,
                description: row.description,
                floor: row.floor,
                absent: row.absent,
            })
        };
        batch.sessions.insert(sid, row.map(load).transpose()?);
    }
    batch.lost.extend(stored.lost.into_iter().map(|row| LostRow {
        sid: SessionId(row.sid),
        ino: Ino(row.ino),
        fence: row.fence.map(Fence),
    }));
    batch.forget_sessions.extend(stored.forget_sessions.into_iter().map(SessionId));
    let answers = stored.answers.into_iter();
    batch.answers.extend(answers.map(|row| ((SessionId(row.sid), OpId(row.op)), row.answer)));
    let done = stored.answers_done.into_iter();
    batch.answers_done.extend(done.map(|row| (SessionId(row.sid), OpId(row.first_kept))));
    batch.numbers.extend(stored.numbers.into_iter().map(|row| (row.name.into(), row.number)));
    batch.counts = stored.counts.into_iter().map(count::load).collect::<Result<_>>()?;
    batch.records.extend(stored.records.into_iter().map(|row| (row.key, row.value)));
    Ok(Record { seq: Seq(stored.seq), batch, patches })
}

#[cfg(test)]
mod tests {
    use super::super::suite;
    use super::*;
    use dfs_core::extent::Source;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn logged_batch_round_trips(batch in suite::batch(), seq in any::<u64>()) {
            let back = decode(&encode(Seq(seq), &batch, |_| None)).unwrap();
            prop_assert_eq!(back.seq, Seq(seq));
            prop_assert_eq!(format!("{:?}", back.batch), format!("{batch:?}"));
            prop_assert!(back.patches.is_empty());
        }

        #[test]
        fn appended_stripe_is_logged_as_a_patch(len in 1..3000usize, more in 1..200usize) {
            let stripe = |len: usize| {
                let source = Source::Inline((0..len).map(|n| n as u8).collect());
                vec![Extent { range: Range::of_len(5, len as u64), source }]
            };
            let (last, row, key) = (stripe(len), stripe(len + more), (Ino(5), 7));
            let mut batch = Batch::default();
            batch.stripes.insert(key, Some(row.clone()));
            let bytes = encode(Seq(1), &batch, |of| (*of == key).then_some(&last));
            prop_assert!(bytes.len() < more + 100);
            let back = decode(&bytes).unwrap();
            prop_assert!(back.batch.stripes.is_empty());
            prop_assert_eq!(back.patches.len(), 1);
            let (of, patch) = &back.patches[0];
            prop_assert_eq!((*of, patch.apply(&last)), (key, row));
            // A release without patch support must reject the record.
            let known = StoredBatch::decode(&bytes[..]).unwrap().stripes.remove(0).extents;
            prop_assert!(stripe::decode(key.0, key.1, &known.unwrap()).is_err());
        }

        #[test]
        fn arbitrary_record_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            drop(decode(&bytes));
        }
    }
}
