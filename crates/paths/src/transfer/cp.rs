//! `dfs cp`: server-side copies. No file data passes through this machine.

use super::attributes::report_remote_acl;
use super::exposure::{Exposure, key};
use super::omission::{HardLinks, Omission};
use super::replace::{self, NewNode, PERMISSIONS, Replacement};
use super::targets::{Overlap, Targets};
use super::{CopyPool, destination_kind, directory_mode, is_directory, same_file};
use crate::client::{Client, Entry, Filter};
use crate::failure::{ErrorReporter, Failure, Result};
use crate::path::{self, DestinationKind, TreePath};
use dfs_core::attr::{Attr, Kind};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};

/// Copies files and trees. Each file is copied atomically.
pub async fn run(
    client: &Client,
    here: &[u8],
    sources: &[OsString],
    to: &OsStr,
    recursive: bool,
) -> Result<()> {
    let to = client.resolve(here, to).await?;
    let there = client.find(&to).await?;
    let (pool, targets) = (CopyPool::new(ErrorReporter::new()), Targets::default());
    let (exposure, hard_links) = Default::default();
    let mut copying = Copier { client, recursive, pool, targets, exposure, hard_links };
    for written in sources {
        copying.exposure = Exposure::default();
        let copied = copying.add(here, written, &to, there.as_ref(), sources.len()).await;
        copying.pool.errors.take(copied)?;
    }
    copying.pool.end().await?.end()
}

struct Copier<'c> {
    client: &'c Client,
    recursive: bool,
    pool: CopyPool,
    targets: Targets,
    exposure: Exposure,
    hard_links: HardLinks,
}

