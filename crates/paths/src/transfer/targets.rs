//! The names that the arguments of one command have taken in its target directory.

use crate::failure::{Failure, Result};
use crate::text;
use std::collections::HashMap;
use std::fmt::Display;

/// Device and inode number of a source that is not a directory.
pub type FileId = (u64, u64);

/// Keeps `cp a/f b/f DIR` from overwriting one source with the other, as coreutils do.
#[derive(Default)]
pub struct Targets {
    /// `None` as a key is the target directory itself; as a value, a source that is a directory.
    taken: HashMap<Option<Vec<u8>>, Option<FileId>>,
}

/// How an argument relates to the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    /// It is independent of them.
    None,
    /// It repeats one.
    Duplicate,
    /// It may write the same paths, so the earlier ones must finish first.
    Merges,
}

impl Targets {
    /// Fails if an earlier argument has put a different file under `name`.
    pub fn check(
        &self,
        from: impl Display,
        name: Option<&[u8]>,
        file: Option<FileId>,
    ) -> Result<Overlap> {
        let shares_directory = name.is_none() || self.taken.contains_key(&None);
        match (self.taken.get(&name.map(<[u8]>::to_vec)), file) {
            (Some(Some(earlier)), Some(file)) if *earlier == file => Ok(Overlap::Duplicate),
            (Some(Some(_)), Some(_)) => {
                let name = text::safe(name.unwrap_or_default());
                Err(Failure::new(from, format!("will not overwrite the just-created '{name}'")))
            }
            (Some(_), _) => Ok(Overlap::Merges),
            (None, _) if shares_directory && !self.taken.is_empty() => Ok(Overlap::Merges),
            (None, _) => Ok(Overlap::None),
        }
    }

    /// Records an argument that was accepted.
    pub fn take(&mut self, name: Option<&[u8]>, file: Option<FileId>) {
        self.taken.insert(name.map(<[u8]>::to_vec), file);
    }
}
