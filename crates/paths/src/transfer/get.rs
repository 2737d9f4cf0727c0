//! `dfs get`: from the server to this machine.

use super::attributes::{Attributes, owner};
use super::download::{self, Limits, attrs_to_copy};
use super::exposure::{Exposure, comparable};
use super::omission::HardLinks;
use super::partial::{AbandonedFiles, set_mtime};
use super::replace::{DIRECTORY_BITS, PERMISSIONS, temporary_name};
use super::targets::{Overlap, Targets};
use super::{CopyPool, compare, mtime, origin, reading, unfinished};
use crate::client::{Client, DELTA_MIN, Entry, Filter};
use crate::failure::{ErrorReporter, Failure, Result};
use crate::path::{self, DestinationKind, TreePath};
use crate::progress::Progress;
use crate::{copy_access, local, text};
use dfs_core::attr::{Attr, Kind};
use dfs_core::new_inode::Original;
use std::ffi::OsStr;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The pending copies. Their directories already exist.
#[derive(Default)]
struct Plan {
    files: Vec<PendingDownload>,
    /// Downloads into an existing device or pipe.
    streams: Vec<(TreePath, PathBuf)>,
    bytes: u64,
    /// Files whose targets have their size and time.
    lookalikes: Vec<PendingDownload>,
    dirs: Vec<PendingDownload>,
    links: Vec<PendingDownload>,
    errors: ErrorReporter,
    targets: Targets,
    abandoned: AbandonedFiles,
    exposure: Exposure,
    /// [`Limits::top`] of the current argument.
    top: Option<Arc<Original>>,
    hard_links: HardLinks,
}

/// A server entry and its local destination.
struct PendingDownload {
    from: TreePath,
    to: PathBuf,
    attr: Attr,
    limits: Limits,
}

/// Copies files and trees, in their state at the time `at` if there is one. Dropping the future
/// removes the partial files.
pub async fn run(
    client: &Client,
    here: &[u8],
    sources: &[OsString],
    to: &Path,
    at: Option<&str>,
) -> Result<()> {
    let mut plan = Plan::default();
    let root = client.root_at(at).await?;
    for written in sources {
        plan.exposure = Exposure::default();
        let planned = async {
            let from = client.resolve_in(&root, here, written).await?;
            plan.add(client, from, to, sources.len()).await
        };
        let planned = Box::pin(planned).await;
        plan.errors.take(planned)?;
    }
    plan.execute(client).await?;
    // Innermost first, because changes in a directory update its time.
    for original in plan.dirs.iter().rev() {
        let finished = finish(client, original).await;
        plan.errors.take(finished)?;
    }
    plan.errors.end()
}

impl Plan {
    /// Copies the files and links that were added so far.
    async fn execute(&mut self, client: &Client) -> Result<()> {
        let up_to_date = Box::pin(self.compare(client)).await?;
        let progress = Progress::with_total(std::mem::take(&mut self.bytes));
        self.errors.with_progress(progress.clone());
        let mut pool = CopyPool::new(std::mem::take(&mut self.errors));
        for PendingDownload { from, to, attr, limits } in std::mem::take(&mut self.files) {
            let file = download::file(client.clone(), from, to, limits, progress.clone());
            pool.begin(attr.size, Box::pin(file)).await?;
        }
        for (from, to) in self.streams.drain(..) {
            pool.begin(0, download::stream(client.clone(), from, to, progress.clone())).await?;
        }
        for known in up_to_date {
            // Only extended attributes need a request.
            match known.attr.has_xattrs {
                true => pool.begin(0, complete(client.clone(), known)).await?,
                false => pool.errors.take(complete(client.clone(), known).await)?,
            }
        }
        self.errors = pool.end().await?;
        progress.end();
        // Create links last, so that nothing is written through one.
        for PendingDownload { from, to, attr, .. } in self.links.drain(..) {
            let (others, read) = Attributes::read_remote(client, &from, &attr, None).await;
            let made = link(&to, &attr, &others).map_err(|error| Failure::of_local(&to, &error));
            self.errors.take(made.and(read))?;
        }
        Ok(())
    }

    /// Adds the lookalikes with other data to the files to copy, and returns the rest.
    async fn compare(&mut self, client: &Client) -> Result<Vec<PendingDownload>> {
        let (lookalikes, mut up_to_date) = (std::mem::take(&mut self.lookalikes), Vec::new());
        let pairs = lookalikes.iter().map(|it| (it.to.as_path(), &it.attr)).collect();
        let equal = compare::local_with_remote(client, pairs).await?;
        for (file, is_equal) in lookalikes.into_iter().zip(equal) {
            if is_equal { up_to_date.push(file) } else { self.download(file) }
        }
        Ok(up_to_date)
    }

