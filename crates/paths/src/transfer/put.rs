//! `dfs put`: from this machine to the server.

use super::attributes::{Attributes, owner};
use super::exposure::{Exposure, comparable, key};
use super::omission::{HardLinks, Omission};
use super::reading::{self, Version};
use super::replace::{self, NewNode, PERMISSIONS, Replacement};
use super::targets::{Overlap, Targets};
use super::{CopyPool, PIECES_AHEAD, compare, destination_kind, mtime};
use crate::client::{
    Announcement, Client, Entry, Filter, Header, MAKE_PARENTS, Retries, with_grace_retries,
};
use crate::failure::{ErrorReporter, Failure, Result, joined};
use crate::path::{self, DestinationKind, TreePath};
use crate::progress::{Attempt, Progress};
use crate::{mounts, text};
use dfs_core::attr::{Attr, Kind};
use dfs_core::copy::CopyGroup;
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Attempts to read a file that is being changed.
const READ_ATTEMPTS: usize = 3;
/// The permissions that a new file can get from a file descriptor.
const PRIVATE: ModeBits = ModeBits { added: 0, permitted: 0o600 };
/// Read permission for the group, and also for others.
const GROUP_READS: u32 = 0o040;
const READERS: u32 = 0o044;

/// How the mode of an upload derives from that of its local file.
#[derive(Clone, Copy)]
struct ModeBits {
    added: u32,
    permitted: u32,
}

/// The pending copies. Their directories already exist.
struct Plan<'c> {
    client: &'c Client,
    files: Vec<PendingUpload>,
    errors: ErrorReporter,
    targets: Targets,
    exposure: Exposure,
    hard_links: HardLinks,
}

/// A local directory and its destination.
struct Dir {
    from: PathBuf,
    to: TreePath,
    local: Metadata,
    /// The destination directory, if it exists.
    existing: Option<Attr>,
    /// Whether the user has named only its contents, as in `dir/.`.
    is_contents: bool,
}

impl Dir {
    fn new(from: PathBuf, local: Metadata, to: TreePath, exists: Option<&Entry>) -> Dir {
        let is_contents = path::last_name(from.as_os_str().as_bytes()).is_none();
        let existing =
            exists.map(|entry| entry.attr.clone()).filter(|it| it.kind == Kind::Directory);
        Dir { from, to, local, existing, is_contents }
    }
}

/// A local file and its destination.
struct PendingUpload {
    from: PathBuf,
    to: TreePath,
    local: Metadata,
    /// The existing destination, if any.
    old: Option<Attr>,
    /// The permissions that the copy must not have.
    withheld: u32,
    /// Whether `old` has the data already.
    has_data: bool,
}

impl PendingUpload {
    /// The destination, if it has the size and the time of the source.
    fn lookalike(&self) -> Option<&Attr> {
        let stamp = (Kind::File, self.local.len(), mtime(&self.local));
        self.old.as_ref().filter(|old| (old.kind, old.size, old.mtime) == stamp)
    }

    /// Whether the destination is known to be complete. An earlier copy may have been interrupted
    /// after the data.
    fn is_done(&self) -> bool {
        let Some(old) = self.old.as_ref().filter(|_| self.has_data) else { return false };
        let Ok(others) = Attributes::read_local(&self.from, &self.local) else { return false };
        let permitted = others.source.permitted(CopyGroup::Id(old.gid), None);
        let mode = others.mode(self.local.mode()) & permitted & !self.withheld;
        (others.source.is_unrestricted() || !old.has_xattrs)
            && (old.mode ^ mode) & PERMISSIONS == 0
            && !others.may_lack(old)
    }

    fn bytes(&self) -> u64 {
        if self.has_data { 0 } else { self.local.len() }
    }
}

/// Copies files and trees. An interrupted upload leaves the destination unchanged.
pub async fn run(client: &Client, here: &[u8], sources: &[PathBuf], to: &OsStr) -> Result<()> {
    let to = client.resolve(here, to).await?;
    let there = client.find(&to).await?;
    let (errors, targets) = (ErrorReporter::new(), Targets::default());
    let (exposure, hard_links) = Default::default();
    let mut plan = Plan { client, files: vec![], errors, targets, exposure, hard_links };
    for from in sources {
        plan.exposure = Exposure::default();
        let planned = Box::pin(plan.add(from, &to, there.as_ref(), sources.len())).await;
        plan.errors.take(planned)?;
    }
    plan.execute().await?;
    plan.errors.end()
}

