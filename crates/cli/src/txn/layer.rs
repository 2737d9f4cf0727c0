//! Turns what a command has changed in its overlay into a transaction.
//!
//! The overlay does not record what the command saw. So each change has the condition that no other
//! client has touched the same name or inode since the command started. Conditions are checked
//! before the first change and use old paths; changes use new paths.

use super::plan::Plan;
use super::upper::{self, names, of_local};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::transfer::mtime;
use crate::transfer::replace::temporary_name;
use crate::xattrs::{self, Xattrs};
use crate::{local, text};
use dfs_client::rpc::transaction::Content;
use dfs_core::attr::{MODE_MASK, S_ISGID, SetAttr, SetTime};
use dfs_core::time::Timestamp;
use dfs_proto::convert::set_attr_to;
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use dfs_proto::v1::{self, NewContent, Place, Xattr, place};
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Permission bits of the owner.
const OWNER_ALL: u32 = 0o700;
const OWNER_WRITE: u32 = 0o200;

/// The state of the server when the command started.
pub struct Baseline {
    /// No file data had a higher version.
    pub version: u64,
    /// The server's time; `None` if the server is too old to check names and attributes.
    pub time: Option<v1::Timestamp>,
    /// The local time, for a check of `ctime` in that case.
    pub local_time: Timestamp,
}

/// The layers of a command that has ended.
pub struct Layer<'a> {
    /// What was changed.
    pub upper: &'a Path,
    /// The attributes of `upper` when the command started.
    pub top: Metadata,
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
        let renamed = upper::renamed_directories(self.upper)?;
        let (plan, links, parked) = Default::default();
        let mut walk = Walk { layer: self, plan, links, renamed, parked };
        walk.park_renamed();
        let (top, now) = (Path::new(""), of_local(self.upper, self.upper.metadata())?);
        let old = Old { path: top.into(), meta: self.top.clone() };
        walk.update_dir(top, &now, &old, Xattrs::new())?;
        walk.entries(top, Some(top))?;
        Ok(walk.plan)
    }

    fn place(&self, path: &Path) -> Place {
        self.there.below(path.as_os_str().as_bytes()).place()
    }
}

/// An entry of the lower layer, as other clients see it now.
struct Old {
    path: PathBuf,
    meta: Metadata,
}

struct Walk<'a> {
    layer: &'a Layer<'a>,
    plan: Plan,
    /// Files with several names, by device and inode.
    links: HashMap<(u64, u64), Place>,
    /// The old paths of renamed directories, by new path.
    renamed: BTreeMap<PathBuf, PathBuf>,
    /// Their temporary paths, by old path.
    parked: BTreeMap<PathBuf, PathBuf>,
}

