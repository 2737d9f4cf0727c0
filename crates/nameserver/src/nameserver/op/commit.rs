//! Installs a new version of a file, written elsewhere under a write grant (PROTOCOL 4.2).
//!
//! The caller checks the grant and fence; this module checks that the changes fit the file.

use super::install::{NewContent, demand_size};
use super::intents::Intents;
use super::{Context, Flush, Op, Outcome, Txn, Verdict, attributes};
use crate::nameserver::resolve;
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::Privilege;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::extent::{Extent, Source};
use dfs_core::limits::{INLINE_MAX, PACKED_MAX};
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// How far a writer's clock may be off (PROTOCOL 4.6 "file times").
const MTIME_SLACK_SECONDS: i64 = 2;

/// Commits new content and attributes of a file.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The file, which may be unlinked.
    pub ino: Ino,
    /// Version the changes were made on; if it is not current, `StaleVersion`.
    pub base_ver: u64,
    /// Smallest size the file had since then.
    pub min_size: u64,
    /// Size of the new version.
    pub size: u64,
    /// Changed ranges in order, below `size`: data inside one stripe each and named for this inode,
    /// inline bytes up to `INLINE_MAX` each and `PACKED_MAX` in total, holes of any length.
    pub extents: Vec<Extent>,
    /// Attribute changes to apply as well; a size fails with `Invalid`. Without `mtime`, the
    /// current time is used.
    pub set: SetAttr,
    /// The content is unchanged; only `set` applies.
    pub attrs_only: bool,
    /// Not an fsync: flushed before the reply only if the server is strict.
    pub later: bool,
    /// The server built the extents, so they may refer to objects of other inodes.
    pub trusted: bool,
}

impl Commit {
    fn content(&self) -> NewContent {
        NewContent { min_size: self.min_size, size: self.size, changes: self.extents.clone() }
    }

    /// The time of the last write is not a time the caller chose: it needs no ownership.
    fn chosen(&self) -> SetAttr {
        if self.attrs_only { self.set } else { SetAttr { mtime: None, ..self.set } }
    }

    /// Whether it changes the data or the size of the file.
    fn writes(&self, attr: &Attr) -> bool {
        let resizes = self.size != attr.size || self.min_size < attr.size;
        !self.attrs_only && (resizes || !self.extents.is_empty())
    }

    /// Fails with `Invalid` unless `extents` meets its documented constraints.
    fn check_extents(&self, unit: u64) -> Result<()> {
        let (mut at, mut inline) = (0, 0);
        for extent in &self.extents {
            let range = extent.range;
            if range.is_empty() || range.start < at || range.end > self.size {
                fail!(Invalid, "{range:?} is empty, out of order or beyond the end");
            }
            (at, inline) = (range.end, inline + extent.inline_len());
            require!(
                extent.inline_len() <= INLINE_MAX,
                Invalid,
                "{range:?} is too long to be inline"
            );
            let crosses = range.start / unit != (range.end - 1) / unit;
            match &extent.source {
                Source::Hole => {}
                _ if crosses => fail!(Invalid, "{range:?} crosses a stripe of {unit}"),
                Source::Inline(bytes) if bytes.len() as u64 != range.len() => {
                    fail!(Invalid, "{} bytes for {range:?}", bytes.len());
                }
                Source::Object(name, _) if name.ino != self.ino && !self.trusted => {
                    fail!(Invalid, "{name:?} was written for another file");
                }
                Source::Object(_, offset) if offset.saturating_add(range.len()) > unit => {
                    fail!(Invalid, "{range:?} exceeds the maximum object size");
                }
                Source::Inline(_) | Source::Object(..) => {}
            }
        }
        if inline > PACKED_MAX && !self.trusted {
            fail!(Invalid, "{inline} inline bytes are more than {PACKED_MAX}");
        }
        Ok(())
    }

