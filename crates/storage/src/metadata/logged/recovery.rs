//! Replays the log at start, and detects a log that does not continue the store.
//!
//! The store records its position in the log in the same transaction as the rows. Generations that
//! it already holds are never replayed, so no log can roll it back.

use super::format::Segment;
use super::segment::paths;
use crate::disk;
use crate::metadata::{Batch, CORRUPTION_HINT, Durability, MetaStore, Overlay, Read, codec};
use dfs_core::{Code, FsError, Result, Seq};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;
use std::io::ErrorKind;
use std::path::Path;

/// The number in the store that holds [`Position::next`].
const NEXT: &str = "log.next";
/// The number in the store that holds [`Position::is_open`].
pub(in crate::metadata) const IS_OPEN: &str = "log.open";
/// The number in the store that holds [`Position::file_len`].
const FILE_LEN: &str = "log.bytes";
/// All numbers that make up the position.
pub(in crate::metadata) const POSITION: [&str; 3] = [NEXT, IS_OPEN, FILE_LEN];
/// Generations this close above the store's are its own future. Unrelated logs start at random
/// numbers below 2^63.
const LINEAGE: u64 = 1 << 40;

/// What the store knows about its log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The first generation that the store does not hold.
    pub(super) next: u64,
    /// The log may hold commits; otherwise the store is complete without it.
    pub(super) is_open: bool,
    /// Both files have at least this many bytes.
    pub(super) file_len: u64,
}

impl Position {
    /// The position of a store that is complete without its log.
    pub(super) fn closed(next: u64) -> Position {
        Position { next, is_open: false, file_len: 0 }
    }

    /// None: the store is new or of an earlier release.
    fn load(store: &dyn MetaStore) -> Result<Option<Position>> {
        let Some(next) = store.number(NEXT)? else { return Ok(None) };
        let is_open = store.number(IS_OPEN)?.is_some_and(|flag| flag != 0);
        Ok(Some(Position { next, is_open, file_len: store.number(FILE_LEN)?.unwrap_or(0) }))
    }

    pub(super) fn add_to(self, batch: &mut Batch) {
        let numbers =
            [(NEXT, self.next), (IS_OPEN, self.is_open.into()), (FILE_LEN, self.file_len)];
        batch.numbers.extend(numbers.map(|(name, number)| (name.into(), number)));
    }

    /// Makes the position durable in the store.
    pub(super) fn save(self, store: &dyn MetaStore, epoch: u16) -> Result<()> {
        let mut batch = Batch::default();
        self.add_to(&mut batch);
        store.commit(epoch, Seq(0), &batch, Durability::Strict)
    }
}

/// The generation after which a closed store continues, given the newest one in the files. Files
/// that the store did not leave behind make it start a new lineage.
pub(super) fn resume_after(store: &dyn MetaStore, newest: u64) -> Result<u64> {
    let next = store.number(NEXT)?.unwrap_or(0);
    if next > 0 && newest.abs_diff(next) <= 2 {
        return Ok(newest.max(next));
    }
    let mut hasher = SipHasher13::new_with_key(&store.recover()?.cookie_key);
    hasher.write(&[next.to_le_bytes(), newest.to_le_bytes()].concat());
    Ok((1 << 62) + (hasher.finish() >> 3))
}

/// Replays the log and closes it. Returns the newest generation in the files. Fails with `Io`, and
/// changes nothing, if commits may be lost.
pub(super) fn recover(store: &dyn MetaStore, base: &Path) -> Result<u64> {
    let files = read(base)?;
    let replay = plan(Position::load(store)?, &files);
    if let Some(loss) = replay.loss {
        let base = base.display();
        let text = format!(
            "metadata log of {base}: {loss}, so acknowledged commits may be lost; put back the \
             files that belong together, {CORRUPTION_HINT}"
        );
        return Err(FsError::new(Code::Io, text));
    }
    if let Some(next) = replay.next {
        apply(store, &replay.payloads, next)?;
    }
    store.flush()?;
    Ok(segments(&files).filter(|s| !s.is_legacy).map(|s| s.generation).max().unwrap_or(0))
}

/// Why commits of the log may be lost, if they may.
pub(in crate::metadata) fn loss(store: &dyn MetaStore, base: &Path) -> Result<Option<String>> {
    Ok(plan(Position::load(store)?, &read(base)?).loss)
}

/// Replays the intact start of the log and detaches the store from the rest. Returns the [`loss`].
pub(in crate::metadata) fn salvage(store: &dyn MetaStore, base: &Path) -> Result<Option<String>> {
    let files = read(base)?;
    let replay = plan(Position::load(store)?, &files);
    apply(store, &replay.payloads, 0)?;
    Ok(replay.loss)
}

/// What the log adds to the store.
#[derive(Default)]
struct Replay<'a> {
    /// The commits that directly continue the store, oldest first.
    payloads: Vec<&'a [u8]>,
    /// The position after them; none if the store is closed already.
    next: Option<u64>,
    /// Why further commits may have existed.
    loss: Option<String>,
}