impl Copier<'_> {
    /// Copies one argument: a file or a directory tree.
    async fn add(
        &mut self,
        here: &[u8],
        written: &OsStr,
        to: &TreePath,
        there: Option<&Entry>,
        sources: usize,
    ) -> Result<()> {
        let from = &self.client.resolve(here, written).await?;
        let source = self.client.stat(from).await?;
        let is_dir = source.attr.kind == Kind::Directory;
        if is_dir && !self.recursive {
            let hint = "`dfs cp -r` copies a directory and its contents";
            return Err(Failure::new(from, "is a directory").hint(hint));
        }
        let placement = destination_kind(sources, is_dir, to, there)?;
        let name = path::name_inside(&to.written, &from.written, is_dir && sources == 1);
        let name = name.filter(|_| placement == DestinationKind::Inside);
        let file = (!is_dir).then_some((0, source.attr.ino.0));
        match self.targets.check(from, name, file)? {
            Overlap::Duplicate => return Ok(()),
            Overlap::Merges => self.pool.wait().await?,
            Overlap::None => {}
        }
        let (to, found) = match name {
            Some(name) => (to.below(name), self.client.find(&to.below(name)).await?),
            None => (to.clone(), there.cloned()),
        };
        if name.is_none() && source.attr.kind != Kind::Symlink {
            replace::refuse_link(&to, there)?;
        }
        match is_dir {
            true => self.tree(from, &source, &to, found).await?,
            false => self.add_entry(from, &source, to, found).await?,
        }
        self.targets.take(name, file);
        Ok(())
    }

    async fn tree(
        &mut self,
        from: &TreePath,
        source: &Entry,
        to: &TreePath,
        there: Option<Entry>,
    ) -> Result<()> {
        if from.contains(to) {
            return Err(Failure::new(from, format!("cannot be copied into itself, {to}")));
        }
        let all = Filter { recursive: true, glob: "" };
        let mut known = HashMap::new();
        let exists = is_directory(there.as_ref());
        if exists {
            let found = self.client.pages(to, all).remaining().await?.entries;
            known.extend(found.into_iter().map(|entry| (entry.path.clone(), entry)));
        }
        if !exists || path::last_name(&from.written).is_some() {
            report_remote_acl(self.client, from, &source.attr).await;
            self.dir(to, source, there.as_ref()).await?;
        }
        // Finish the listing first: it could otherwise include the new copies.
        let mut page = self.client.pages(from, all).remaining().await?;
        for closed in &page.inaccessible {
            let failure = Failure::new(from.below(closed), "permission denied");
            self.pool.errors.add(failure)?;
        }
        // In `cp -r d/. .`, d/d/f replaces d/f, which must have been copied by then.
        let overlaps = to.contains(from);
        let depth = |entry: &Entry| entry.path.iter().filter(|byte| **byte == b'/').count();
        if overlaps {
            page.entries.sort_by_key(depth);
        }
        let (mut refused, mut level) = (Vec::<TreePath>::new(), 0);
        for entry in &page.entries {
            if overlaps && std::mem::replace(&mut level, depth(entry)) < level {
                self.pool.wait().await?;
            }
            let (from, to) = (from.below(&entry.path), to.below(&entry.path));
            if refused.iter().any(|dir| dir.contains(&to)) {
                continue;
            }
            let there = known.remove(&entry.path);
            let copied = match entry.attr.kind {
                Kind::Directory => {
                    report_remote_acl(self.client, &from, &entry.attr).await;
                    self.dir(&to, entry, there.as_ref()).await.inspect_err(|_| refused.push(to))
                }
                _ => self.add_entry(&from, entry, to, there).await,
            };
            self.pool.errors.take(copied)?;
        }
        Ok(())
    }

    /// Creates a directory, unless it exists.
    async fn dir(&mut self, to: &TreePath, source: &Entry, there: Option<&Entry>) -> Result<()> {
        let (key, source, copy) = (key(to), source.attr.mode, directory_mode(there));
        if copy.is_none() {
            replace::create_dir(self.client, to, source & !self.exposure.withheld(&key)).await?;
        }
        self.exposure.enter(&key, to, source, copy);
        Ok(())
    }

    /// Starts copying a file or a symbolic link, unless the destination is up to date.
    async fn add_entry(
        &mut self,
        from: &TreePath,
        source: &Entry,
        to: TreePath,
        there: Option<Entry>,
    ) -> Result<()> {
        if !matches!(source.attr.kind, Kind::File | Kind::Symlink) {
            return Err(Failure::new(from, "skipped: it is a special file"));
        }
        if let Some(there) = &there {
            same_file::refuse(self.client, from, source, &to, there).await?;
        }
        self.hard_links.add((0, source.attr.ino.0), source.attr.nlink.into(), from);
        let mode = source.attr.mode & !self.exposure.withheld(&key(&to));
        let (client, from, new) = (self.client.clone(), from.clone(), source.attr.clone());
        let copy = copy(client, from, new, to, mode, there.map(|there| there.attr));
        self.pool.begin(0, Box::pin(copy)).await
    }
}

async fn copy(
    client: Client,
    from: TreePath,
    new: Attr,
    to: TreePath,
    mode: u32,
    mut old: Option<Attr>,
) -> Result<()> {
    let (is_link, mode) = (new.kind == Kind::Symlink, mode & PERMISSIONS);
    let is_same = |old: &mut Attr| {
        (old.kind, old.size, &old.link_target) == (new.kind, new.size, &new.link_target)
            && (is_link || old.mtime == new.mtime)
    };
    report_remote_acl(&client, &from, &new).await;
    match old.take_if(is_same) {
        Some(_) if is_link => Ok(()),
        Some(mut same) => replace::set_permissions(&client, &to, &mut same, mode).await,
        None => {
            let node = if is_link { NewNode::Link } else { NewNode::File(Some(mode)) };
            let mut target = Replacement::begin(&client, &to, old.as_ref(), node).await?;
            if !is_link && mode != new.mode & PERMISSIONS {
                target = target.with_mode(&client, mode).await?;
            }
            let copied = client.copy(&from, &target.path).await.map(|entry| entry.attr);
            let copy = target.end(&client, copied).await?;
            if !is_link && old.is_some() && copy.mtime != new.mtime {
                Omission::OwnerOnly.report(&to);
            }
            Ok(())
        }
    }
}
