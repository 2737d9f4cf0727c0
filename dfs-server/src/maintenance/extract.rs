//! Copies one file or directory tree of a backup to local files, verifying every byte.
//!
//! The copy is assembled in a private directory next to the destination and renamed at the end, so
//! it never replaces a file and never appears half-written. A file with corrupt data is left out.

mod ancestors;

use super::restore::{cannot, check_manifest, writable_view};
use crate::storage::metadata::{self, Dentry, Durability, MetaStore};
use crate::storage::objects::{ObjectStore, Options};
use crate::storage::{datadir, disk};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, Source};
use dfs_core::limits::READDIR_PAGE;
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result, xattr};
use dfs_proto::backup::{METADATA, OBJECTS};
use rustix::fs::{AtFlags, CWD, FileType, Mode, RenameFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;

/// A name to extract.
struct Item {
    ino: Ino,
    /// Its path in the backup.
    source: PathBuf,
    /// Its local path.
    local: PathBuf,
}

/// The source of the file data that is not in the metadata.
pub(super) trait ObjectData {
    /// Creates `local` with the data of those `extents` that are in objects; `None` if it has not
    /// created the file, because there are none. A failure may leave an incomplete file.
    fn create(&self, local: &Path, attr: &Attr, extents: &[Extent]) -> Result<Option<File>>;
}

impl ObjectData for ObjectStore {
    fn create(&self, local: &Path, _: &Attr, extents: &[Extent]) -> Result<Option<File>> {
        let file = create_file(local)?;
        for extent in extents {
            if let Source::Object(name, at) = extent.source {
                let data = self.read(name, at, extent.range.len())?;
                file.write_all_at(&data, extent.range.start).map_err(failed("write it"))?;
            }
        }
        Ok(Some(file))
    }
}

struct Extraction<'a> {
    store: &'a dyn MetaStore,
    objects: &'a dyn ObjectData,
    /// The top inode, and the permissions that its copy must not have.
    withheld: (Ino, u32),
    pending: Vec<Item>,
    /// The local paths of directories and of inodes with several names.
    created: HashMap<Ino, PathBuf>,
    /// Parents first. They get their attributes last, because those may forbid adding entries.
    directories: Vec<(Item, Attr)>,
    /// The names that were created.
    count: u64,
    problems: u64,
}

/// Extracts `path` of a backup as the new local path `to`, and prints the result. Returns whether
/// everything was restored. Fails with `Exists`, `NotFound`, `Invalid`, `Busy`, `NoSpace` or `Io`.
pub fn run(backup: &Path, path: &Path, to: &Path) -> Result<bool> {
    let _held = datadir::hold(backup)?;
    require_absent(to)?;
    let view = writable_view(backup)?;
    let mismatch = check_manifest(backup, &view.path().join(METADATA))?;
    let store = metadata::open(&view.path().join(METADATA))?;
    let options = Options { durability: Durability::Strict, reserve: 0 };
    let (objects, _) = ObjectStore::open(&view.path().join(OBJECTS), options)?;
    extract(&store, &objects, mismatch, path, to)
}

/// As [`run`], from open metadata. `problem` is a finding about that metadata as a whole.
pub(super) fn extract(
    store: &dyn MetaStore,
    objects: &dyn ObjectData,
    problem: Option<&str>,
    path: &Path,
    to: &Path,
) -> Result<bool> {
    let (top, parent) = (resolve(store, path, problem)?, parent_of(to));
    let withheld = ancestors::withheld(store, path, &top, parent)?;
    let private = Permissions::from_mode(0o700);
    let temp =
        tempfile::Builder::new().prefix("dfs-restore-").permissions(private).tempdir_in(parent);
    let mut temp = temp.map_err(cannot("create a directory in", parent))?;
    remove_acls(temp.path()).map_err(cannot("remove the inherited ACLs of", temp.path()))?;
    // Moving a directory to another parent needs write permission on it, so it is not nested.
    let is_tree = top.kind == Kind::Directory;
    let local = if is_tree { temp.path().to_path_buf() } else { temp.path().join("file") };
    let mut extraction = Extraction {
        store,
        objects,
        withheld: (top.ino, withheld),
        pending: vec![Item {
            ino: top.ino,
            source: Path::new("/").join(path),
            local: local.clone(),
        }],
        created: HashMap::new(),
        directories: Vec::new(),
        count: 0,
        problems: 0,
    };
    if let Some(problem) = problem {
        extraction.report(Path::new("metadata"), Err(FsError::new(Code::Io, problem)));
    }
    extraction.extract_all();
    let Extraction { count, problems, .. } = extraction;
    if count > 0 {
        rename_new(&local, to)?;
        temp.disable_cleanup(is_tree);
        disk::sync_directory(parent)?;
        println!("{count} restored to {}", to.display());
        if withheld != 0 {
            let mode = top.mode & 0o7777;
            eprintln!(
                "{} has fewer permissions than the original ({mode:o}), because the directories \
                 above that admitted fewer users",
                to.display()
            );
        }
    }
    if problems > 0 {
        eprintln!("problems during the restore: {problems}");
    }
    Ok(problems == 0)
}

