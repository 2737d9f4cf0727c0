//! Turns what a command has changed in its overlay into a transaction.
//!
//! The overlay does not record what the command saw. So each change has the condition that no other
//! client has touched the same name or inode since the command started. Conditions are checked
//! before the first change and use old paths; changes use new paths.

use super::attributes::{
    ACCESS_ACL, DEFAULT_ACL, OWNER_ALL, OWNER_WRITE, changed_attrs, committed_xattrs, is_read_only,
    unprotected_mode, with_mtime, xattr,
};
use super::plan::Plan;
use super::upper::{self, names};
use dfs_client::rpc::transaction::Content;
use dfs_core::attr::{MODE_MASK, S_ISGID, SetAttr};
use dfs_core::time::Timestamp;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::transfer::replace::temporary_name;
use dfs_paths::xattrs::Xattrs;
use dfs_paths::{local, text};
use dfs_proto::convert::set_attr_to;
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use dfs_proto::v1::{self, NewContent, Place, Xattr, place};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The state of the server when the command started.
pub struct Baseline {
    /// No file data had a higher version.
    pub version: u64,
    /// The server's time; `None` if the server is too old to check names and attributes.
    pub time: Option<v1::Timestamp>,
    /// The local time, for a check of `ctime` in that case.
    pub local_time: Timestamp,
}

/// Copies of files that have several names in the lower layer: one old path of each, by a temporary
/// name in the top directory of the upper layer.
pub type LinkedFiles = BTreeMap<PathBuf, PathBuf>;

/// The layers of a command that has ended.
pub struct Layer<'a> {
    /// What was changed.
    pub upper: &'a Path,
    /// The attributes of `upper` when the command started.
    pub top: Metadata,
    /// `None` if the kernel wrote `upper`: it does not record which files have several names.
    pub linked: Option<LinkedFiles>,
    /// The mount that the command began with.
    pub lower: &'a Path,
    /// The directory on the server that `lower` shows.
    pub there: TreePath,
    /// Later changes by other clients are conflicts.
    pub baseline: Baseline,
}

/// The error for a path that another client has changed.
pub fn conflict(path: impl Display) -> Failure {
    Failure::new(path, "another client has changed it meanwhile, so nothing is changed")
}

impl Layer<'_> {
    /// All changes with their conditions, labelled by path.
    pub fn changes(&self) -> Result<Plan> {
        let mut renamed = upper::renamed_directories(self.upper)?;
        let walk = self.walk(renamed.clone())?;
        // The layer has no record of renamed files. They show as a removed name and a new copy.
        let directories = renamed.len();
        for (ino, new) in &walk.copies {
            renamed.extend(walk.removed.get(ino).map(|old| (new.clone(), old.clone())));
        }
        Ok(if renamed.len() == directories { walk.plan } else { self.walk(renamed)?.plan })
    }

    fn walk(&self, renamed: BTreeMap<PathBuf, PathBuf>) -> Result<Walk<'_>> {
        let (plan, links, parked, removed, copies) = Default::default();
        let mut walk = Walk { layer: self, plan, links, renamed, parked, removed, copies };
        let (top, now) = (Path::new(""), self.upper.metadata().at_path(self.upper)?);
        let old = LowerEntry { path: top.into(), meta: self.top.clone() };
        walk.unprotect(top, &old);
        for (name, origin) in self.linked.iter().flatten() {
            walk.store_linked(name, origin)?;
        }
        walk.park_renamed()?;
        walk.update_dir(top, &now, &old, Xattrs::new())?;
        walk.fill(top, Some(top), Xattrs::new())?;
        for (name, origin) in self.linked.iter().flatten() {
            walk.plan.change(&label(origin), self.place(name), What::Remove(true));
        }
        walk.protect(top, &now);
        Ok(walk)
    }

    /// The mode to request for a new entry. Only overlayfs has applied default ACLs to it.
    fn requested(&self, mode: u32) -> u32 {
        if self.linked.is_some() { local::requested_mode(mode) } else { mode }
    }

    fn place(&self, path: &Path) -> Place {
        self.there.below(path.as_os_str().as_bytes()).place()
    }
}

/// An entry of the lower layer, as other clients see it now.
struct LowerEntry {
    path: PathBuf,
    meta: Metadata,
}

