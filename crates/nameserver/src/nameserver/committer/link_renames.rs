//! Recognizes programs that rename by `link` and `unlink`, as git does for each object. Their
//! temporary names stay out of the trash.
//!
//! `ln a b; rm -r .` begins in the same way. The entry for `a` is therefore withheld, and enters the
//! trash after all if `b` follows it immediately.

use crate::storage::metadata::Dentry;
use crate::storage::metadata::records::Removal;
use dfs_core::Ino;
use lru::LruCache;
use std::num::NonZeroUsize;

/// The most nanoseconds between two such steps.
const WINDOW: i64 = 1_000_000_000;
const FILES_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not 0");

/// The files that have recently got a second name.
pub(super) struct LinkRenames(LruCache<Ino, SecondName>);

struct SecondName {
    entry: Dentry,
    /// The time of the link, or of the withheld removal.
    time: i64,
    withheld: Option<Removal>,
}

impl LinkRenames {
    pub fn new() -> LinkRenames {
        LinkRenames(LruCache::new(FILES_MAX))
    }

    /// Records a new name of a file, which has `nlink` names if this one is additional.
    pub fn added(&mut self, entry: &Dentry, nlink: Option<u32>, time: i64) {
        match nlink {
            Some(2) => {
                self.0.put(entry.ino, SecondName { entry: entry.clone(), time, withheld: None })
            }
            _ => self.0.pop(&entry.ino),
        };
    }

    /// The entries of the trash for the `removal` of a name, which leaves its file `nlink` names.
    pub fn removed(&mut self, entry: &Dentry, nlink: u32, removal: Removal) -> Vec<Removal> {
        let is_recent = |second: &SecondName| removal.time.saturating_sub(second.time) < WINDOW;
        let Some(second) = self.0.pop(&entry.ino).filter(is_recent) else { return vec![removal] };
        if second.entry == *entry {
            return second.withheld.into_iter().chain([removal]).collect();
        }
        if nlink != 1 || second.entry.dir != entry.dir || removal.successor != 0 {
            return vec![removal];
        }
        self.0.put(entry.ino, SecondName { time: removal.time, withheld: Some(removal), ..second });
        Vec::new()
    }
}
