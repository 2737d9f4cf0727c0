//! Writes bytes into the current version of a file, whichever that is (PROTOCOL 4.4).

use super::intents::Intents;
use super::{Commit, Context, Flush, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::access::Privilege;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::extent::{Extent, share};
use dfs_core::limits::FILE_SIZE_MAX;
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};

/// A write that the server applies to the current version of a file.
#[derive(Clone, Debug)]
pub struct Write {
    /// The file.
    pub ino: Ino,
    /// The file offset; `None` appends.
    pub at: Option<u64>,
    /// The length in bytes.
    pub len: u64,
    /// The extents of the data, with offsets starting at 0.
    pub stored: Vec<Extent>,
}

/// Writes extents into the current version of a file, under the caller's tokens.
#[derive(Clone, Debug)]
pub struct WriteExtents {
    /// The file.
    pub ino: Ino,
    /// The written ranges, with the constraints of [`Commit::extents`].
    pub extents: Vec<Extent>,
    /// The time of the last write, if the client has buffered it.
    pub written_at: Option<Timestamp>,
    /// The reply waits until the write is durable.
    pub durable: bool,
}

/// The commit that writes sorted extents into the version that `attr` describes.
fn on_top_of(attr: &Attr, extents: Vec<Extent>) -> Commit {
    Commit {
        ino: attr.ino,
        base_ver: attr.content_ver,
        min_size: attr.size,
        size: extents.last().map_or(0, |last| last.range.end).max(attr.size),
        extents,
        set: SetAttr::default(),
        attrs_only: false,
        later: true,
        trusted: false,
    }
}

impl Write {
    /// The equivalent commit on the current version.
    fn commit(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Commit> {
        let row = resolve::inode(view, self.ino)?;
        let at = self.at.unwrap_or(row.attr.size);
        let end = at.checked_add(self.len).filter(|end| *end <= FILE_SIZE_MAX);
        let end =
            end.ok_or_else(|| FsError::new(Code::FileTooBig, "the file would be too large"))?;
        let drop_suid = !cx.who.may(Privilege::SetId);
        Ok(Commit {
            size: row.attr.size.max(end),
            set: SetAttr { drop_suid, ..SetAttr::default() },
            trusted: true,
            ..on_top_of(&row.attr, share(&self.stored, Range::new(0, self.len), at, row.unit))
        })
    }
}

impl Op for Write {
    constants!(verb = "write");

    fn flush(&self) -> Flush {
        // Released clients send no `Flush` for an fsync(2) unless the server is relaxed.
        Flush::AsSet
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.commit(cx, view)?.intents(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        self.commit(cx, view)?.check(cx, view)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.commit(cx, &txn.view())?.effect(cx, txn)?;
        // The writer gets no promise, so the next writer need not invalidate it.
        Ok(Outcome::default())
    }
}

impl Op for WriteExtents {
    constants!(verb = "write");

    fn flush(&self) -> Flush {
        if self.durable { Flush::Always } else { Flush::Later }
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        on_top_of(&resolve::attr(view, self.ino)?, self.extents.clone()).check(cx, view)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let attr = resolve::attr(&txn.view(), self.ino)?;
        // Another client may have written since, and the time must not go back.
        let mtime = self.written_at.map(|at| SetTime::To(at.max(attr.mtime).min(txn.now)));
        let set = SetAttr { mtime, ..SetAttr::default() };
        Commit { set, ..on_top_of(&attr, self.extents.clone()) }.effect(cx, txn)?;
        Ok(Outcome::default())
    }
}