impl Extraction<'_> {
    fn extract_all(&mut self) {
        while let Some(item) = self.pending.pop() {
            let source = item.source.clone();
            let extracted = self.extract(item);
            self.report(&source, extracted);
        }
        while let Some((item, attr)) = self.directories.pop() {
            let opened = File::open(&item.local).map_err(failed("open it"));
            let finished = opened.and_then(|dir| self.finish(&item, &attr, Some(dir)));
            self.report(&item.source, finished);
        }
    }

    fn report(&mut self, source: &Path, result: Result<()>) {
        if let Err(error) = result {
            eprintln!("{}: {}", source.as_os_str().as_bytes().escape_ascii(), error.message);
            self.problems += 1;
        }
    }

    fn extract(&mut self, item: Item) -> Result<()> {
        let attr = attr_of(self.store, item.ino)?;
        if attr.kind == Kind::Directory {
            return self.extract_directory(item, attr);
        }
        if let Some(first) = self.created.get(&item.ino) {
            fs::hard_link(first, &item.local).map_err(failed("create the hard link"))?;
            self.count += 1;
            return Ok(());
        }
        let file = match attr.kind {
            Kind::File => Some(self.extract_file(&item.local, &attr)?),
            _ => create_special(&item.local, &attr).map(|()| None).map_err(failed("create it"))?,
        };
        self.count += 1;
        if attr.nlink > 1 {
            self.created.insert(item.ino, item.local.clone());
        }
        self.finish(&item, &attr, file)
    }

    fn extract_directory(&mut self, item: Item, attr: Attr) -> Result<()> {
        if self.created.insert(item.ino, item.local.clone()).is_some() {
            fail!(Io, "not restored: the directory has a second name");
        }
        // The top directory exists already.
        if !self.directories.is_empty() {
            DirBuilder::new().mode(0o700).create(&item.local).map_err(failed("create it"))?;
        }
        self.count += 1;
        let listed = each_entry(self.store, item.ino, |entry| {
            let name = OsStr::from_bytes(entry.name.as_bytes());
            let (source, local) = (item.source.join(name), item.local.join(name));
            self.pending.push(Item { ino: entry.ino, source, local });
        });
        self.directories.push((item, attr));
        listed
    }

    /// Creates a file with its data, or nothing.
    fn extract_file(&self, local: &Path, attr: &Attr) -> Result<File> {
        // On a file system that ignores case, another file may have this name.
        require!(fs::symlink_metadata(local).is_err(), Exists, "not restored: the name is taken");
        self.write_data(local, attr).or_else(|error| {
            if fs::symlink_metadata(local).is_ok() {
                fs::remove_file(local).map_err(failed("remove the incomplete file"))?;
            }
            Err(FsError::new(error.code, format!("not restored: {error}")))
        })
    }

    /// Writes only the extents, which leaves the holes.
    fn write_data(&self, local: &Path, attr: &Attr) -> Result<File> {
        let extents = extents_of(self.store, attr)?;
        let file = self.objects.create(local, attr, &extents)?;
        let file = file.map_or_else(|| create_file(local), Ok)?;
        for extent in &extents {
            if let Source::Inline(data) = &extent.source {
                file.write_all_at(data, extent.range.start).map_err(failed("write it"))?;
            }
        }
        file.set_len(attr.size).map_err(failed("set its size")).map(|()| file)
    }

    /// Sets the attributes and syncs. The owner is first, because changing it clears capabilities
    /// and the set-ID bits.
    fn finish(&mut self, item: &Item, attr: &Attr, file: Option<File>) -> Result<()> {
        if disk::own_user() == 0 {
            let owned = std::os::unix::fs::lchown(&item.local, Some(attr.uid), Some(attr.gid));
            self.report(&item.source, owned.map_err(failed("set its owner")));
        } else {
            // Only a member of the group may do this. `set_mode` handles a failure.
            let _ = std::os::unix::fs::lchown(&item.local, None, Some(attr.gid));
        }
        let xattrs = self.set_xattrs(item, attr);
        // Without its ACL, the mode can admit users that the original did not.
        let mut mask = if xattrs.is_ok() { !0 } else { !0o077 };
        if item.ino == self.withheld.0 {
            mask &= !self.withheld.1;
        }
        self.report(&item.source, xattrs);
        if attr.kind != Kind::Symlink {
            let set = set_mode(&item.local, attr, mask);
            self.report(&item.source, set.map_err(failed("set its mode")));
        }
        let time = |time: Timestamp| Timespec { tv_sec: time.seconds, tv_nsec: time.nanos.into() };
        let times =
            Timestamps { last_access: time(attr.atime), last_modification: time(attr.mtime) };
        let dated = rustix::fs::utimensat(CWD, &item.local, &times, AtFlags::SYMLINK_NOFOLLOW);
        self.report(&item.source, dated.map_err(io::Error::from).map_err(failed("set its times")));
        file.map_or(Ok(()), |file| file.sync_all().map_err(failed("sync it")))
    }

    /// Fails if the access ACL may be missing, and reports other failures.
    fn set_xattrs(&mut self, item: &Item, attr: &Attr) -> Result<()> {
        let mut xattrs = if attr.has_xattrs { self.store.xattrs(attr.ino)? } else { Vec::new() };
        // The server's own records are in no namespace.
        xattrs.retain(|(name, _)| xattr::namespace(name).is_ok());
        // An ACL may take away the write permission that the others need.
        xattrs.sort_by_key(|(name, _)| name[..] == *ACL_ACCESS);
        for (name, value) in xattrs {
            let set = rustix::fs::lsetxattr(&item.local, &name[..], &value, XattrFlags::empty());
            let set = set.map_err(io::Error::from);
            if name[..] == *ACL_ACCESS {
                return set.map_err(failed("set its ACL, so only its owner has access"));
            }
            let attempt = format!("set the attribute {}", name.escape_ascii());
            self.report(&item.source, set.map_err(failed(&attempt)));
        }
        Ok(())
    }
}

