//! `dfs cp`: server-side copies. No file data passes through this machine.

use super::attributes::Attributes;
use super::exposure::{Exposure, key};
use super::omission::{HardLinks, Omission};
use super::replace::{self, NewNode, PERMISSIONS, Replacement};
use super::targets::{Overlap, Targets};
use super::{CopyPool, compare, destination_kind, directory_mode, is_directory, same_file};
use crate::client::{Client, Entry, Filter};
use crate::copy_source::CopySource;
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
    let mut copying =
        Copier { client, recursive, pool, targets, exposure, hard_links, lookalikes: vec![] };
    for written in sources {
        copying.exposure = Exposure::default();
        let copied = copying.add(here, written, &to, there.as_ref(), sources.len()).await;
        copying.pool.errors.take(copied)?;
    }
    copying.wait().await?;
    copying.pool.end().await?.end()
}

struct Copier<'c> {
    client: &'c Client,
    recursive: bool,
    pool: CopyPool,
    targets: Targets,
    exposure: Exposure,
    hard_links: HardLinks,
    /// Files whose targets have their size and time.
    lookalikes: Vec<(PendingCopy, Attr)>,
}

/// A file or a symbolic link, and its destination.
struct PendingCopy {
    from: TreePath,
    new: Attr,
    to: TreePath,
    /// The widest permissions of the copy.
    mode: u32,
}

impl Copier<'_> {
    /// Completes the copies that were added so far.
    async fn wait(&mut self) -> Result<()> {
        let lookalikes = std::mem::take(&mut self.lookalikes);
        let pairs = lookalikes.iter().map(|(file, old)| [file.new.ino, old.ino]).collect();
        let equal = Box::pin(compare::remote_pairs(self.client, pairs)).await?;
        for ((file, old), is_equal) in lookalikes.into_iter().zip(equal) {
            let client = self.client.clone();
            match is_equal {
                true => self.pool.begin(0, Box::pin(complete(client, file, old))).await?,
                false => self.pool.begin(0, Box::pin(copy(client, file, Some(old)))).await?,
            }
        }
        self.pool.wait().await
    }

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
            Overlap::Merges => self.wait().await?,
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
            self.dir(from, to, source, there.as_ref()).await?;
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
                self.wait().await?;
            }
            let (from, to) = (from.below(&entry.path), to.below(&entry.path));
            if refused.iter().any(|dir| dir.contains(&to)) {
                continue;
            }
            let there = known.remove(&entry.path);
            let copied = match entry.attr.kind {
                Kind::Directory => self
                    .dir(&from, &to, entry, there.as_ref())
                    .await
                    .inspect_err(|_| refused.push(to)),
                _ => self.add_entry(&from, entry, to, there).await,
            };
            self.pool.errors.take(copied)?;
        }
        Ok(())
    }

    /// Creates a directory, unless it exists.
    async fn dir(
        &mut self,
        from: &TreePath,
        to: &TreePath,
        source: &Entry,
        there: Option<&Entry>,
    ) -> Result<()> {
        let (client, key, copy) = (self.client, key(to), directory_mode(there));
        let (others, read) = Attributes::read_remote(client, from, &source.attr, None).await;
        // An ACL that cannot be read counts as closed, and the listing reports such a directory.
        read.or_else(|failure| if failure.is_fatal() { Err(failure) } else { Ok(()) })?;
        let (source, mut mode) = (&others.source, others.mode(source.attr.mode));
        if let Some(there) = there.filter(|_| copy.is_some()) {
            mode = replace::permitted(client, (source, mode), to, Some(&there.attr)).await?;
        } else {
            let mode = (source, mode & !self.exposure.withheld(&key));
            let mut made = replace::create_dir(client, mode, to).await?;
            if !source.is_unrestricted() {
                Box::pin(replace::set_permitted(client, mode, to, &mut made)).await?;
            }
        }
        self.exposure.enter(&key, to, mode, copy);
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
        let mode = source.attr.mode & PERMISSIONS & !self.exposure.withheld(&key(&to));
        let file = PendingCopy { from: from.clone(), new: source.attr.clone(), to, mode };
        let stamp = |it: &Attr| (it.kind, it.size, it.mtime);
        match there.map(|there| there.attr) {
            Some(old) if old.kind == Kind::Symlink && old.link_target == file.new.link_target => {}
            Some(old) if old.kind == Kind::File && stamp(&old) == stamp(&file.new) => {
                self.lookalikes.push((file, old));
            }
            old => self.pool.begin(0, Box::pin(copy(self.client.clone(), file, old))).await?,
        }
        Ok(())
    }
}

impl PendingCopy {
    async fn source(&self, client: &Client) -> Result<CopySource> {
        let original = Box::pin(client.permissions_of(&self.new)).await;
        let original = original.map_err(|error| Failure::of_server(&self.from, &error))?;
        if original.acl.is_some() {
            Omission::Acl.report(&self.from);
        }
        Ok(CopySource::remote(original, None))
    }
}

/// Sets the permissions of a file whose data is up to date.
async fn complete(client: Client, file: PendingCopy, mut old: Attr) -> Result<()> {
    let source = file.source(&client).await?;
    replace::set_permitted(&client, (&source, file.mode), &file.to, &mut old).await
}

async fn copy(client: Client, file: PendingCopy, old: Option<Attr>) -> Result<()> {
    let source = file.source(&client).await?;
    let PendingCopy { from, new, to, mode: widest } = file;
    let (is_link, is_limited) = (new.kind == Kind::Symlink, widest != new.mode & PERMISSIONS);
    let is_new = old.as_ref().is_none_or(|old| old.kind != Kind::File);
    // The server applies the rule for copies to a file that it creates.
    let mode = match is_new && !is_limited {
        true => widest,
        false => replace::permitted(&client, (&source, widest), &to, old.as_ref()).await?,
    };
    let node = if is_link { NewNode::Link } else { NewNode::File(Some(mode)) };
    let mut target = Replacement::begin(&client, &to, old.as_ref(), node).await?;
    if !is_link && is_limited {
        target = target.with_mode(&client, mode).await?;
    }
    let copied = client.copy(&from, &target.path).await.map(|entry| entry.attr);
    let mut copy = target.end(&client, copied).await?;
    if !is_link && old.is_some() && copy.mtime != new.mtime {
        Omission::OwnerOnly.report(&to);
    }
    if is_new && !source.is_unrestricted() {
        Box::pin(replace::set_permitted(&client, (&source, widest), &to, &mut copy)).await?;
    }
    Ok(())
}
