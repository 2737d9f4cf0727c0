//! The last known locations of inodes, for display. They may be stale, so a decision may use them
//! only to be more conservative.

use dfs_core::Ino;
use dfs_core::name::Name;
use lru::LruCache;
use std::num::NonZeroUsize;

/// Number of inodes whose location is remembered even if they are not cached.
const LOCATIONS_MAX: usize = 65_536;
/// Maximum depth of a reconstructed path.
const DEPTH_MAX: usize = 1024;

/// The last known directory and name of inodes. Renames by other clients are not tracked.
#[derive(Debug)]
pub(super) struct Locations {
    last: LruCache<Ino, (Ino, Name)>,
    /// Paths begin at this directory.
    pub(super) root: Ino,
}

impl Locations {
    pub(super) fn new() -> Locations {
        let last = NonZeroUsize::new(LOCATIONS_MAX).map_or_else(LruCache::unbounded, LruCache::new);
        Locations { last, root: Ino::ROOT }
    }

    pub(super) fn record_location(&mut self, dir: Ino, name: &Name, ino: Ino) {
        self.last.put(ino, (dir, name.clone()));
    }

    pub(super) fn get(&self, ino: Ino) -> Option<&(Ino, Name)> {
        self.last.peek(&ino)
    }

    /// `/dir/name`, or `inode N/name` starting at the first ancestor that `locate` does not know.
    pub(super) fn path<'a>(
        &self,
        ino: Ino,
        locate: impl Fn(Ino) -> Option<&'a (Ino, Name)>,
    ) -> Vec<u8> {
        let (mut at, mut names) = (ino, Vec::new());
        while at != self.root && names.len() < DEPTH_MAX {
            let Some((dir, name)) = locate(at) else { break };
            names.push(name);
            at = *dir;
        }
        let known = at == self.root && !names.is_empty();
        let mut path = if known { Vec::new() } else { format!("inode {at}").into_bytes() };
        for name in names.into_iter().rev() {
            path.push(b'/');
            path.extend(name.as_bytes());
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_begins_at_the_root_or_at_what_is_known() {
        let name = |text: &str| Name::new(text.as_bytes()).unwrap();
        let path = |all: &Locations, ino| all.path(ino, |ino| all.get(ino));
        let mut locations = Locations::new();
        locations.root = Ino(5);
        assert_eq!(path(&locations, Ino(9)), b"inode 9");
        locations.record_location(Ino(8), &name("f"), Ino(9));
        assert_eq!(path(&locations, Ino(9)), b"inode 8/f");
        locations.record_location(Ino(5), &name("d"), Ino(8));
        assert_eq!(path(&locations, Ino(9)), b"/d/f");
        locations.record_location(Ino(5), &name("moved"), Ino(9));
        assert_eq!(path(&locations, Ino(9)), b"/moved");
        assert_eq!(locations.get(Ino(9)), Some(&(Ino(5), name("moved"))));
        assert_eq!(locations.get(Ino(5)), None);
        // Renames by other clients can leave a cycle.
        locations.record_location(Ino(8), &name("x"), Ino(8));
        assert!(path(&locations, Ino(8)).starts_with(b"inode 8/x/x"));
    }
}