fn plan(position: Option<Position>, files: &[Vec<u8>; 2]) -> Replay<'_> {
    if let Some(position) = position.filter(|position| position.is_open) {
        return plan_open(position, files);
    }
    let in_use = segments(files).filter(|s| !s.is_legacy && !s.records().payloads.is_empty());
    for segment in in_use {
        let ahead = position.map_or(0, |position| segment.generation.wrapping_sub(position.next));
        if ahead < LINEAGE {
            let loss = Some("the database is older than its log".to_owned());
            return Replay { loss, ..Replay::default() };
        }
        if ahead.wrapping_neg() >= LINEAGE {
            tracing::warn!("a metadata log of another database is ignored; this one needs no log");
        }
    }
    if position.is_none() { plan_legacy(files) } else { Replay::default() }
}

/// After a crash the files hold generation `next` and either the one before or the one after.
fn plan_open(position: Position, files: &[Vec<u8>; 2]) -> Replay<'_> {
    let find = |offset: i64| {
        let generation = position.next.wrapping_add_signed(offset);
        files.iter().find_map(|file| Segment::of_generation(file, generation))
    };
    let (first, second) = (find(0), find(1));
    let mut replay = Replay::default();
    if first.is_none() || second.or_else(|| find(-1)).is_none() {
        replay.loss = Some("a log file is missing, empty, or of another time or database".into());
    } else if files.iter().any(|file| (file.len() as u64) < position.file_len) {
        replay.loss = Some("a log file is truncated".into());
    }
    let synced_len = second.and_then(|second| second.previous_len());
    let chain = [first.map(|first| (first, synced_len)), second.map(|second| (second, None))];
    for (segment, synced_len) in chain.into_iter().map_while(|link| link) {
        let records = segment.records();
        replay.payloads.extend(records.payloads);
        replay.next = Some(segment.generation.wrapping_add(1));
        let is_short = synced_len.is_some_and(|len| len > records.end as u64);
        if is_short || segment.is_corrupt_at(records.end) {
            replay.loss = Some(format!("the record at byte {} is corrupt", records.end));
            break;
        }
    }
    replay
}

/// Earlier releases replay both files, part of which the store already holds. Replaying only some
/// of the records could therefore roll it back.
fn plan_legacy(files: &[Vec<u8>; 2]) -> Replay<'_> {
    let mut legacy: Vec<_> = segments(files).filter(|segment| segment.is_legacy).collect();
    legacy.sort_by_key(|segment| segment.generation);
    let mut replay = Replay::default();
    for segment in &legacy {
        let records = segment.records();
        if segment.is_corrupt_at(records.end) {
            replay.loss = Some(format!("the record at byte {} is corrupt", records.end));
        }
        replay.payloads.extend(records.payloads);
    }
    let are_consecutive = matches!(legacy[..], [a, b] if b.generation - a.generation == 1);
    if !replay.payloads.is_empty() && !are_consecutive {
        replay.loss = Some("a log file is missing, empty, or of another time or database".into());
    }
    if replay.loss.is_some() {
        replay.payloads.clear();
    }
    replay.next = (!replay.payloads.is_empty()).then_some(0);
    replay
}

/// Commits the records, and with the last of them the closed position `next`.
fn apply(store: &dyn MetaStore, payloads: &[&[u8]], next: u64) -> Result<()> {
    let epoch = store.epoch()?;
    let (mut last, mut rows) = (Seq(0), Batch::default());
    for payload in payloads {
        let codec::Record { seq, mut batch, patches } = codec::decode(payload)?;
        if !rows.can_append(&batch) {
            store.commit(epoch, last, &std::mem::take(&mut rows), Durability::Relaxed)?;
        }
        for ((ino, index), patch) in patches {
            let of_last = Overlay { store, batch: &rows }.stripes(ino, index, index)?;
            let old = of_last.into_iter().next().map(|(_, stripe)| stripe).unwrap_or_default();
            let new = patch.apply(&old);
            batch.stripes.insert((ino, index), (!new.is_empty()).then_some(new));
        }
        rows.append(batch);
        last = seq;
    }
    Position::closed(next).add_to(&mut rows);
    store.commit(epoch, last, &rows, Durability::Strict)?;
    tracing::info!(commits = payloads.len(), "the metadata log was replayed");
    Ok(())
}

/// The content of both files; a missing one is empty.
fn read(base: &Path) -> Result<[Vec<u8>; 2]> {
    let [a, b] = paths(base).map(|path| match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|e| disk::failed(format_args!("read {}", path.display()), &e)),
    });
    Ok([a?, b?])
}

fn segments(files: &[Vec<u8>; 2]) -> impl Iterator<Item = Segment<'_>> {
    files.iter().filter_map(|file| Segment::parse(file))
}
