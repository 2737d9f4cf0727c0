//! The preconditions of a rename, in the order Linux checks them (`do_renameat2`, `vfs_rename`).

use super::Rename;
use crate::nameserver::op::rules;
use crate::nameserver::resolve;
use crate::nameserver::resolve::Context;
use crate::storage::metadata::Read;
use dfs_core::access::WRITE;
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Ino, Result};

/// The directories and inodes at the source and the target.
pub(super) struct Endpoints {
    pub from_dir: Attr,
    pub to_dir: Attr,
    pub moved: Attr,
    pub target: Option<Attr>,
}

impl Rename {
    /// Reads the source and target, and checks them against the flags.
    pub(super) fn ends(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Endpoints> {
        if self.exchange && (self.noreplace || self.whiteout) {
            fail!(Invalid, "exchanging names excludes the other flags");
        }
        let from_dir = resolve::search(cx, view, self.from_dir)?;
        let to_dir = resolve::search(cx, view, self.to_dir)?;
        let moved = rules::named(cx, view, self.from_dir, &self.from_name)?;
        let target = resolve::lookup(cx, view, self.to_dir, &self.to_name)?;
        if self.noreplace && target.is_some() {
            fail!(Exists, "'{}' exists in directory {}", self.to_name, self.to_dir);
        }
        if self.exchange && target.is_none() {
            fail!(NotFound, "'{}' does not exist in directory {}", self.to_name, self.to_dir);
        }
        require!(to_dir.nlink != 0, NotFound, "directory {} was removed", self.to_dir);
        Ok(Endpoints { from_dir, to_dir, moved, target })
    }

    /// Fails with `Invalid` if a directory would move into itself, or with `NotEmpty` if the target
    /// contains the source (Linux `lock_rename` and its callers).
    pub(super) fn check_loop(&self, view: &dyn Read, ends: &Endpoints) -> Result<()> {
        if !self.crosses() {
            return Ok(());
        }
        if is_inside(view, self.to_dir, &ends.moved)? {
            fail!(Invalid, "directory {} cannot move into itself", ends.moved.ino);
        }
        if let Some(target) = &ends.target
            && is_inside(view, self.from_dir, target)?
        {
            let code = if self.exchange { Code::Invalid } else { Code::NotEmpty };
            return Err(FsError::new(code, format!("inode {} contains the source", target.ino)));
        }
        Ok(())
    }

    /// Permissions and kinds, as Linux `vfs_rename` checks them.
    pub(super) fn check_rights(
        &self,
        cx: &Context<'_>,
        view: &dyn Read,
        ends: &Endpoints,
    ) -> Result<()> {
        let Endpoints { from_dir, to_dir, moved, target } = ends;
        let is_dir = moved.kind == Kind::Directory;
        rules::removable(cx, view, from_dir, moved)?;
        match target {
            None => resolve::demand_writable(cx, view, to_dir)?,
            Some(target) => {
                rules::removable(cx, view, to_dir, target)?;
                if !self.exchange {
                    rules::of_kind(target, is_dir)?;
                }
            }
        }
        if self.crosses() {
            self.check_new_parents(cx, view, ends)?;
        }
        match target {
            Some(target) if !self.exchange => rules::empty(target),
            _ => Ok(()),
        }
    }

    /// A directory that changes parents has its `..` rewritten and counts as a link of the new one.
    fn check_new_parents(&self, cx: &Context<'_>, view: &dyn Read, ends: &Endpoints) -> Result<()> {
        let moved_dir = ends.moved.kind == Kind::Directory;
        let target = ends.target.as_ref().filter(|target| target.kind == Kind::Directory);
        if moved_dir {
            resolve::demand(cx, view, &ends.moved, WRITE)?;
            if target.is_none() {
                rules::check_link_limit(&ends.to_dir)?;
            }
        }
        if let Some(target) = target.filter(|_| self.exchange) {
            resolve::demand(cx, view, target, WRITE)?;
            if !moved_dir {
                rules::check_link_limit(&ends.from_dir)?;
            }
        }
        Ok(())
    }
}

/// Whether `dir` is `ancestor` or lies below it. The walk ends at the root, because this check
/// keeps linked directories free of cycles.
fn is_inside(view: &dyn Read, dir: Ino, ancestor: &Attr) -> Result<bool> {
    if ancestor.kind != Kind::Directory {
        return Ok(false);
    }
    let mut at = dir;
    while at != ancestor.ino {
        let parent = resolve::attr(view, at)?.parent;
        if parent == at {
            return Ok(false);
        }
        at = parent;
    }
    Ok(true)
}