impl Walk<'_> {
    fn demand(&mut self, path: &Path, expected: Expected) {
        self.plan.demand(&label(path), self.layer.place(path), expected, self.layer.baseline.time);
    }

    fn demand_unchanged(&mut self, old: &Old) -> Result<()> {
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

    /// Moves renamed directories to temporary names, so that swaps and nested renames need no
    /// order. The names are in the deepest common ancestor that the command did not replace.
    fn park_renamed(&mut self) {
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
        // A directory moves before those that contain it.
        for (old, temporary) in self.parked.clone().iter().rev() {
            self.demand(old, Expected::Exists(true));
            self.change(old, What::MoveToFree(self.layer.place(temporary)));
        }
    }

    /// `lower` is the old path of the directory; `None` if it starts out empty.
    fn entries(&mut self, path: &Path, lower: Option<&Path>) -> Result<()> {
        for name in names(&self.layer.upper.join(path))? {
            let lower = lower.map(|dir| dir.join(&name));
            self.entry(&path.join(name), lower.filter(|old| !self.parked.contains_key(old)))?;
        }
        Ok(())
    }

    /// `lower` is the old path; `None` if the transaction itself has freed the name.
    fn entry(&mut self, path: &Path, lower: Option<PathBuf>) -> Result<()> {
        let upper = self.layer.upper.join(path);
        let new = of_local(&upper, upper.symlink_metadata())?;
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
        let is_replaced = |old: &mut Old| match original {
            _ if source.is_some() || upper::is_whiteout(&new) => true,
            _ if old.meta.file_type() != new.file_type() => true,
            _ if old.meta.is_dir() => false,
            Some(ino) if old.meta.is_file() => ino != old.meta.ino(),
            // The copy of a file with several names has no mark, but is the same file.
            _ => !old.meta.is_file() || old.meta.nlink() == 1 || upper::is_copy(&upper),
        };
        if let Some(replaced) = old.take_if(is_replaced) {
            self.remove(path, &replaced)?;
        }
        if let Some(source) = source {
            let to = self.layer.place(path);
            self.plan.change(
                &label(path),
                self.layer.place(&self.parked[&source]),
                What::MoveToFree(to),
            );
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
    fn create(&mut self, path: &Path, new: &Metadata, old: Option<Old>) -> Result<()> {
        let (upper, kind) = (self.layer.upper.join(path), new.file_type());
        if kind.is_dir() {
            self.directory(path, new, old)
        } else if kind.is_file() {
            self.store(path, new, old)
        } else if kind.is_symlink() {
            let target = of_local(&upper, upper.read_link())?;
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

    fn directory(&mut self, path: &Path, new: &Metadata, old: Option<Old>) -> Result<()> {
        let Some(old) = old else { return self.new_directory(path, new) };
        let is_opaque = upper::is_opaque(&self.layer.upper.join(path));
        if is_opaque {
            self.demand_unchanged(&old)?;
            self.remove_below(path, &old)?;
        }
        self.update_dir(path, new, &old, self.xattrs_of(&old)?)?;
        self.entries(path, Some(old.path.as_path()).filter(|_| !is_opaque))
    }

    /// Sets the mode separately only where needed: that overrides a default ACL of the parent.
    fn new_directory(&mut self, path: &Path, new: &Metadata) -> Result<()> {
        let mode = new.mode() & MODE_MASK;
        let parent = self.layer.upper.join(path).with_file_name("");
        // Creating a directory takes this bit from the parent, not from the mode.
        let own_setgid = mode & S_ISGID & !of_local(&parent, parent.metadata())?.mode() != 0;
        self.change(path, What::MakeDir(mode | OWNER_ALL));
        let set = SetAttr { mode: own_setgid.then_some(mode | OWNER_ALL), ..different(new, None) };
        self.set_attributes(path, set, Xattrs::new())?;
        self.entries(path, None)?;
        // The final mode may forbid adding entries, and adding them moves the time.
        let mode = (mode & OWNER_ALL != OWNER_ALL).then_some(mode);
        let set = with_mtime(new, SetAttr { mode, ..SetAttr::default() });
        self.change(path, What::Set(set_attr_to(&set)));
        Ok(())
    }

    /// A difference in the attributes is the command's only if the directory is unchanged.
    fn update_dir(&mut self, path: &Path, new: &Metadata, old: &Old, had: Xattrs) -> Result<()> {
        if self.set_attributes(path, different(new, Some(&old.meta)), had)? {
            let now = self.old(&old.path)?.ok_or_else(|| conflict(label(&old.path)))?;
            return self.demand_unchanged(&now);
        }
        self.demand(&old.path, Expected::Exists(true));
        Ok(())
    }

    fn store(&mut self, path: &Path, new: &Metadata, old: Option<Old>) -> Result<()> {
        let place = self.layer.place(path);
        if let Some(old) = &old {
            self.demand_unchanged(old)?;
        }
        if new.nlink() > 1 {
            if let Some(file) = self.links.get(&(new.dev(), new.ino())).cloned() {
                if old.is_some() {
                    self.change(path, What::Remove(true));
                }
                self.change(path, What::Link(file));
                return Ok(());
            }
            self.links.insert((new.dev(), new.ino()), place.clone());
        }
        let set = different(new, old.as_ref().map(|old| &old.meta));
        // Setting a `user.*` attribute needs write permission.
        let (upper, mode) = (self.layer.upper.join(path), new.mode() & MODE_MASK);
        let needs_write =
            old.is_none() && mode & OWNER_WRITE == 0 && !user_xattrs(&upper)?.is_empty();
        let content = NewContent {
            mode: Some(if needs_write { mode | OWNER_WRITE } else { mode }),
            set: Some(set_attr_to(&with_mtime(new, set))),
            ..NewContent::default()
        };
        let data = Content::File(upper, new.len());
        self.plan.store(&label(path), place, content, data);
        let had = old.map(|old| self.xattrs_of(&old)).transpose()?.unwrap_or_default();
        self.set_attributes(path, SetAttr::default(), had)?;
        if needs_write {
            let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
            self.change(path, What::Set(set_attr_to(&set)));
        }
        Ok(())
    }

    /// Applies `set` and the changes of `user.*` attributes. Returns whether there were any.
    fn set_attributes(&mut self, path: &Path, set: SetAttr, had: Xattrs) -> Result<bool> {
        let has = user_xattrs(&self.layer.upper.join(path))?;
        let is_changed = set != SetAttr::default() || has != had;
        if set != SetAttr::default() {
            self.change(path, What::Set(set_attr_to(&set)));
        }
        for (name, _) in had.iter().filter(|(name, _)| has.iter().all(|(other, _)| other != name)) {
            self.change(path, What::RemoveXattr(name.clone().into()));
        }
        for (name, value) in has.into_iter().filter(|xattr| !had.contains(xattr)) {
            self.change(path, What::SetXattr(Xattr { name: name.into(), value: value.into() }));
        }
        Ok(is_changed)
    }

    /// Removes `old`, which is now at `path`, and its contents.
    fn remove(&mut self, path: &Path, old: &Old) -> Result<()> {
        self.demand_unchanged(old)?;
        if old.meta.is_dir() {
            self.remove_below(path, old)?;
        }
        self.change(path, What::Remove(true));
        Ok(())
    }

    fn remove_below(&mut self, path: &Path, dir: &Old) -> Result<()> {
        for name in names(&self.layer.lower.join(&dir.path))? {
            let lower = dir.path.join(&name);
            if let Some(old) = self.old(&lower)?.filter(|_| !self.parked.contains_key(&lower)) {
                self.remove(&path.join(name), &old)?;
            }
        }
        Ok(())
    }

    fn old(&self, path: &Path) -> Result<Option<Old>> {
        let lower = self.layer.lower.join(path);
        match lower.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => Ok(Some(Old { path: path.into(), meta: of_local(&lower, found)? })),
        }
    }

    fn xattrs_of(&self, old: &Old) -> Result<Xattrs> {
        let lower = self.layer.lower.join(&old.path);
        of_local(&lower, xattrs::read(&lower))
    }
}

/// The `user.*` attributes of a path in the upper layer, without those of the overlay.
fn user_xattrs(upper: &Path) -> Result<Xattrs> {
    let mut all = of_local(upper, xattrs::read(upper))?;
    all.retain(|(name, _)| !name.starts_with(b"user.overlay."));
    Ok(all)
}

fn with_mtime(new: &Metadata, set: SetAttr) -> SetAttr {
    SetAttr { mtime: Some(SetTime::To(mtime(new))), ..set }
}

fn label(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".into() } else { text::shown(path).into_owned() }
}

/// The mode and owner to set, where they differ. Something new belongs to the caller.
fn different(new: &Metadata, old: Option<&Metadata>) -> SetAttr {
    let caller = (local::user(), local::group());
    let (uid, gid) = old.map_or(caller, |old| (old.uid(), old.gid()));
    SetAttr {
        mode: old.filter(|old| old.mode() != new.mode()).map(|_| new.mode() & MODE_MASK),
        uid: (new.uid() != uid).then(|| new.uid()),
        gid: (new.gid() != gid).then(|| new.gid()),
        ..SetAttr::default()
    }
}