fn create_file(local: &Path) -> Result<File> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(local)
        .map_err(failed("create it"))
}

pub(super) fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

/// The extents of a file, up to its size.
pub(super) fn extents_of(store: &dyn MetaStore, attr: &Attr) -> Result<Vec<Extent>> {
    let stripes = store.stripes(attr.ino, 0, u64::MAX)?;
    let extents = stripes.iter().flat_map(|(_, stripe)| stripe);
    Ok(extents.filter_map(|extent| extent.part(Range::new(0, attr.size))).collect())
}

/// Calls `each` for `top`, which has this path, and for all names below it in sorted order. It gets
/// an error for each row that cannot be read. Only its own error ends the walk.
pub(super) fn walk(
    store: &dyn MetaStore,
    top: Ino,
    path: &Path,
    each: &mut dyn FnMut(&Path, Result<Attr>) -> Result<()>,
) -> Result<()> {
    let (mut pending, mut directories) = (vec![(path.to_path_buf(), top)], HashSet::new());
    while let Some((path, ino)) = pending.pop() {
        let attr = attr_of(store, ino);
        let is_directory = attr.as_ref().is_ok_and(|attr| attr.kind == Kind::Directory);
        each(&path, attr)?;
        // Corrupt metadata may have a cycle.
        if is_directory && directories.insert(ino) {
            let first = pending.len();
            let listed = each_entry(store, ino, |entry| {
                pending.push((path.join(OsStr::from_bytes(entry.name.as_bytes())), entry.ino));
            });
            pending[first..].sort_unstable_by(|a, b| b.0.as_os_str().cmp(a.0.as_os_str()));
            listed.or_else(|error| each(&path, Err(error)))?;
        }
    }
    Ok(())
}

/// Looks up a path from the root, without following symbolic links. A failure mentions `problem`,
/// a finding about the metadata as a whole.
pub(super) fn resolve(store: &dyn MetaStore, path: &Path, problem: Option<&str>) -> Result<Attr> {
    look_up(store, path, |_| {}).map_err(|error| match problem {
        Some(problem) => FsError::new(error.code, format!("{}; {problem}", error.message)),
        None => error,
    })
}