    fn download(&mut self, file: PendingDownload) {
        // A small file is not worth a listing of its directory.
        if file.attr.size >= DELTA_MIN {
            self.abandoned.adopt(&file.to);
        }
        self.bytes += file.attr.size;
        self.files.push(file);
    }

    fn limits(&self, to: &Path) -> Limits {
        Limits { withheld: self.exposure.withheld(to), top: self.top.clone() }
    }

    /// Adds one argument: a file or a directory tree.
    async fn add(
        &mut self,
        client: &Client,
        from: TreePath,
        target: &Path,
        sources: usize,
    ) -> Result<()> {
        let entry = client.stat(&from).await?;
        let is_dir = entry.attr.kind == Kind::Directory;
        let to = target.as_os_str().as_bytes();
        let placement = path::destination_kind(sources, is_dir, to, target.is_dir());
        let placement = placement.ok_or_else(|| {
            Failure::new(text::shown(target), "no such directory").fatal().hint("create it first")
        })?;
        let name = path::name_inside(to, &from.written, is_dir && sources == 1);
        let name = name.filter(|_| placement == DestinationKind::Inside);
        let file = (!is_dir).then_some((0, entry.attr.ino.0));
        match self.targets.check(&from, name, file)? {
            Overlap::Duplicate => return Ok(()),
            Overlap::Merges => self.execute(client).await?,
            Overlap::None => {}
        }
        let to = name.map_or(target.to_owned(), |name| target.join(OsStr::from_bytes(name)));
        self.top = Box::pin(top_of(client, &from, &entry.attr)).await.map(Arc::new);
        if is_dir {
            // A link to a directory that the user names is followed, those within are not.
            if name.is_some() || !to.is_dir() || unfinished::is_marked(&to) {
                self.dir(client, from.clone(), to.clone(), &entry).await?;
            } else if path::last_name(&from.written).is_some() {
                self.enter_existing(client, &from, &to, &entry.attr).await?;
            }
            self.tree(client, &from, &to).await?;
        } else if name.is_none() && entry.attr.kind == Kind::File {
            self.named_file(from.clone(), to, &entry)?;
        } else {
            self.file(from.clone(), to, &entry)?;
        }
        self.targets.take(name, file);
        Ok(())
    }

    /// Adds a file whose target the user names. As with cp(1), a link, a device or a pipe stays.
    fn named_file(&mut self, from: TreePath, to: PathBuf, entry: &Entry) -> Result<()> {
        match to.metadata() {
            Ok(there) if there.is_file() && reading::descriptor(&to).is_none() => {
                self.file(from, to.canonicalize().unwrap_or(to), entry)
            }
            Ok(_) => {
                self.bytes += entry.attr.size;
                self.streams.push((from, to));
                Ok(())
            }
            Err(_) if to.is_symlink() => {
                Err(Failure::new(text::shown(&to), "not writing through a dangling symbolic link"))
            }
            Err(_) => self.file(from, to, entry),
        }
    }

    /// Adds the contents of a directory.
    async fn tree(&mut self, client: &Client, from: &TreePath, to: &Path) -> Result<()> {
        let page = client.pages(from, Filter { recursive: true, glob: "" }).remaining().await?;
        for closed in &page.inaccessible {
            self.errors.add(Failure::new(from.below(closed), "permission denied"))?;
        }
        // The descendants of a directory directly follow it in the listing.
        let mut refused: Option<PathBuf> = None;
        for entry in &page.entries {
            let (from, to) = (from.below(&entry.path), to.join(OsStr::from_bytes(&entry.path)));
            if refused.as_ref().is_some_and(|dir| to.starts_with(dir)) {
                continue;
            }
            let added = match entry.attr.kind {
                Kind::Directory => {
                    let made = self.dir(client, from, to.clone(), entry).await;
                    refused = made.is_err().then_some(to);
                    made
                }
                _ => self.file(from, to, entry),
            };
            self.errors.take(added)?;
        }
        Ok(())
    }

    /// Adds a file or a symbolic link.
    fn file(&mut self, from: TreePath, to: PathBuf, entry: &Entry) -> Result<()> {
        let attr = &entry.attr;
        if !matches!(attr.kind, Kind::File | Kind::Symlink) {
            return Err(Failure::new(from, "skipped: it is a special file"));
        }
        let there = to.symlink_metadata().ok();
        let stays = |there: &Metadata| !there.is_file() && !there.is_symlink() && !there.is_dir();
        if there.as_ref().is_some_and(stays) {
            let text = "is a device, pipe or socket, which a copy does not replace";
            return Err(Failure::new(text::shown(&to), text));
        }
        if there.as_ref().is_some_and(Metadata::is_dir) {
            return Err(Failure::new(text::shown(&to), "is a directory"));
        }
        self.hard_links.add((0, attr.ino.0), attr.nlink.into(), &from);
        let file = PendingDownload { limits: self.limits(&to), from, to, attr: attr.clone() };
        let is_alike =
            |it: Metadata| it.is_file() && (it.len(), mtime(&it)) == (attr.size, attr.mtime);
        match attr.kind {
            Kind::Symlink => self.links.push(file),
            _ if there.is_some_and(is_alike) => self.lookalikes.push(file),
            _ => self.download(file),
        }
        Ok(())
    }