impl Plan<'_> {
    /// Copies the files that were added so far.
    async fn execute(&mut self) -> Result<()> {
        let mut files = std::mem::take(&mut self.files);
        let pairs = files.iter().filter_map(|it| Some((it.from.as_path(), it.lookalike()?)));
        let equal = Box::pin(compare::local_with_remote(self.client, pairs.collect())).await?;
        let lookalikes = files.iter_mut().filter(|it| it.lookalike().is_some());
        lookalikes.zip(equal).for_each(|(pending, is_equal)| pending.has_data = is_equal);
        files.retain(|pending| !pending.is_done());
        let progress = Progress::with_total(files.iter().map(PendingUpload::bytes).sum());
        self.errors.with_progress(progress.clone());
        let mut pool = CopyPool::new(std::mem::take(&mut self.errors));
        for pending in files {
            let bytes = pending.bytes();
            pool.begin(bytes, Box::pin(file(self.client.clone(), pending, progress.clone())))
                .await?;
        }
        self.errors = pool.end().await?;
        progress.end();
        Ok(())
    }

    /// Adds one argument: a file or a directory tree.
    async fn add(
        &mut self,
        from: &Path,
        to: &TreePath,
        there: Option<&Entry>,
        sources: usize,
    ) -> Result<()> {
        let local = from.symlink_metadata().map_err(|error| Failure::of_local(from, &error))?;
        let placement = destination_kind(sources, local.is_dir(), to, there)?;
        let written = from.as_os_str().as_bytes();
        let name = path::name_inside(&to.written, written, local.is_dir() && sources == 1);
        let name = name.filter(|_| placement == DestinationKind::Inside);
        let file = (!local.is_dir()).then(|| (local.dev(), local.ino()));
        match self.targets.check(text::shown(from), name, file)? {
            Overlap::Duplicate => return Ok(()),
            Overlap::Merges => self.execute().await?,
            Overlap::None => {}
        }
        let is_stream = reading::is_stream(from, &local);
        if name.is_none() && (is_stream || !local.is_symlink()) {
            replace::refuse_link(to, there)?;
        }
        let (to, there) = match name {
            Some(name) => (to.below(name), self.client.find(&to.below(name)).await?),
            None => (to.clone(), there.cloned()),
        };
        if is_stream {
            Box::pin(stream(self.client, from, &to, there.map(|there| there.attr))).await?;
        } else {
            self.refuse_own_source(from, &local, &to).await?;
            self.add_entry(from.into(), local, to, there.as_ref()).await?;
        }
        self.targets.take(name, file);
        Ok(())
    }

    /// Fails if the source is in a mount of this server, and is a directory that contains `to` or
    /// a link that points to it.
    async fn refuse_own_source(&self, from: &Path, local: &Metadata, to: &TreePath) -> Result<()> {
        let real = (!local.is_file()).then(|| from.canonicalize().ok()).flatten();
        let Some(real) = real else { return Ok(()) };
        let Some(mounted) = mounts::source_at(&mounts::table(), &real) else { return Ok(()) };
        let source = TreePath::new(b"", &mounted.here);
        let is_same = source.absolute() == to.absolute();
        if !source.contains(to) || is_same == local.is_dir() {
            return Ok(());
        }
        let times = (self.client.find(&source).await?, real.metadata());
        if matches!(times, (Some(there), Ok(here)) if there.attr.mtime == mtime(&here)) {
            let what = format!("cannot be copied into itself, {to}");
            return Err(Failure::new(text::shown(from), what));
        }
        Ok(())
    }

    async fn add_entry(
        &mut self,
        from: PathBuf,
        local: Metadata,
        to: TreePath,
        there: Option<&Entry>,
    ) -> Result<()> {
        if !local.is_dir() {
            return self.file(from, local, to, there).await;
        }
        let mut dirs = vec![Dir::new(from, local, to, there)];
        while let Some(dir) = dirs.pop() {
            match self.dir(dir).await {
                Ok(inside) => dirs.extend(inside),
                Err(failure) => self.errors.add(failure)?,
            }
        }
        Ok(())
    }

    /// Creates a directory if necessary, adds its files, and returns its subdirectories.
    async fn dir(&mut self, dir: Dir) -> Result<Vec<Dir>> {
        let inside = list_dir(&dir.from).map_err(|error| Failure::of_local(&dir.from, &error))?;
        let known: HashMap<Vec<u8>, Entry> = match &dir.existing {
            Some(_) if dir.is_contents => self.list(&dir.to).await?,
            Some(copy) => {
                let others = read_attributes(&dir.from, &dir.local).0;
                let mode = (&others.source, others.mode(dir.local.mode()));
                let source = replace::permitted(self.client, mode, &dir.to, Some(copy)).await?;
                let source = (source, owner(dir.local.uid(), dir.local.gid()));
                let (source, copy) = comparable(source, (copy.mode, (copy.uid, copy.gid)));
                self.exposure.enter(&key(&dir.to), &dir.to, source, copy);
                self.list(&dir.to).await?
            }
            None => {
                self.create_dir(&dir).await?;
                HashMap::new()
            }
        };
        let mut dirs = Vec::new();
        for (name, local) in inside {
            let there = known.get(name.as_bytes());
            let (from, to) = (dir.from.join(&name), dir.to.below(name.as_bytes()));
            if local.is_dir() {
                dirs.push(Dir::new(from, local, to, there));
            } else {
                let added = self.file(from, local, to, there).await;
                self.errors.take(added)?;
            }
        }
        Ok(dirs)
    }

    async fn list(&self, dir: &TreePath) -> Result<HashMap<Vec<u8>, Entry>> {
        let page = self.client.pages(dir, Filter::default()).remaining().await?;
        Ok(page.entries.into_iter().map(|entry| (entry.path.clone(), entry)).collect())
    }

    async fn create_dir(&mut self, dir: &Dir) -> Result<()> {
        let (others, read) = read_attributes(&dir.from, &dir.local);
        let (source, key) = (others.mode(dir.local.mode()), key(&dir.to));
        let mode = (&others.source, source & !self.exposure.withheld(&key));
        let mut made = replace::create_dir(self.client, mode, &dir.to).await?;
        self.exposure.enter(&key, &dir.to, source, None);
        let stored = Box::pin(others.apply_remote(self.client, &dir.to, &mut made)).await;
        if !others.source.is_unrestricted() {
            Box::pin(replace::set_permitted(self.client, mode, &dir.to, &mut made)).await?;
        }
        self.errors.take(read.and(stored))
    }

    /// Adds a file, or creates a symbolic link.
    async fn file(
        &mut self,
        from: PathBuf,
        local: Metadata,
        to: TreePath,
        there: Option<&Entry>,
    ) -> Result<()> {
        self.hard_links.add((local.dev(), local.ino()), local.nlink(), text::shown(&from));
        if local.is_symlink() {
            let mut link = self.link(&from, &to, there).await?;
            return Attributes::read_local(&from, &local)?
                .apply_remote(self.client, &to, &mut link)
                .await;
        }
        if !local.is_file() {
            return Err(Failure::new(text::shown(&from), "skipped: it is a special file"));
        }
        let old = there.map(|there| there.attr.clone());
        let withheld = self.exposure.withheld(&key(&to));
        self.files.push(PendingUpload { from, to, local, old, withheld, has_data: false });
        Ok(())
    }

    /// Creates a symbolic link, replacing the destination unless it is the same link.
    async fn link(&self, from: &Path, to: &TreePath, there: Option<&Entry>) -> Result<Attr> {
        let target = from.read_link().map_err(|error| Failure::of_local(from, &error))?;
        let (target, old) = (target.as_os_str().as_bytes(), there.map(|there| &there.attr));
        if let Some(old) = old.filter(|old| old.kind == Kind::Symlink && old.link_target == target)
        {
            return Ok(old.clone());
        }
        let replacement = Replacement::begin(self.client, to, old, NewNode::Link).await?;
        let made = Box::pin(replace::create_link(self.client, &replacement.path, target)).await;
        let made = made.map(|made| made.attr).map_err(|error| Failure::of_server(to, &error));
        replacement.end(self.client, made).await
    }
}