struct Walk<'a> {
    layer: &'a Layer<'a>,
    plan: Plan,
    /// Files with several names, by device and inode.
    links: HashMap<(u64, u64), Place>,
    /// The old paths of renamed directories and files, by new path.
    renamed: BTreeMap<PathBuf, PathBuf>,
    /// Their temporary paths, by old path.
    parked: BTreeMap<PathBuf, PathBuf>,
    /// The old path of each file that loses a name, by inode number.
    removed: HashMap<u64, PathBuf>,
    /// The first path of each copy that is not at the place of its original, by the original.
    copies: HashMap<u64, PathBuf>,
}

impl Walk<'_> {
    fn demand(&mut self, path: &Path, expected: Expected) {
        self.plan.demand(&label(path), self.layer.place(path), expected, self.layer.baseline.time);
    }

    fn demand_unchanged(&mut self, old: &LowerEntry) -> Result<()> {
        let baseline = &self.layer.baseline;
        let ctime = Timestamp { seconds: old.meta.ctime(), nanos: old.meta.ctime_nsec() as u32 };
        if baseline.time.is_none() && ctime > baseline.local_time {
            return Err(conflict(label(&old.path)));
        }
        self.demand(&old.path, Expected::NotAfter(baseline.version));
        Ok(())
    }

    fn change(&mut self, path: &Path, what: What) {
        self.plan.change(&label(path), self.layer.place(path), what);
    }

    /// Lets the owner change the read-only directory `old`, which is now at `path`: the command may
    /// have lifted the protection only for a while. The caller restores the mode or removes `old`.
    fn unprotect(&mut self, path: &Path, old: &LowerEntry) {
        if let Some(mode) = unprotected_mode(&old.meta) {
            self.set_mode(path, mode);
        }
    }

    /// Sets the final mode of a directory if that forbids changing its entries.
    fn protect(&mut self, path: &Path, new: &Metadata) {
        if unprotected_mode(new).is_some() {
            self.set_mode(path, new.mode() & MODE_MASK);
        }
    }

    fn set_mode(&mut self, path: &Path, mode: u32) {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        self.change(path, What::Set(set_attr_to(&set)));
    }

    /// Updates a file under all its names, of which the command may have seen only some. The
    /// temporary `name` keeps the file while the other names change.
    fn store_linked(&mut self, name: &Path, origin: &Path) -> Result<()> {
        let upper = self.layer.upper.join(name);
        let new = upper.symlink_metadata().at_path(&upper)?;
        let old = self.old(origin)?.filter(|old| upper::original(&upper) == Some(old.meta.ino()));
        let old = old.ok_or_else(|| conflict(label(origin)))?;
        for dir in origin.ancestors().skip(1) {
            self.demand(dir, Expected::Exists(true));
        }
        self.store(origin, &upper, &new, Some(old))?;
        let (file, place) = (self.layer.place(origin), self.layer.place(name));
        self.plan.change(&label(origin), place.clone(), What::Link(file));
        self.links.insert((new.dev(), new.ino()), place);
        Ok(())
    }

    /// Moves renamed entries to temporary names, so that swaps and nested renames need no
    /// order. The names are in the deepest common ancestor that the command did not replace.
    fn park_renamed(&mut self) -> Result<()> {
        let parents =
            || self.renamed.iter().flat_map(|(new, old)| [new, old]).flat_map(|p| p.parent());
        let mut common = PathBuf::new();
        for name in parents().next().unwrap_or(Path::new("")) {
            let next = common.join(name);
            if !parents().all(|dir| dir.starts_with(&next))
                || upper::is_opaque(&self.layer.upper.join(&next))
            {
                break;
            }
            common = next;
        }
        let temporary = || common.join(OsStr::from_bytes(&temporary_name()));
        self.parked = self.renamed.values().map(|old| (old.clone(), temporary())).collect();
        // The walk later removes each of these directories or restores its mode.
        let sources = self.parked.keys().flat_map(|old| old.ancestors().take(2));
        let changed: BTreeSet<PathBuf> = sources.chain([&*common]).map(Into::into).collect();
        for path in changed {
            let dir = self.old(&path)?.ok_or_else(|| conflict(label(&path)))?;
            if dir.meta.is_dir() {
                self.unprotect(&path, &dir);
            }
        }
        // A directory moves before those that contain it.
        for (old, temporary) in self.parked.clone().iter().rev() {
            self.demand(old, Expected::Exists(true));
            self.change(old, What::MoveToFree(self.layer.place(temporary)));
        }
        Ok(())
    }

    /// Commits the entries of a directory, and its default ACL, which was `had`. A new ACL is set
    /// last, because entries that inherited it in the overlay bring their own.
    fn fill(&mut self, path: &Path, lower: Option<&Path>, had: Xattrs) -> Result<()> {
        let has = self.default_acl(&self.layer.upper.join(path))?;
        if has == had {
            return self.entries(path, lower);
        }
        self.set_xattrs(path, Xattrs::new(), had);
        self.entries(path, lower)?;
        self.set_xattrs(path, has, Xattrs::new());
        Ok(())
    }

    /// `lower` is the old path of the directory; `None` if it starts out empty.
    fn entries(&mut self, path: &Path, lower: Option<&Path>) -> Result<()> {
        for name in names(&self.layer.upper.join(path))? {
            let (path, lower) = (path.join(&name), lower.map(|dir| dir.join(&name)));
            if !self.layer.linked.as_ref().is_some_and(|linked| linked.contains_key(&path)) {
                self.entry(&path, lower.filter(|old| !self.parked.contains_key(old)))?;
            }
        }
        Ok(())
    }

    /// `lower` is the old path; `None` if the transaction itself has freed the name.
    fn entry(&mut self, path: &Path, lower: Option<PathBuf>) -> Result<()> {
        let upper = self.layer.upper.join(path);
        let new = upper.symlink_metadata().at_path(&upper)?;
        let mut old = lower.as_deref().map(|lower| self.old(lower)).transpose()?.flatten();
        let source = self.renamed.get(path).cloned();
        if let (Some(lower), None) = (&lower, &old) {
            let was_there = new.is_dir() && source.is_none() && upper::is_copy(&upper);
            if was_there || upper::is_whiteout(&new) {
                return Err(conflict(label(lower)));
            }
            self.demand(lower, Expected::Exists(false));
        }
        let original = upper::original(&upper);
        let is_replaced = |old: &mut LowerEntry| match original {
            _ if source.is_some() || upper::is_whiteout(&new) => true,
            _ if old.meta.file_type() != new.file_type() => true,
            _ if old.meta.is_dir() => false,
            Some(ino) if old.meta.is_file() => ino != old.meta.ino(),
            // The kernel's copy of a file with several names has no mark, like a new file. Updating
            // the old inode could overwrite the other names, which the command saw unchanged.
            _ => true,
        };
        if let Some(replaced) = old.take_if(is_replaced) {
            self.remove(path, &replaced)?;
        }
        if let Some(source) = source {
            let (from, to) = (self.layer.place(&self.parked[&source]), self.layer.place(path));
            self.plan.change(&label(path), from, What::MoveToFree(to));
            old = Some(self.old(&source)?.ok_or_else(|| conflict(label(&source)))?);
        } else if let (Some(ino), None) = (original, self.layer.baseline.time) {
            // An older server notices only this way that the file was removed.
            let (place, last) =
                (Place { at: Some(place::At::FileId(ino)) }, self.layer.baseline.version);
            self.plan.demand(&label(path), place, Expected::NotAfter(last), None);
        }
        self.create(path, &new, old)
    }

    /// Creates an entry, or updates `old`, which is of the same kind.
    fn create(&mut self, path: &Path, new: &Metadata, old: Option<LowerEntry>) -> Result<()> {
        let (upper, kind) = (self.layer.upper.join(path), new.file_type());
        if kind.is_dir() {
            self.directory(path, new, old)
        } else if kind.is_file() {
            self.store(path, &upper, new, old)
        } else if kind.is_symlink() {
            let target = upper.read_link().at_path(&upper)?;
            self.change(path, What::MakeLink(target.as_os_str().as_bytes().to_vec().into()));
            self.change(path, What::Set(set_attr_to(&with_mtime(new, SetAttr::default()))));
            Ok(())
        } else if kind.is_socket() || upper::is_whiteout(new) {
            // The process that listened on a socket has ended.
            Ok(())
        } else {
            Err(Failure::new(label(path), "pipes and devices cannot be created in a transaction"))
        }
    }

    fn directory(&mut self, path: &Path, new: &Metadata, old: Option<LowerEntry>) -> Result<()> {
        let Some(old) = old else { return self.new_directory(path, new) };
        let is_opaque = upper::is_opaque(&self.layer.upper.join(path));
        self.unprotect(path, &old);
        if is_opaque {
            self.demand_unchanged(&old)?;
            self.remove_below(path, &old)?;
        }
        self.update_dir(path, new, &old, self.xattrs_of(&old)?)?;
        let acl = self.default_acl(&self.layer.lower.join(&old.path))?;
        if acl != self.default_acl(&self.layer.upper.join(path))? {
            self.demand_unchanged(&old)?;
        }
        self.fill(path, Some(old.path.as_path()).filter(|_| !is_opaque), acl)?;
        self.protect(path, new);
        Ok(())
    }

    /// Sets the mode separately only where needed: that overrides a default ACL of the parent.
    fn new_directory(&mut self, path: &Path, new: &Metadata) -> Result<()> {
        let mode = new.mode() & MODE_MASK;
        let parent = self.layer.upper.join(path).with_file_name("");
        // Creating a directory takes this bit from the parent, not from the mode.
        let own_setgid = (mode ^ parent.metadata().at_path(&parent)?.mode()) & S_ISGID != 0;
        self.change(path, What::MakeDir(self.layer.requested(mode | OWNER_ALL)));
        let set =
            SetAttr { mode: own_setgid.then_some(mode | OWNER_ALL), ..changed_attrs(new, None) };
        self.set_attributes(path, set);
        self.set_xattrs(path, self.xattrs(&self.layer.upper.join(path))?, Xattrs::new());
        self.fill(path, None, Xattrs::new())?;
        // The final mode may forbid adding entries, and adding them moves the time.
        let mode = (mode & OWNER_ALL != OWNER_ALL).then_some(mode);
        let set = with_mtime(new, SetAttr { mode, ..SetAttr::default() });
        self.change(path, What::Set(set_attr_to(&set)));
        Ok(())
    }

    /// A difference in the attributes is the command's only if the directory is unchanged.
    fn update_dir(
        &mut self,
        path: &Path,
        new: &Metadata,
        old: &LowerEntry,
        had: Xattrs,
    ) -> Result<()> {
        let set = changed_attrs(new, Some(&old.meta));
        let mode = set.mode.map(|mode| unprotected_mode(new).unwrap_or(mode));
        self.set_attributes(path, SetAttr { mode, ..set });
        let has_new_xattrs = self.set_xattrs(path, self.xattrs(&self.layer.upper.join(path))?, had);
        if has_new_xattrs || set != SetAttr::default() {
            let now = self.old(&old.path)?.ok_or_else(|| conflict(label(&old.path)))?;
            return self.demand_unchanged(&now);
        }
        self.demand(&old.path, Expected::Exists(true));
        Ok(())
    }

    /// Stores the file `upper` at `path`.
    fn store(
        &mut self,
        path: &Path,
        upper: &Path,
        new: &Metadata,
        mut old: Option<LowerEntry>,
    ) -> Result<()> {
        let place = self.layer.place(path);
        if let Some(old) = &old {
            self.demand_unchanged(old)?;
        }
        if new.nlink() > 1 {
            if let Some(file) = self.links.get(&(new.dev(), new.ino())).cloned() {
                if let Some(old) = &old {
                    self.remove_name(path, old);
                }
                self.change(path, What::Link(file));
                return Ok(());
            }
            self.links.insert((new.dev(), new.ino()), place.clone());
        }
        if let (None, Some(original)) = (&old, upper::original(upper)) {
            self.copies.entry(original).or_insert_with(|| path.into());
        }
        let (mut keeps_data, mut acl) = (false, Xattrs::new());
        let is_renamed = self.renamed.contains_key(path);
        if let Some(file) = old.as_ref().filter(|old| is_renamed || is_read_only(&old.meta)) {
            let lower = self.layer.lower.join(&file.path);
            keeps_data = upper::has_same_data(upper, &lower)?;
            // The server stores no data in a file that was read-only when the transaction began.
            if !keeps_data && is_read_only(&file.meta) && file.meta.nlink() == 1 {
                if self.layer.linked.is_some() {
                    acl = xattr(&lower, ACCESS_ACL)?;
                }
                self.change(path, What::Remove(true));
                old = None;
            }
        }
        let had = old.as_ref().map(|old| self.xattrs_of(old)).transpose()?.unwrap_or_default();
        // Changing a `user.*` attribute needs write permission.
        let mode = new.mode() & MODE_MASK;
        let has = self.xattrs(upper)?;
        let needs_write = mode & OWNER_WRITE == 0 && has != had;
        let mut set = changed_attrs(new, old.as_ref().map(|old| &old.meta));
        if needs_write && old.is_some() {
            set.mode = Some(mode | OWNER_WRITE);
        }
        if keeps_data {
            self.set_attributes(path, with_mtime(new, set));
        } else {
            let requested = self.layer.requested(mode);
            let content = NewContent {
                mode: Some(if needs_write { mode | OWNER_WRITE } else { requested }),
                set: Some(set_attr_to(&with_mtime(new, set))),
                ..NewContent::default()
            };
            self.plan.store(&label(path), place, content, Content::File(upper.into(), new.len()));
        }
        self.set_xattrs(path, has, had);
        if self.set_xattrs(path, acl, Xattrs::new()) || needs_write {
            self.set_mode(path, mode);
        }
        Ok(())
    }

    fn set_attributes(&mut self, path: &Path, set: SetAttr) {
        if set != SetAttr::default() {
            self.change(path, What::Set(set_attr_to(&set)));
        }
    }

    /// Replaces the extended attributes `had` with `has`. Returns whether they differ.
    fn set_xattrs(&mut self, path: &Path, mut has: Xattrs, had: Xattrs) -> bool {
        let is_changed = has != had;
        // An ACL sets the mode, which may then forbid changing the other attributes.
        has.sort_by_key(|(name, _)| name == ACCESS_ACL);
        for (name, _) in had.iter().filter(|(name, _)| has.iter().all(|(other, _)| other != name)) {
            self.change(path, What::RemoveXattr(name.clone().into()));
        }
        for (name, value) in has.into_iter().filter(|xattr| !had.contains(xattr)) {
            self.change(path, What::SetXattr(Xattr { name: name.into(), value: value.into() }));
        }
        is_changed
    }

    /// Removes `old`, which is now at `path`, and its contents.
    fn remove(&mut self, path: &Path, old: &LowerEntry) -> Result<()> {
        self.demand_unchanged(old)?;
        if old.meta.is_dir() {
            self.unprotect(path, old);
            self.remove_below(path, old)?;
        }
        self.remove_name(path, old);
        Ok(())
    }

    fn remove_name(&mut self, path: &Path, old: &LowerEntry) {
        if old.meta.is_file() {
            self.removed.insert(old.meta.ino(), old.path.clone());
        }
        self.change(path, What::Remove(true));
    }

    fn remove_below(&mut self, path: &Path, dir: &LowerEntry) -> Result<()> {
        for name in names(&self.layer.lower.join(&dir.path))? {
            let lower = dir.path.join(&name);
            if let Some(old) = self.old(&lower)?.filter(|_| !self.parked.contains_key(&lower)) {
                self.remove(&path.join(name), &old)?;
            }
        }
        Ok(())
    }

    fn old(&self, path: &Path) -> Result<Option<LowerEntry>> {
        let lower = self.layer.lower.join(path);
        match lower.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => Ok(Some(LowerEntry { path: path.into(), meta: found.at_path(&lower)? })),
        }
    }

    fn xattrs_of(&self, old: &LowerEntry) -> Result<Xattrs> {
        self.xattrs(&self.layer.lower.join(&old.path))
    }

    fn xattrs(&self, path: &Path) -> Result<Xattrs> {
        committed_xattrs(path, self.layer.linked.is_none())
    }

    fn default_acl(&self, dir: &Path) -> Result<Xattrs> {
        if self.layer.linked.is_some() { Ok(Xattrs::new()) } else { xattr(dir, DEFAULT_ACL) }
    }
}

fn label(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".into() } else { text::shown(path).into_owned() }
}