    /// Checks the preconditions on the file.
    pub(super) fn check_on(&self, cx: &Context<'_>, view: &dyn Read, row: &Inode) -> Result<()> {
        resolve::demand_file(&row.attr)?;
        require!(self.set.size.is_none(), Invalid, "a commit cannot set the size as an attribute");
        if let Some(SetTime::To(time)) = self.set.mtime {
            super::rules::valid_time(time)?;
        }
        attributes::permit(cx, view, &row.attr, &self.chosen(), true)?;
        if self.attrs_only { Ok(()) } else { self.check_content(row) }
    }

    /// Checks the base version, size and extents.
    fn check_content(&self, row: &Inode) -> Result<()> {
        if self.base_ver != row.attr.content_ver && !planted(Fault::NoBaseCheck) {
            let (ino, now) = (self.ino, row.attr.content_ver);
            fail!(StaleVersion, "commit on version {} of inode {ino}, now {now}", self.base_ver);
        }
        demand_size(self.size)?;
        if self.min_size > self.size {
            fail!(Invalid, "minimum size {} exceeds size {}", self.min_size, self.size);
        }
        self.check_extents(row.unit)
    }
}

/// The mtime of a write: the writer's value if it may set times, otherwise that value clamped near
/// the server's clock.
pub(super) fn written_at(
    cx: &Context<'_>,
    attr: &Attr,
    given: Option<SetTime>,
    now: Timestamp,
) -> Timestamp {
    let Some(SetTime::To(time)) = given else {
        return now;
    };
    if cx.who.owns(attr) {
        return time;
    }
    near(time, now)
}

/// Corrects a write time for a clock step: the client assumed server time `sent` at `now`.
pub fn after_clock_step(written: Timestamp, sent: Timestamp, now: Timestamp) -> Timestamp {
    if near(sent, now) == sent {
        return written;
    }
    let step = now.seconds.saturating_sub(sent.seconds);
    Timestamp { seconds: written.seconds.saturating_add(step), ..written }.min(now)
}

/// Clamps a client's time near the server's clock.
pub(super) fn near(time: Timestamp, now: Timestamp) -> Timestamp {
    let shifted = |by: i64| Timestamp { seconds: now.seconds.saturating_add(by), ..now };
    time.clamp(shifted(-MTIME_SLACK_SECONDS), shifted(MTIME_SLACK_SECONDS))
}

impl Op for Commit {
    constants!(verb = "commit");

    fn flush(&self) -> Flush {
        if self.later { Flush::AsSet } else { Flush::Always }
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let row = resolve::inode(view, self.ino)?;
        self.check_on(cx, view, &row)?;
        if !self.attrs_only {
            return Ok(Verdict::Change(vec![self.content().item(&row)]));
        }
        if self.set.is_empty() {
            return Ok(Verdict::Done(Outcome::of(row.attr)));
        }
        Ok(Verdict::Change(vec![Item::Attr { ino: self.ino }]))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let (mut row, mut set) = (txn.inode(self.ino)?, self.chosen());
        // A client may omit the flag: its root is privileged only on its own machine.
        set.drop_suid |= !self.trusted
            && self.writes(&row.attr)
            && !cx.who.has_privilege_on(Privilege::SetId, &row.attr);
        if !self.attrs_only {
            self.content().install(txn, &mut row)?;
            row.attr.mtime = written_at(cx, &row.attr, self.set.mtime, txn.now);
        }
        attributes::change(cx, txn, &mut row, &set, !self.attrs_only)?;
        Ok(Outcome::of(txn.put_changed(row)))
    }
}

#[test]
fn time_of_a_write_follows_a_step_of_the_clock_but_not_a_delay_of_the_commit() {
    let at = |seconds| Timestamp { seconds, nanos: 5 };
    assert_eq!(after_clock_step(at(100), at(160), at(161)), at(100));
    assert_eq!(after_clock_step(at(100), at(104), at(3704)), at(3700));
    assert_eq!(after_clock_step(at(100), at(104), at(4)), at(0));
}
