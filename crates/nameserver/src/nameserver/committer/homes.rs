//! Keeps each file's *home* in `attr.parent`: the one directory that it is charged to, which always
//! has an entry for it.

use super::diff::{Diff, entry_at, linked};
use crate::storage::metadata::{Batch, Dentry, MetaStore, Overlay, Read};
use dfs_core::attr::Kind;
use dfs_core::{Ino, Result};
use lru::LruCache;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;

const LINKS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not 0");

/// Chooses homes.
pub(super) struct Homes {
    /// The latest hard links. Programs link a file and then remove its first name, and this
    /// finds the other one without the index of names.
    links: LruCache<Ino, Dentry>,
    is_indexed: bool,
}

impl Homes {
    pub fn new() -> Homes {
        Homes { links: LruCache::new(LINKS_MAX), is_indexed: false }
    }

    /// Sets the homes in the `rows` of an operation, and in their `diff`.
    pub fn assign(
        &mut self,
        store: &dyn MetaStore,
        before: &dyn Read,
        rows: &mut Batch,
        diff: &mut Diff,
    ) -> Result<()> {
        let left: BTreeSet<_> = diff.removed.iter().map(|entry| (entry.ino, entry.dir)).collect();
        for (&ino, changed) in &mut diff.inodes {
            let is_file =
                |new: &&mut dfs_core::attr::Attr| new.kind != Kind::Directory && new.nlink > 0;
            let Some(new) = changed.new.as_mut().filter(is_file) else { continue };
            let had = linked(&changed.old).map(|old| old.parent).filter(|home| *home != Ino(0));
            new.parent =
                match (had.filter(|home| !left.contains(&(ino, *home))), diff.added.get(&ino)) {
                    (Some(home), None) => home,
                    (Some(home), Some(link)) => {
                        self.links.put(ino, link.clone());
                        home
                    }
                    (None, Some(entry)) => entry.dir,
                    (None, None) => {
                        let after = Overlay { store: before, batch: rows };
                        self.find(store, &after, ino)?.or(had).unwrap_or(Ino::ROOT)
                    }
                };
            if let Some(Some(row)) = rows.inodes.get_mut(&ino) {
                row.attr.parent = new.parent;
            }
        }
        Ok(())
    }

    /// A directory that has an entry for the file.
    fn find(&mut self, store: &dyn MetaStore, after: &dyn Read, ino: Ino) -> Result<Option<Ino>> {
        if let Some(link) = self.links.peek(&ino)
            && entry_at(after, link.dir, link.cookie)?.as_ref() == Some(link)
        {
            return Ok(Some(link.dir));
        }
        // Without the index, for example on a full disk, the search is slow but correct.
        self.is_indexed = self.is_indexed || store.index_names().is_ok();
        Ok(after.names_of(ino)?.iter().map(|entry| entry.dir).min())
    }
}