/// The attributes for the copy of a file or a directory, and any error in reading them.
fn read_attributes(from: &Path, local: &Metadata) -> (Attributes, Result<()>) {
    match Attributes::read_local(from, local) {
        Ok(others) => (others, Ok(())),
        Err(failure) => (Attributes::unknown(owner(local.uid(), local.gid())), Err(failure)),
    }
}

async fn file(client: Client, pending: PendingUpload, progress: Progress) -> Result<()> {
    let PendingUpload { from, to, mut local, mut old, withheld, has_data } = pending;
    let unreadable = |error| Failure::of_local(&from, &error);
    let (others, read) = read_attributes(&from, &local);
    let (source, bits) = (&others.source, others.mode(PERMISSIONS) & !withheld);
    let was_shared = old.as_ref().is_some_and(|old| old.mode & READERS == GROUP_READS);
    let mut there = match old.take_if(|_| has_data) {
        Some(same) => same,
        None => {
            let file = Arc::new(reading::open(&from).map_err(unreadable)?);
            local = file.metadata().map_err(unreadable)?;
            let bits = replace::permitted(&client, (source, bits), &to, old.as_ref()).await?;
            let new = NewNode::File(Some(others.mode(local.mode()) & bits));
            let bits = ModeBits { added: others.restored, permitted: bits };
            let target = Replacement::begin(&client, &to, old.as_ref(), new).await?;
            let stored = content(&client, &from, &file, bits, &target.path, &progress).await;
            target.end(&client, stored).await?
        }
    };
    let applied = others.apply_remote(&client, &to, &mut there).await;
    if has_data || !source.is_unrestricted() {
        let mode = (source, others.mode(local.mode()) & bits);
        Box::pin(replace::set_permitted(&client, mode, &to, &mut there)).await?;
    }
    if was_shared && there.mode & READERS == 0 {
        eprintln!("dfs: {to}: is now private, like its source; `dfs chmod` shares it again");
    }
    read.and(applied)
}