/// Also calls `passed` for each directory above the path.
fn look_up(store: &dyn MetaStore, path: &Path, mut passed: impl FnMut(&Attr)) -> Result<Attr> {
    let refuse = |code, why: &str| FsError::new(code, format!("{}: {why}", path.display()));
    let mut attr = attr_of(store, Ino::ROOT)?;
    for component in path.components() {
        let name = match component {
            Component::Normal(name) => name.as_bytes(),
            Component::RootDir | Component::CurDir => continue,
            _ => return Err(refuse(Code::Invalid, "the path must not contain '..'")),
        };
        if attr.kind != Kind::Directory {
            return Err(refuse(Code::Invalid, "a parent is a file or a symbolic link"));
        }
        passed(&attr);
        let mut found = None;
        each_entry(store, attr.ino, |entry| {
            found = found.or((entry.name.as_bytes() == name).then_some(entry.ino));
        })?;
        let missing = || refuse(Code::NotFound, "no such file or directory in this backup");
        attr = attr_of(store, found.ok_or_else(missing)?)?;
    }
    Ok(attr)
}

fn attr_of(store: &dyn MetaStore, ino: Ino) -> Result<Attr> {
    let missing = || FsError::new(Code::Io, format!("inode {ino} is missing in the backup"));
    Ok(store.inode(ino)?.ok_or_else(missing)?.attr)
}

fn each_entry(store: &dyn MetaStore, dir: Ino, mut each: impl FnMut(&Dentry)) -> Result<()> {
    let mut next = Some(0);
    while let Some(first) = next {
        let page = store.dentries(dir, first, u64::MAX, READDIR_PAGE)?;
        page.iter().for_each(&mut each);
        next = page.last().and_then(|last| last.cookie.checked_add(1));
    }
    Ok(())
}

fn create_special(local: &Path, attr: &Attr) -> io::Result<()> {
    let kind = match attr.kind {
        Kind::Symlink => {
            return std::os::unix::fs::symlink(OsStr::from_bytes(&attr.link_target), local);
        }
        Kind::Fifo => FileType::Fifo,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharacterDevice,
        Kind::BlockDevice => FileType::BlockDevice,
        Kind::File | Kind::Directory => unreachable!("not a special file"),
    };
    Ok(rustix::fs::mknodat(CWD, local, kind, Mode::RUSR | Mode::WUSR, attr.rdev.into())?)
}

/// An inherited ACL would admit other users to the restored files than the originals did.
pub(super) fn remove_acls(dir: &Path) -> io::Result<()> {
    for name in [ACL_DEFAULT, ACL_ACCESS] {
        match rustix::fs::lremovexattr(dir, name) {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A set-ID bit is restored only together with the owner or group that it refers to. With another
/// group, users get only what both the members of the original one and all others had.
fn set_mode(local: &Path, attr: &Attr, mask: u32) -> io::Result<()> {
    let (found, mut mode) = (fs::symlink_metadata(local)?, attr.mode & mask);
    if found.uid() != attr.uid {
        mode &= !SET_UID;
    }
    if found.gid() != attr.gid {
        let lacks = |name: &[u8]| {
            let found = rustix::fs::lgetxattr(local, name, &mut [0u8; 0]);
            matches!(found, Err(Errno::NODATA | Errno::NOTSUP))
        };
        let is_plain = lacks(ACL_ACCESS) && lacks(ACL_DEFAULT);
        let common = if is_plain { mode & (mode >> 3) & 0o7 } else { 0 };
        mode = mode & !(SET_GID | 0o077) | (common << 3) | common;
    }
    fs::set_permissions(local, Permissions::from_mode(mode))
}

pub(super) fn require_absent(to: &Path) -> Result<()> {
    match fs::symlink_metadata(to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(cannot("create", to)(error)),
        Ok(_) => {
            let text = format!("{} exists: specify a new name for the restored copy", to.display());
            Err(FsError::new(Code::Exists, text))
        }
    }
}

pub(super) fn rename_new(from: &Path, to: &Path) -> Result<()> {
    let renamed = rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
    match renamed.map_err(io::Error::from) {
        // NFS and some other file systems lack the flag.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            require_absent(to)?;
            fs::rename(from, to).map_err(cannot("create", to))
        }
        renamed => renamed.map_err(cannot("create", to)),
    }
}

fn failed(attempt: &str) -> impl Fn(io::Error) -> FsError {
    move |error| disk::failed(attempt, &error)
}
