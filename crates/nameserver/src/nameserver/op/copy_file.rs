//! Copies a whole file atomically by sharing its extents.

use super::clone::shared;
use super::commit::written_at;
use super::install::NewContent;
use super::intents::Intents;
use super::node::NewNode;
use super::{Context, Op, Outcome, Txn, Verdict, attributes, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::{Inode, Read};
use dfs_core::access::{Privilege, READ, WRITE};
use dfs_core::attr::{Attr, Kind, SetAttr, SetTime};
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::copy::{CopyGroup, Destination, copy_mode};
use dfs_core::name::Name;
use dfs_core::new_inode::Original;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};

/// The mode bits that a copy inherits, which exclude the set-ID bits.
const COPIED: u32 = 0o777;

/// The destination of a copy.
#[derive(Clone, Debug)]
pub enum CopyTo {
    /// A new file of this name in this directory. It admits no user that the source excludes.
    New(Ino, Name),
    /// This file, with the permissions it has; the caller has checked the write grant on it.
    Old(Ino),
}

/// Copies a file by sharing its extents. The copy gets the source's mtime.
#[derive(Clone, Debug)]
pub struct CopyFile {
    /// File to copy.
    pub src: Ino,
    /// The destination; `Invalid` if it is the source.
    pub to: CopyTo,
}

impl CopyFile {
    fn content(&self, view: &dyn Read, src: &Inode, unit: u64) -> Result<NewContent> {
        let size = src.attr.size;
        let changes = shared(view, src, Range::new(0, size), 0, unit)?;
        Ok(NewContent { min_size: 0, size, changes })
    }
}

/// The mode of a new copy in the directory `dir`.
fn mode_of_copy(cx: &Context<'_>, view: &dyn Read, src: &Attr, dir: Ino) -> Result<u32> {
    let source = Original { acl: resolve::acl(view, src)?, ..Original::of(src) };
    let dir = resolve::attr(view, dir)?;
    let dir = Original { default_acl: resolve::default_acl(view, &dir)?, ..Original::of(&dir) };
    let destination = Destination::new_in(&dir, CopyGroup::Id(cx.who.gid), src.mode);
    Ok(copy_mode(&source, &destination) & COPIED)
}

impl Op for CopyFile {
    constants!(verb = "copy");

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        let touched = match &self.to {
            CopyTo::New(dir, name) => Intents::of_name(*dir, name),
            CopyTo::Old(ino) => Intents::of_attr(*ino),
        };
        Ok(touched.attr_shared(self.src).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let src = resolve::inode(view, self.src)?;
        resolve::demand_file(&src.attr)?;
        resolve::demand(cx, view, &src.attr, READ)?;
        match &self.to {
            CopyTo::New(dir, name) => {
                rules::new_name(cx, view, *dir, name)?;
                Ok(Verdict::Change(rules::names_items(*dir, &[name])))
            }
            CopyTo::Old(ino) if *ino == self.src => {
                Err(FsError::new(Code::Invalid, "cannot copy a file onto itself"))
            }
            CopyTo::Old(ino) => {
                let dst = resolve::inode(view, *ino)?;
                resolve::demand_file(&dst.attr)?;
                resolve::demand(cx, view, &dst.attr, WRITE)?;
                Ok(Verdict::Change(vec![self.content(view, &src, dst.unit)?.item(&dst)]))
            }
        }
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let src = txn.inode(self.src)?;
        let (ino, made) = match &self.to {
            CopyTo::New(dir, name) => {
                let mode = mode_of_copy(cx, &txn.view(), &src.attr, *dir)?;
                let node = NewNode::new(Kind::File, mode.into());
                let made = node.make(cx, txn, *dir, name)?;
                let missing = || FsError::new(Code::Io, "the copy was not created");
                (made.object.as_ref().ok_or_else(missing)?.ino, made)
            }
            CopyTo::Old(ino) => (*ino, Outcome::default()),
        };
        let mut dst = txn.inode(ino)?;
        self.content(&txn.view(), &src, dst.unit)?.install(txn, &mut dst)?;
        dst.attr.mtime = written_at(cx, &dst.attr, Some(SetTime::To(src.attr.mtime)), txn.now);
        let set = SetAttr { drop_suid: !cx.who.may(Privilege::SetId), ..SetAttr::default() };
        attributes::change(cx, txn, &mut dst, &set, true)?;
        Ok(Outcome { object: Some(txn.put_changed(dst)), ..made })
    }
}
