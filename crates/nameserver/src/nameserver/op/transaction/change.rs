//! The changes that a transaction can make, and their mapping to operations.

use crate::nameserver::op::{
    Commit, Create, Link, Mkdir, Mknod, Op, RemoveXattr, Rename, Rmdir, SetAttributes, SetXattr,
    Symlink, Unlink, XattrMode,
};
use crate::nameserver::resolve::{Context, Place};
use crate::storage::metadata::Read;
use dfs_core::access::Privilege;
use dfs_core::attr::{Attr, Kind, NewMode, SetAttr};
use dfs_core::extent::Extent;
use dfs_core::{Code, FsError, Ino, Result};

/// One change. `place` is always its target.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // The other fields are documented on the operations.
pub enum Change {
    /// Creates a file with this mode, or replaces the content of an existing one.
    Store { place: Place, mode: u32, content: Content },
    /// Creates a directory.
    MakeDir { place: Place, mode: u32 },
    /// Creates a symbolic link.
    MakeLink { place: Place, target: Vec<u8> },
    /// Creates a FIFO, a socket or a device.
    MakeNode { place: Place, kind: Kind, mode: u32, rdev: u32 },
    /// Creates a hard link.
    Link { file: Place, place: Place },
    /// Renames, replacing an existing target unless `noreplace`.
    Move { from: Place, to: Place, noreplace: bool },
    /// Removes a file or an empty directory.
    Remove { place: Place },
    /// Changes permissions, owner or times.
    Set { place: Place, set: SetAttr },
    /// Sets or removes an extended attribute.
    SetXattr { place: Place, name: Vec<u8>, value: Option<Vec<u8>> },
}

/// The new content of a file.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// Its size.
    pub size: u64,
    /// Its extents, as in a commit.
    pub extents: Vec<Extent>,
    /// Attribute changes, excluding the size.
    pub set: SetAttr,
}

impl Content {
    /// The commit that installs this content on the current version of a file.
    pub(super) fn commit(&self, cx: &Context<'_>, attr: &Attr, is_new: bool) -> Commit {
        let drop_suid = !is_new && !cx.who.may(Privilege::SetId);
        Commit {
            ino: attr.ino,
            base_ver: attr.content_ver,
            min_size: 0,
            size: self.size,
            extents: self.extents.clone(),
            set: SetAttr { drop_suid, ..self.set },
            attrs_only: false,
            later: false,
            trusted: true,
        }
    }
}

impl Change {
    /// The files that it refers to.
    pub fn places(&self) -> Vec<&Place> {
        match self {
            Change::Store { place, .. }
            | Change::MakeDir { place, .. }
            | Change::MakeLink { place, .. }
            | Change::MakeNode { place, .. }
            | Change::Remove { place }
            | Change::Set { place, .. }
            | Change::SetXattr { place, .. } => vec![place],
            Change::Link { file: one, place: other }
            | Change::Move { from: one, to: other, .. } => {
                vec![one, other]
            }
        }
    }

    /// A description for error messages.
    pub(super) fn name(&self) -> String {
        let verb = match self {
            Change::Store { .. } => "store",
            Change::MakeDir { .. } => "make directory",
            Change::MakeLink { .. } | Change::Link { .. } => "link",
            Change::MakeNode { .. } => "create",
            Change::Move { .. } => "move",
            Change::Remove { .. } => "remove",
            Change::Set { .. } | Change::SetXattr { .. } => "change",
        };
        let places: Vec<String> = self.places().iter().map(ToString::to_string).collect();
        format!("{verb} {}", places.join(" "))
    }

    /// The equivalent operation on the tree in `view`.
    pub(super) fn op(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Box<dyn Op>> {
        let found = |place: &Place| {
            let missing = || FsError::new(Code::NotFound, "the path does not exist");
            place.find(cx, view)?.ok_or_else(missing)
        };
        let ino = |place: &Place| -> Result<Ino> { Ok(found(place)?.ino) };
        Ok(match self {
            Change::Store { place, mode, content } => match place.find(cx, view)? {
                Some(attr) => Box::new(content.commit(cx, &attr, false)),
                None => {
                    let ((dir, name, _), mode) = (place.entry(cx, view)?, NewMode::unpack(*mode));
                    Box::new(Create { dir, name, mode, exclusive: true })
                }
            },
            Change::MakeDir { place, mode } => {
                let (dir, name, _) = place.entry(cx, view)?;
                Box::new(Mkdir { dir, name, mode: NewMode::unpack(*mode), made: None })
            }
            Change::MakeLink { place, target } => {
                let (dir, name, _) = place.entry(cx, view)?;
                Box::new(Symlink { dir, name, target: target.clone() })
            }
            &Change::MakeNode { ref place, kind, mode, rdev } => {
                let (dir, name, _) = place.entry(cx, view)?;
                Box::new(Mknod { dir, name, mode: NewMode::unpack(mode), kind, rdev })
            }
            Change::Link { file, place } => {
                let (dir, name, _) = place.entry(cx, view)?;
                Box::new(Link { ino: ino(file)?, dir, name, at: None })
            }
            Change::Move { from, to, noreplace } => {
                let ((from_dir, from_name, _), (to_dir, to_name, _)) =
                    (from.entry(cx, view)?, to.entry(cx, view)?);
                Box::new(Rename {
                    from_dir,
                    from_name,
                    to_dir,
                    to_name,
                    noreplace: *noreplace,
                    exchange: false,
                    whiteout: false,
                    at: None,
                })
            }
            Change::Remove { place } => {
                let (dir, name, found) = place.entry(cx, view)?;
                match found.is_some_and(|attr| attr.kind == Kind::Directory) {
                    true => Box::new(Rmdir { dir, name, at: None }),
                    false => Box::new(Unlink { dir, name, at: None }),
                }
            }
            Change::Set { set, .. } if set.size.is_some() => {
                fail!(Invalid, "a transaction cannot truncate a file");
            }
            Change::Set { place, set } => {
                Box::new(SetAttributes { ino: ino(place)?, set: *set, opened: false, at: None })
            }
            Change::SetXattr { place, name, value: Some(value) } => {
                let (name, value) = (name.clone(), value.clone());
                Box::new(SetXattr { ino: ino(place)?, name, value, mode: XattrMode::Any })
            }
            Change::SetXattr { place, name, value: None } => {
                Box::new(RemoveXattr { ino: ino(place)?, name: name.clone() })
            }
        })
    }
}
