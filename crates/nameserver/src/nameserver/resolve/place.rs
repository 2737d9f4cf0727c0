//! A reference to a file or directory, by path or by inode number.

use super::{Context, demand_path, lookup, lookup_path};
use crate::storage::metadata::Read;
use dfs_core::attr::Attr;
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::fmt;

/// A file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// By its path components from the root.
    Path(Vec<Name>),
    /// By its inode number.
    File(Ino),
}

impl Place {
    /// Builds a path from components, skipping empty ones and `.`. Fails with `Invalid` or
    /// `NameTooLong` for an invalid name, and with `NameTooLong` for too many components.
    pub fn of_names(names: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Place> {
        let mut path = Vec::new();
        for name in names {
            match name.as_ref() {
                b"" | b"." => {}
                _ if path.len() == PATH_COMPONENTS => {
                    fail!(NameTooLong, "a path of more than {PATH_COMPONENTS} names");
                }
                name => path.push(Name::new(name)?),
            }
        }
        path.shrink_to_fit();
        Ok(Place::Path(path))
    }

    /// The components joined by `/`; empty for an inode number.
    pub fn path(&self) -> Vec<u8> {
        match self {
            Place::Path(names) => names.iter().map(Name::as_bytes).collect::<Vec<_>>().join(&b'/'),
            Place::File(_) => Vec::new(),
        }
    }

    /// Its attributes; `None` if it does not exist. Fails as [`lookup_path`] and [`demand_path`].
    pub fn find(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Option<Attr>> {
        match self {
            Place::Path(names) => lookup_path(cx, view, cx.who.reach.root, names),
            Place::File(ino) => {
                let found = view.inode(*ino)?.map(|row| row.attr).filter(|attr| attr.nlink > 0);
                found.map(|attr| demand_path(cx, view, &attr).map(|()| attr)).transpose()
            }
        }
    }

    /// The parent directory, the last component, and its inode. Fails with `Invalid` for an inode
    /// number, `Busy` for the root, `NotFound` for a missing parent, and as [`lookup`].
    pub fn entry(&self, cx: &Context<'_>, view: &dyn Read) -> Result<(Ino, Name, Option<Attr>)> {
        let (name, above) = self.split()?;
        let dir = lookup_path(cx, view, cx.who.reach.root, above)?.ok_or_else(no_directory)?.ino;
        Ok((dir, name.clone(), lookup(cx, view, dir, name)?))
    }

    /// The last name, and those before it. Errors: `Invalid` for a number, `Busy` for the root.
    pub fn split(&self) -> Result<(&Name, &[Name])> {
        let Place::Path(path) = self else {
            fail!(Invalid, "expected a path, not an inode number");
        };
        let root = || FsError::new(Code::Busy, "the root directory has no name");
        path.split_last().ok_or_else(root)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Path(_) => write!(f, "'/{}'", String::from_utf8_lossy(&self.path())),
            Place::File(ino) => write!(f, "file {ino}"),
        }
    }
}

/// The error for a missing parent directory.
pub fn no_directory() -> FsError {
    FsError::new(Code::NotFound, "its directory does not exist")
}
