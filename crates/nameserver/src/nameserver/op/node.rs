//! New inodes.

use super::{Context, Outcome, Txn, xattr};
use crate::nameserver::{RootDir, resolve};
use crate::storage::metadata::Inode;
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result, new_inode};

/// The root directory of a new file system.
pub fn root(root: RootDir, now: Timestamp) -> Inode {
    let mut attr = new_inode::blank(Ino::ROOT, Kind::Directory, now);
    (attr.uid, attr.gid, attr.mode) = (root.uid, root.gid, root.mode);
    attr.parent = Ino::ROOT;
    Inode { attr, unit: STRIPE_UNIT }
}

/// The parameters of a new inode.
pub(super) struct NewNode<'a> {
    pub kind: Kind,
    pub mode: NewMode,
    pub rdev: u32,
    pub link_target: &'a [u8],
    /// The inode number and time, if the client created it locally first
    /// (`docs/internals/design/delegated-directories.md`).
    pub made: Option<(Ino, Timestamp)>,
}

impl NewNode<'_> {
    /// An inode of this kind and mode, with defaults for the rest.
    pub fn new(kind: Kind, mode: NewMode) -> NewNode<'static> {
        NewNode { kind, mode, rdev: 0, link_target: b"", made: None }
    }

    /// A whiteout, which hides a name of a lower layer: a character device 0:0 with mode 0 (Linux
    /// `vfs_whiteout`).
    pub fn whiteout() -> NewNode<'static> {
        NewNode::new(Kind::CharDevice, 0.into())
    }

    /// Creates the inode and its entry, and updates the directory's times. `check` has verified
    /// that the name is absent.
    pub fn make(
        &self,
        cx: &Context<'_>,
        txn: &mut Txn<'_>,
        dir: Ino,
        name: &Name,
    ) -> Result<Outcome> {
        let object = Some(self.place(cx, txn, dir, name)?);
        let at = self.made.map_or(txn.now, |(_, at)| at);
        let dir = Some(txn.names_changed_at(dir, at)?);
        Ok(Outcome { object, dir, created: true, ..Outcome::default() })
    }

    /// Creates the inode and points the name at it, replacing any previous target.
    pub fn place(
        &self,
        cx: &Context<'_>,
        txn: &mut Txn<'_>,
        dir: Ino,
        name: &Name,
    ) -> Result<Attr> {
        let attr = self.create(cx, txn, dir, true)?;
        txn.set_name(cx, dir, name, &attr)?;
        Ok(attr)
    }

    /// Creates the inode as a child of `dir`. Unless it is to be `named`, it has no links.
    pub fn create(
        &self,
        cx: &Context<'_>,
        txn: &mut Txn<'_>,
        dir: Ino,
        named: bool,
    ) -> Result<Attr> {
        let parent = txn.attr(dir)?;
        let (ino, at) = self.made.unwrap_or_else(|| (txn.numbers.new_ino(txn.batch), txn.now));
        // Symbolic links inherit no ACL: their targets have their own permissions.
        let default = match self.kind {
            Kind::Symlink => None,
            _ => resolve::default_acl(&txn.view(), &parent)?,
        };
        let mut attr = match default {
            Some(_) => new_inode::child(ino, self.kind, self.mode.mode, &parent, cx.who, at),
            None => new_inode::plain_child(ino, self.kind, self.mode, &parent, cx.who, at),
        };
        if !named {
            // The quotas of the directory apply to it.
            (attr.nlink, attr.parent) = (0, dir);
        }
        attr.rdev = self.rdev;
        attr.size = self.link_target.len() as u64;
        attr.link_target = self.link_target.to_vec();
        if let Some(acl) = default {
            for (name, value) in new_inode::inherit_acl(&mut attr, &acl) {
                xattr::put(txn, &mut attr, &name, Some(value))?;
            }
        }
        txn.put(Inode { attr: attr.clone(), unit: STRIPE_UNIT });
        Ok(attr)
    }
}
