//! Background compaction (PROTOCOL 4.2). [`compaction`] decides what is worth rewriting; this
//! module schedules it and copies the data. Content and versions do not change, so clients are not
//! notified.

use super::uploads::UploadManager;
use crate::nameserver::committer::Work;
use crate::nameserver::op::Compact;
use crate::nameserver::state::State;
use crate::storage::objects::Objects;
use dfs_core::access::Credentials;
use dfs_core::extent::compaction::{self, Compaction, ObjectUsage, Reason};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_core::{BootTime, Code, Ino, Result, SessionId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Stripes that may wait for compaction. What does not fit is noted again by the next commit.
const NOTES_MAX: usize = 65_536;
/// Interval between passes. Every commit writes the inline bytes of its stripe again, so a writer
/// that commits many small changes must not get far in that time.
const EVERY: Duration = Duration::from_millis(250);
/// A stripe is defragmented when it was not written for this long: further writes would undo it.
const IDLE: Duration = Duration::from_secs(5);
/// Minimum time between two rewrites of a stripe. It exceeds the delay of garbage collection, so
/// that at most one replaced copy of a stripe takes space.
const COOLDOWN: Duration = Duration::from_secs(3);

/// An inode and the index of one of its stripes.
type StripeKey = (Ino, u64);

/// Stripes that were written recently.
#[derive(Default)]
struct WrittenStripes {
    stripes: Mutex<BTreeMap<StripeKey, StripeHistory>>,
    more: Arc<Notify>,
}

/// The recent history of one stripe.
#[derive(Clone, Copy, Default)]
struct StripeHistory {
    written: BootTime,
    /// The next check; none after a write, which is checked by the next pass.
    check_at: Option<BootTime>,
    cooldown_until: BootTime,
}

impl WrittenStripes {
    /// Records that these ranges of a file changed. Stripes inside a range were replaced as a whole,
    /// so only its first and last stripe can need compaction.
    fn record_write(&self, ino: Ino, ranges: impl IntoIterator<Item = Range>, now: BootTime) {
        let mut notes = self.lock();
        for range in ranges {
            for offset in [range.start, range.end.saturating_sub(1)] {
                let key = (ino, offset / STRIPE_UNIT);
                if notes.len() < NOTES_MAX || notes.contains_key(&key) {
                    let note = notes.entry(key).or_default();
                    (note.written, note.check_at) = (now, None);
                }
            }
        }
        self.more.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StripeKey, StripeHistory>> {
        self.stripes.lock().expect("no panic under this lock")
    }

    fn due(&self, now: BootTime) -> Vec<StripeKey> {
        let notes = self.lock();
        let due = notes.iter().filter(|(_, note)| note.check_at.is_none_or(|at| at <= now));
        due.map(|(key, _)| *key).collect()
    }

    /// Starts the check of a stripe. A write from now on resets `check_at`, and is not missed.
    fn begin(&self, key: StripeKey, now: BootTime) -> StripeHistory {
        let mut notes = self.lock();
        let note = notes.entry(key).or_default();
        note.check_at = Some(now);
        *note
    }

    /// Ends the check of a stripe, and forgets it if nothing is left to do or to wait for.
    fn end(&self, key: StripeKey, outcome: CheckOutcome, now: BootTime) {
        let mut notes = self.lock();
        let Some(note) = notes.get_mut(&key) else { return };
        if outcome == CheckOutcome::Rewritten {
            note.cooldown_until = now + COOLDOWN;
        }
        if note.check_at.is_none() {
            return;
        }
        if now < note.cooldown_until {
            note.check_at = Some(note.cooldown_until);
        } else if outcome == CheckOutcome::Postponed {
            note.check_at = Some(note.written + IDLE);
        } else {
            notes.remove(&key);
        }
    }
}

/// The result of checking one stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckOutcome {
    /// No rewrite is worthwhile.
    Done,
    /// A rewrite may be worthwhile later.
    Postponed,
    Rewritten,
}

/// Rewrites stripes that recent commits have fragmented.
pub struct Compactor {
    state: Arc<State>,
    uploads: Arc<UploadManager>,
    notes: WrittenStripes,
}

impl Compactor {
    constructor!(state: State, uploads: UploadManager; notes = WrittenStripes::default());

    /// Compacts what was noted until the compactor is dropped.
    pub async fn run_compaction(self: Arc<Self>) {
        let (me, more) = (Arc::downgrade(&self), self.notes.more.clone());
        drop(self);
        let mut is_idle = true;
        loop {
            if is_idle {
                more.notified().await;
            }
            sleep(EVERY).await;
            let Some(this) = me.upgrade() else { return };
            for key in this.notes.due(this.state.clock.now()) {
                let note = this.notes.begin(key, this.state.clock.now());
                let outcome = this.check_stripe(key, note).await.unwrap_or_else(|error| {
                    // Written again or removed meanwhile: the next commit notes it again.
                    if !matches!(error.code, Code::StaleVersion | Code::NotFound | Code::Stale) {
                        tracing::warn!(inode = %key.0, index = key.1, %error, "compaction failed");
                    }
                    CheckOutcome::Done
                });
                this.notes.end(key, outcome, this.state.clock.now());
                tokio::task::consume_budget().await;
            }
            is_idle = this.notes.lock().is_empty();
        }
    }

    async fn check_stripe(&self, key: StripeKey, note: StripeHistory) -> Result<CheckOutcome> {
        let Some((_, stripe)) = self.state.store.stripes(key.0, key.1, key.1)?.pop() else {
            return Ok(CheckOutcome::Done);
        };
        let now = self.state.clock.now();
        let rewrite = match now < note.cooldown_until {
            true => None,
            false => compaction::rewrite(&stripe, &self.usage(&stripe)?),
        };
        let outcome = match rewrite {
            None => CheckOutcome::Done,
            Some(Compaction { reason: Reason::Fragmented, .. }) if now < note.written + IDLE => {
                CheckOutcome::Postponed
            }
            Some(rewrite) => {
                return self.compact(key, rewrite).await.map(|()| CheckOutcome::Rewritten);
            }
        };
        let Some(pack) = compaction::pack_inline(&stripe) else { return Ok(outcome) };
        self.compact(key, pack).await?;
        Ok(CheckOutcome::Postponed)
    }

    /// Describes the objects of a stripe.
    fn usage(&self, stripe: &[Extent]) -> Result<BTreeMap<ObjectName, ObjectUsage>> {
        let mut own: BTreeMap<ObjectName, i64> = BTreeMap::new();
        for extent in stripe {
            if let Source::Object(name, _) = extent.source {
                *own.entry(name).or_default() += 1;
            }
        }
        let counts = self.state.store.counts(&Vec::from_iter(own.keys().copied()))?;
        let mut usage = BTreeMap::new();
        for ((name, own), count) in own.into_iter().zip(counts) {
            let len = self.state.objects.stored_len(name)?.unwrap_or(0);
            let shared = count.is_some_and(|count| count.refs > own);
            usage.insert(name, ObjectUsage { len, shared });
        }
        Ok(usage)
    }

    async fn compact(&self, key: StripeKey, compaction: Compaction) -> Result<()> {
        tracing::debug!(inode = %key.0, index = key.1, reason = ?compaction.reason, "compacting");
        let born = self.uploads.reserve_version(SessionId::default(), None).await?;
        let result = self.copy_and_replace(key, born, compaction.extents).await;
        self.uploads.upload_done(SessionId::default(), born);
        result
    }

    async fn copy_and_replace(
        &self,
        (ino, index): StripeKey,
        born: u64,
        extents: Vec<Extent>,
    ) -> Result<()> {
        let object = self.uploads.object_name(ino, born, 0, index * STRIPE_UNIT)?;
        let bytes = concatenate(&self.state.objects, &extents).await?;
        self.state.objects.write(object, bytes.into()).await?;
        let work = Work::Op {
            rows: Default::default(),
            op: Arc::new(Compact { ino, index, read: extents, object }),
            who: Credentials::root(),
            answer: None,
        };
        self.state.commit_work(work).await.map(|_| ())
    }

    /// Schedules a compaction check for the parts of a file that a commit changed.
    pub fn note_written(&self, ino: Ino, ranges: impl IntoIterator<Item = Range>) {
        self.notes.record_write(ino, ranges, self.state.clock.now());
    }
}

/// The bytes of `extents` back to back. Each object is read once.
async fn concatenate(objects: &Objects, extents: &[Extent]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut targets: BTreeMap<ObjectName, Vec<(usize, Range)>> = BTreeMap::new();
    for Extent { range, source } in extents {
        let at = bytes.len();
        bytes.resize(at + range.len() as usize, 0);
        match source {
            Source::Inline(inline) => bytes[at..].copy_from_slice(inline),
            Source::Object(name, offset) => {
                targets.entry(*name).or_default().push((at, Range::of_len(*offset, range.len())));
            }
            Source::Hole => {}
        }
    }
    for (name, span) in compaction::spans(extents) {
        let content = objects.read(name, span.start, span.len()).await?;
        for (at, part) in &targets[&name] {
            let (from, len) = ((part.start - span.start) as usize, part.len() as usize);
            bytes[*at..at + len].copy_from_slice(&content[from..from + len]);
        }
    }
    Ok(bytes)
}