/// Stores the data of a file descriptor. As with cp(1), an existing file keeps its permissions.
async fn stream(client: &Client, from: &Path, to: &TreePath, old: Option<Attr>) -> Result<()> {
    let target = Replacement::begin(client, to, old.as_ref(), NewNode::File(None)).await?;
    let path = from.to_owned();
    let file = joined(dfs_threads::spawn_blocking(move || reading::buffer(&path)).await);
    let file = Arc::new(file.map_err(|error| Failure::of_local(from, &error))?);
    let stored = content(client, from, &file, PRIVATE, &target.path, &Progress::none()).await;
    target.end(client, stored).await.map(drop)
}

/// Stores one version of a file, and returns the attributes of the copy. A new file gets its
/// mode from `bits`.
async fn content(
    client: &Client,
    from: &Path,
    file: &Arc<File>,
    bits: ModeBits,
    to: &TreePath,
    progress: &Progress,
) -> Result<Attr> {
    let (retries, mut reads) = (Retries::default(), 0);
    while reads < READ_ATTEMPTS {
        let attempt = || upload(client, file.clone(), bits, to, progress.attempt(), &retries);
        match with_grace_retries(attempt).await {
            Ok(Ok(Some(stored))) => return Ok(stored),
            Ok(Ok(None)) => reads += 1,
            Err(error) if retries.again(&error).await => {}
            Ok(Err(error)) => return Err(Failure::of_local(from, &error)),
            Err(error) if error.code == dfs_core::Code::NotFound => {
                return Err(Failure::of_server(to, &error).hint(MAKE_PARENTS));
            }
            Err(error) => return Err(Failure::of_server(to, &error)),
        }
    }
    Err(Failure::new(text::shown(from), "not copied: it changed while it was read"))
}

/// One attempt; the inner error is local. `None`: the file changed, and nothing was stored.
async fn upload(
    client: &Client,
    file: Arc<File>,
    bits: ModeBits,
    to: &TreePath,
    mut progress: Attempt,
    retries: &Retries,
) -> dfs_core::Result<io::Result<Option<Attr>>> {
    let same = file.clone();
    let examine = move || {
        Version::of(&same).map(|version| (Announcement::new(same, version.status.len()), version))
    };
    let (announced, version) = match joined(dfs_threads::spawn_blocking(examine).await) {
        Ok(found) => found,
        Err(error) => return Ok(Err(error)),
    };
    let mode = (version.status.mode() | bits.added) & bits.permitted;
    let (size, mtime) = (version.status.len(), mtime(&version.status));
    let header = Header { size, mode, mtime, if_version: None, empty: None };
    let (pieces, read) = mpsc::channel(PIECES_AHEAD);
    let reading = dfs_threads::spawn_blocking(move || {
        let sent = version.send(&file, |piece| {
            progress.add(piece.length());
            pieces.blocking_send(piece).is_ok()
        });
        (sent, progress)
    });
    let stored =
        client.transfers().store_announced(to, header, Some(announced), read, retries).await;
    let (sent, progress) = joined(reading.await);
    progress.end(stored.is_ok());
    if stored.as_ref().is_ok_and(|entry| entry.attr.mtime != mtime) {
        Omission::OwnerOnly.report(to);
    }
    // Report a local error first: it is the cause of an incomplete upload.
    match sent {
        Err(error) => Ok(Err(error)),
        Ok(false) => Ok(Ok(None)),
        Ok(true) => stored.map(|entry| Ok(Some(entry.attr))),
    }
}

/// Lists a local directory.
fn list_dir(dir: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
    let mut found = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        match entry.metadata() {
            Ok(local) => found.push((entry.file_name(), local)),
            // It was removed since.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
