//! Reads the extents of one version of a file.

use super::{Context, demand_content};
use crate::storage::metadata::{Read, Stripe};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{self, Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};

/// Maximum number of extents in one reply.
const EXTENTS_MAX: usize = 16_384;
/// Maximum inline bytes in one reply, so that it fits into a message.
const INLINE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Stripes in the first read. Each further read doubles, so a sparse file takes few reads and a
/// dense one is not read far beyond what fits into a reply.
const STRIPES_FIRST: u64 = 64;

/// A page of the extents of one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// Attributes; `content_ver` and `size` belong to the extents.
    pub attr: Attr,
    /// Stripe unit in bytes.
    pub unit: u64,
    /// Extents in order, clipped to the requested range and the file size.
    pub extents: Vec<Extent>,
    /// Whether the reply was full. The client continues from the end of the last extent.
    pub more: bool,
}

/// The extents in `range`. Needs read permission, unless it was checked when the handle was
/// `opened`. Fails with `Stale`, `IsDirectory`, `Invalid` (no regular file), `AccessDenied`.
pub fn content(
    cx: &Context<'_>,
    view: &dyn Read,
    ino: Ino,
    range: Range,
    opened: bool,
) -> Result<Content> {
    let row = super::inode(view, ino)?;
    demand_file(&row.attr)?;
    demand_content(cx, view, &row.attr, opened)?;
    let all = Range::new(0, row.attr.size);
    let range = range.intersect(all);
    let mut out = Content { attr: row.attr, unit: row.unit, extents: Vec::new(), more: false };
    if range.is_empty() {
        return Ok(out);
    }
    let (mut index, last) = (range.start / out.unit, (range.end - 1) / out.unit);
    let (mut step, mut inline) = (STRIPES_FIRST, 0);
    let mut blocks = 0;
    while index <= last && !out.more {
        let until = last.min(index.saturating_add(step - 1));
        let stripes = view.stripes(ino, index, until)?;
        blocks += blocks_of(&stripes);
        out.more = add(&mut out.extents, &mut inline, stripes, range);
        (index, step) = (until + 1, step.saturating_mul(2));
    }
    if range == all && !out.more {
        demand_all_stripes(view, &out.attr, blocks)?;
    }
    Ok(out)
}

/// The blocks that these stripes contribute to the count in their inode.
pub(crate) fn blocks_of(stripes: &[(u64, Stripe)]) -> u64 {
    stripes.iter().map(|(_, stripe)| extent::blocks(stripe)).sum()
}

/// Fails with `Io` if all stripes of a file have fewer blocks than its inode counts: a lost stripe
/// must not read as a hole. `attr` was read before the stripes.
pub(crate) fn demand_all_stripes(view: &dyn Read, attr: &Attr, blocks: u64) -> Result<()> {
    // After a commit between the two reads the caller starts again.
    if blocks >= attr.blocks || super::attr(view, attr.ino)?.content_ver != attr.content_ver {
        return Ok(());
    }
    let text = format!("metadata store: a stripe of inode {} is missing", attr.ino);
    Err(FsError::new(Code::Io, text))
}

/// `IsDirectory` or `Invalid` unless the inode is a regular file.
pub(crate) fn demand_file(attr: &Attr) -> Result<()> {
    let code = match attr.kind {
        Kind::File => return Ok(()),
        Kind::Directory => Code::IsDirectory,
        _ => Code::Invalid,
    };
    Err(FsError::new(code, format!("inode {} is not a regular file", attr.ino)))
}

/// Appends the parts of `stripes` inside `range`. Returns true if the reply filled up first.
fn add(
    extents: &mut Vec<Extent>,
    inline: &mut u64,
    stripes: Vec<(u64, Stripe)>,
    range: Range,
) -> bool {
    let parts = stripes.into_iter().flat_map(|(_, stripe)| stripe);
    for part in parts.filter_map(|extent| extent.part(range)) {
        if extents.len() == EXTENTS_MAX || *inline + part.inline_len() > INLINE_BYTES_MAX {
            return true;
        }
        *inline += part.inline_len();
        extents.push(part);
    }
    false
}

/// The objects that make up a file now.
pub fn objects_of(view: &dyn Read, ino: Ino) -> Result<Vec<ObjectName>> {
    let stripes = view.stripes(ino, 0, u64::MAX)?;
    let extents = stripes.into_iter().flat_map(|(_, stripe)| stripe);
    let objects = extents.filter_map(|extent| match extent.source {
        Source::Object(name, _) => Some(name),
        Source::Inline(_) | Source::Hole => None,
    });
    Ok(objects.collect())
}
