//! The watermark of a file store: one number that raises the version of all covered replicas
//! (`ReplicaRecord::is_covered`), so that a renewal does not write a row for each.
//!
//! Release 6834e99 does not know the watermark, and deletes the rows below `minver` with their
//! objects. It only does so after raising the number `minver`. This release therefore keeps its own
//! under another name, and a trigger on the old name writes the watermark into the rows first.

use super::{PAGE, ReplicaIndex, failed};
use dfs_core::Result;
use dfs_proto::v1;

/// Queries for uncovered rows repeat the condition of the index literally, as SQLite requires.
pub(super) const SCHEMA: &str = "
CREATE INDEX IF NOT EXISTS copy_uncovered ON copy (name) WHERE (tombstone OR version <= born);
CREATE TRIGGER IF NOT EXISTS first_minver AFTER INSERT ON number WHEN new.name = 'minver' BEGIN
  UPDATE copy SET version = (SELECT value FROM number WHERE name = 'watermark')
  WHERE NOT tombstone AND version > born AND version < (SELECT value FROM number WHERE name = 'watermark');
END;
CREATE TRIGGER IF NOT EXISTS later_minver AFTER UPDATE ON number WHEN new.name = 'minver' BEGIN
  UPDATE copy SET version = (SELECT value FROM number WHERE name = 'watermark')
  WHERE NOT tombstone AND version > born AND version < (SELECT value FROM number WHERE name = 'watermark');
END;
";
/// The name of the watermark in the table `number`.
const WATERMARK: &str = "watermark";
/// The name of `minver` in the table `number`.
pub(super) const MINVER: &str = "minver_with_watermark";
/// The name under which release 6834e99 keeps `minver`.
pub(super) const LEGACY_MINVER: &str = "minver";

impl ReplicaIndex {
    /// Raises the watermark durably, and returns it.
    pub fn raise_watermark(&self, version: u64) -> Result<u64> {
        if version > self.number(WATERMARK)? {
            self.raise_number(WATERMARK, version)?;
        }
        self.number(WATERMARK)
    }

    /// The next page, by name, of the uncovered entries below `version`.
    pub fn uncovered(&self, version: u64, after: &str) -> Result<Vec<v1::Copy>> {
        let rest = format!(
            "INDEXED BY copy_uncovered \
             WHERE (tombstone OR version <= born) AND version < ?1 AND name > ?2 \
             ORDER BY name LIMIT {PAGE}"
        );
        self.select(&rest, (version as i64, after))
    }

    /// Forgets these files, except those that were written again or deleted. Their objects stay.
    pub fn expire(&self, files: &[v1::Copy]) -> Result<()> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        for file in files.iter().filter(|file| file.name.starts_with('/')) {
            let write = "DELETE FROM copy WHERE name = ?1 AND born = ?2 AND NOT tombstone";
            change.execute(write, (&file.name, file.born as i64)).map_err(failed)?;
        }
        change.commit().map_err(failed)
    }

    /// The entries whose version is below `minver`.
    pub(super) fn below(&self, minver: u64) -> Result<Vec<v1::Copy>> {
        let rows = match self.number(WATERMARK)? >= minver {
            true => "INDEXED BY copy_uncovered WHERE (tombstone OR version <= born) AND",
            false => "WHERE",
        };
        self.select(&format!("{rows} version < ?1"), [minver as i64])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::Connection;

    fn entry(name: &str, version: u64, born: u64) -> v1::Copy {
        v1::Copy { name: name.into(), version, len: 5, born, ..v1::Copy::default() }
    }

    /// An object, a renewed file, a new file and a tombstone, under the watermark 9.
    fn index(path: &std::path::Path) -> ReplicaIndex {
        let index = ReplicaIndex::open(path).unwrap();
        for copy in [entry("1.2.3", 2, 0), entry("/renewed", 4, 3), entry("/new", 5, 5)] {
            index.put(&copy, false).unwrap();
        }
        index.delete(&[v1::Copy { tombstone: true, ..entry("/gone", 6, 6) }]).unwrap();
        assert_eq!((index.raise_watermark(9), index.raise_watermark(7)), (Ok(9), Ok(9)));
        index
    }

    fn versions(copies: Result<Vec<v1::Copy>>) -> Vec<String> {
        let text = |copy: &v1::Copy| format!("{} {}", copy.name, copy.version);
        copies.unwrap().iter().map(text).collect()
    }

    #[test]
    fn watermark_keeps_covered_replicas_only_up_to_its_own_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copies.db");
        drop(index(&path));
        let index = ReplicaIndex::open(&path).unwrap();
        assert_eq!(versions(index.page("")), ["/gone 6", "/new 5", "/renewed 9", "1.2.3 9"]);
        assert_eq!(versions(index.uncovered(9, "/gone")), ["/new 5"]);
        assert_eq!(versions(index.raise(9)), ["/gone 6", "/new 5"]);
        // The store has missed a renewal.
        let old = index.raise(10).unwrap();
        assert_eq!(old.len(), 4);
        assert!(old.iter().all(|copy| index.forget(copy).unwrap()));
        assert_eq!(index.totals(), Ok((0, 0)));
    }

    #[test]
    fn expiry_spares_objects_tombstones_and_rewritten_files() {
        let dir = tempfile::tempdir().unwrap();
        let index = index(&dir.path().join("copies.db"));
        let names = [("1.2.3", 0), ("/renewed", 3), ("/new", 4), ("/gone", 6)];
        index.expire(&names.map(|(name, born)| entry(name, 9, born))).unwrap();
        assert_eq!(versions(index.page("")), ["/gone 6", "/new 5", "1.2.3 9"]);
    }

    #[test]
    fn earlier_release_finds_no_covered_replica_below_minver() {
        for has_minver in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("copies.db");
            if has_minver {
                ReplicaIndex::open(&path).unwrap().raise_number(LEGACY_MINVER, 1).unwrap();
            }
            index(&path).raise(9).unwrap();
            let old = Connection::open(&path).unwrap();
            let below = || {
                let read = "SELECT group_concat(name ORDER BY name) FROM copy WHERE version < 9";
                old.query_row(read, (), |row| row.get::<_, String>(0)).unwrap()
            };
            assert_eq!(below(), "/gone,/new,/renewed,1.2.3", "no row was rewritten");
            // The statement of release 6834e99.
            let raise = "INSERT INTO number VALUES ('minver', 9) \
                         ON CONFLICT DO UPDATE SET value = max(value, 9)";
            old.execute(raise, ()).unwrap();
            assert_eq!(below(), "/gone,/new");
        }
    }
}
