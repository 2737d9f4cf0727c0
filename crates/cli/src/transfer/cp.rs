//! `dfs cp`: server-side copies. No file data passes through this machine.

use super::replace::{self, NewNode, PERMISSIONS, Replacement};
use super::targets::{Overlap, Targets};
use super::{CopyPool, destination_kind, is_directory, same_file};
use crate::client::{Client, Entry, Filter};
use crate::failure::{ErrorReporter, Failure, Result};
use crate::path::{self, DestinationKind, TreePath};
use clap::Args;
use dfs_core::attr::{Attr, Kind};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};

/// `dfs cp`
#[derive(Debug, Args)]
pub struct Cp {
    /// Copy directories recursively
    #[arg(short)]
    pub recursive: bool,
    /// Files and directories on the server
    #[arg(required = true)]
    pub from: Vec<OsString>,
    /// Destination directory or new name; an existing file is replaced
    pub to: OsString,
}

/// Copies files and trees. Each file is copied atomically.
pub async fn run(client: &Client, here: &[u8], args: &Cp) -> Result<()> {
    let to = client.resolve(here, &args.to).await?;
    let there = client.find(&to).await?;
    let mut copying =
        Copier { client, pool: CopyPool::new(ErrorReporter::new()), targets: Targets::default() };
    for written in &args.from {
        let copied = copying.add((here, written), (&to, there.as_ref()), args).await;
        copying.pool.errors.take(copied)?;
    }
    copying.pool.end().await?.end()
}

struct Copier<'c> {
    client: &'c Client,
    pool: CopyPool,
    targets: Targets,
}

impl Copier<'_> {
    /// Copies one argument: a file or a directory tree.
    async fn add(
        &mut self,
        (here, written): (&[u8], &OsStr),
        (to, there): (&TreePath, Option<&Entry>),
        args: &Cp,
    ) -> Result<()> {
        let from = &self.client.resolve(here, written).await?;
        let source = self.client.stat(from).await?;
        let is_dir = source.attr.kind == Kind::Directory;
        if is_dir && !args.recursive {
            let hint = "`dfs cp -r` copies a directory and its contents";
            return Err(Failure::new(from, "is a directory").hint(hint));
        }
        let sources = args.from.len();
        let landing = destination_kind(sources, is_dir, to, there)?;
        let name = path::name_inside(&to.written, &from.written, is_dir && sources == 1);
        let name = name.filter(|_| landing == DestinationKind::Inside);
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
            false => self.one(from, &source, to, found).await?,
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
        match is_directory(there.as_ref()) {
            true => {
                let found = self.client.pages(to, all).remaining().await?.entries;
                known.extend(found.into_iter().map(|entry| (entry.path.clone(), entry)));
            }
            false => self.create_dir(to, source).await?,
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
                Kind::Directory if is_directory(there.as_ref()) => Ok(()),
                Kind::Directory => {
                    self.create_dir(&to, entry).await.inspect_err(|_| refused.push(to))
                }
                _ => self.one(&from, entry, to, there).await,
            };
            self.pool.errors.take(copied)?;
        }
        Ok(())
    }

    async fn create_dir(&self, to: &TreePath, source: &Entry) -> Result<()> {
        replace::create_dir(self.client, to, source.attr.mode).await.map(drop)
    }

    /// Starts copying a file or a symbolic link, unless the destination is up to date.
    async fn one(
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
            same_file::refuse(self.client, (from, source), (&to, there)).await?;
        }
        let (client, from, new) = (self.client.clone(), from.clone(), source.attr.clone());
        self.pool
            .begin(0, Box::pin(copy(client, (from, new), to, there.map(|there| there.attr))))
            .await
    }
}

async fn copy(
    client: Client,
    (from, new): (TreePath, Attr),
    to: TreePath,
    mut old: Option<Attr>,
) -> Result<()> {
    let (is_link, mode) = (new.kind == Kind::Symlink, new.mode & PERMISSIONS);
    let is_same = |old: &mut Attr| {
        (old.kind, old.size, &old.link_target) == (new.kind, new.size, &new.link_target)
            && (is_link || old.mtime == new.mtime)
    };
    match old.take_if(is_same) {
        Some(_) if is_link => Ok(()),
        Some(mut same) => replace::set_permissions(&client, &to, &mut same, mode).await,
        None => {
            let node = if is_link { NewNode::Link } else { NewNode::File(Some(mode)) };
            let target = Replacement::begin(&client, &to, old.as_ref(), node).await?;
            let copied = client.copy(&from, &target.path).await.map(|entry| entry.attr);
            target.end(&client, copied).await.map(drop)
        }
    }
}