    /// Creates a directory, unless it exists.
    async fn dir(
        &mut self,
        client: &Client,
        from: TreePath,
        to: PathBuf,
        entry: &Entry,
    ) -> Result<()> {
        match unfinished::create(&to) {
            // An existing directory keeps its attributes, as with cp(1).
            Err(_) if to.symlink_metadata().is_ok_and(|there| there.is_dir()) => {
                self.enter_existing(client, &from, &to, &entry.attr).await
            }
            Err(error) => Err(Failure::of_local(&to, &error)),
            Ok(()) => {
                let (attr, limits) = (entry.attr.clone(), self.limits(&to));
                self.exposure.enter(&to, text::shown(&to), attr.mode, None);
                self.dirs.push(PendingDownload { from, to, attr, limits });
                Ok(())
            }
        }
    }

    async fn enter_existing(
        &mut self,
        client: &Client,
        from: &TreePath,
        to: &Path,
        source: &Attr,
    ) -> Result<()> {
        let copy = to.metadata().map_err(|error| Failure::of_local(to, &error))?;
        // An ACL that cannot be read counts as closed.
        let others = Attributes::read_remote(client, from, source, self.top.as_deref()).await.0;
        let permitted = others.source.permitted_locally(to);
        let mode = others.mode(source.mode) & permitted.map_err(|it| Failure::of_local(to, &it))?;
        let source = (mode, owner(source.uid, source.gid));
        let (source, copy) = comparable(source, (copy.mode(), (copy.uid(), copy.gid())));
        self.exposure.enter(to, text::shown(to), source, copy);
        Ok(())
    }
}

/// [`Limits::top`] of an argument, if it matters. Without it, copies get fewer permissions.
async fn top_of(client: &Client, path: &TreePath, attr: &Attr) -> Option<Original> {
    match attr.kind {
        Kind::Directory => client.permissions_of(attr).await.ok(),
        _ if !attr.has_xattrs && Original::of(attr).treats_all_alike() => None,
        _ => client.permissions_of_parent(path).await.ok().flatten(),
    }
}

/// Creates a symbolic link, replacing the destination unless it is the same link.
fn link(to: &Path, attr: &Attr, others: &Attributes) -> io::Result<()> {
    let target = OsStr::from_bytes(&attr.link_target);
    if to.read_link().ok().is_none_or(|there| there != target) {
        let temporary = to.with_file_name(OsStr::from_bytes(&temporary_name()));
        std::os::unix::fs::symlink(target, &temporary)?;
        // The first error is the one to report.
        std::fs::rename(&temporary, to).inspect_err(|_| drop(std::fs::remove_file(&temporary)))?;
    }
    others.apply_local(&local::open_path(to)?)
}

/// Adds the missing attributes to a file whose data is up to date.
async fn complete(
    client: Client,
    PendingDownload { from, to, attr, limits }: PendingDownload,
) -> Result<()> {
    let (others, read) = limits.attributes(&client, &from, &attr).await;
    let given = others.without_existing(&to).and_then(|others| {
        let result = others.apply_local(&local::open_path(&to)?);
        let wanted = others.mode(attrs_to_copy(&attr).mode);
        let mode = wanted & others.source.permitted_locally(&to)?;
        let set = match read.is_err() || to.metadata()?.mode() & PERMISSIONS == mode {
            true => Ok(()),
            false => copy_access::set_copied_mode(&to, mode),
        };
        origin::record(&to, &others.source, wanted);
        result.and(set)
    });
    given.map_err(|error| Failure::of_local(&to, &error)).and(read)
}

/// Sets the final attributes of a directory after it has been filled. If they cannot be read, it
/// stays unfinished.
async fn finish(
    client: &Client,
    PendingDownload { from, to, attr, limits }: &PendingDownload,
) -> Result<()> {
    let (others, read) = limits.attributes(client, from, attr).await;
    read?;
    let mode = (&others.source, others.mode(attr.mode) & DIRECTORY_BITS);
    let set = File::open(to).and_then(|file| {
        let given = others.apply_local(&file);
        copy_access::set_first_mode(to, mode, to)?;
        origin::record(to, mode.0, mode.1);
        set_mtime(&file, attr.mtime).and(given)
    });
    set.map_err(|error| Failure::of_local(to, &error))
}
