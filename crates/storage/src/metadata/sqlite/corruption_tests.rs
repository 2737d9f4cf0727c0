//! Corruption of the database file is never served, is reported, and can be salvaged.

use super::*;
use crate::metadata::rows::{Dentry, Row};
use crate::metadata::{self, Batch, Durability, MetaStore, Read, suite};
use dfs_core::attr::Kind;
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, Seq};
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::Path;

/// Enough files for b-trees with interior pages.
const FILES: u64 = 300;

fn object(ino: u64) -> ObjectName {
    ObjectName { ino: Ino(ino), born: 7, n: 0 }
}

fn content(ino: u64) -> String {
    format!("content of file {ino:04}")
}

/// Creates a database with rows in every table of the tree.
fn create(path: &Path) {
    let mut batch = Batch::default();
    for n in 1..=FILES {
        let (ino, name) = (Ino(n), Name::new(format!("file {n}").as_bytes()).unwrap());
        batch.inodes.insert(ino, Some(suite::inode(ino, n)));
        let entry = Dentry { dir: Ino(n % 10), cookie: n, name, ino, kind: Kind::File };
        batch.dentries.insert((entry.dir, n), Some(entry));
        batch.xattrs.insert((ino, b"user.a".to_vec()), Some(n.to_string().into()));
        let range = Range::of_len(0, content(n).len() as u64);
        let extent = Extent { range, source: Source::Inline(content(n).into()) };
        batch.stripes.extend([((ino, 0), Some(vec![extent])), ((ino, 2), Some(suite::stripe(n)))]);
        batch.counts.insert(object(n), Some(RefCount { refs: 2, released_s: 0 }));
    }
    batch.numbers.insert("ino_limit".into(), 4096);
    SqliteStore::open(path).unwrap().commit(0, Seq(1), &batch, Durability::Strict).unwrap();
}

/// The result of every read that a server makes of these rows; none for an error.
fn reads(store: &SqliteStore) -> Vec<Option<Vec<u8>>> {
    let packed = |batch| metadata::pack(&batch);
    let mut reads = vec![store.number("ino_limit").ok().map(|n| format!("{n:?}").into())];
    for dir in 0..10 {
        let names = store.dentries(Ino(dir), 0, u64::MAX, usize::MAX);
        reads.push(names.ok().map(|names| format!("{names:?}").into()));
    }
    for n in 1..=FILES {
        let ino = Ino(n);
        reads.extend([
            store
                .inode(ino)
                .ok()
                .map(|row| packed(Batch { inodes: [(ino, row)].into(), ..Batch::default() })),
            store.xattrs(ino).ok().map(|found| format!("{found:?}").into()),
            store.stripes(ino, 0, 9).ok().map(|found| format!("{found:?}").into()),
            store.counts(&[object(n)]).ok().map(|found| format!("{found:?}").into()),
        ]);
    }
    reads
}

fn errors(store: &SqliteStore) -> Vec<String> {
    let mut errors = Vec::new();
    store.each_row(&mut |row: Result<Row>| errors.extend(row.err().map(|e| e.message))).unwrap();
    errors
}

#[test]
fn regression_flipped_bit_in_inline_data_is_reported_and_can_be_salvaged() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("meta.db");
    create(&path);
    let intact = reads(&SqliteStore::open(&path).unwrap());
    assert!(metadata::salvage(&path, &[]).unwrap().contains("nothing was changed"));
    let (mut bytes, needle) = (fs::read(&path).unwrap(), content(42));
    let at = bytes.windows(needle.len()).position(|window| window == needle.as_bytes()).unwrap();
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let store = SqliteStore::open(&path).unwrap();
    let error = store.stripes(Ino(42), 0, 0).unwrap_err();
    assert!(error.message.contains("stripe row with ino 42, idx 0 is corrupt"), "{error}");
    assert_eq!(reads(&store).iter().filter(|read| read.is_none()).count(), 1);
    assert_eq!(errors(&store), std::slice::from_ref(&error.message));
    assert_eq!(store.copy_to(&temp.path().join("copy"), &mut |_| {}), Err(error));
    drop(store);
    let report = metadata::salvage(&path, &[]).unwrap();
    assert!(
        report.starts_with("dropped the stripe row with ino 42, idx 0\nthe previous"),
        "{report}"
    );
    let store = SqliteStore::open(&path).unwrap();
    assert_eq!((errors(&store), store.inodes()), (vec![], Ok(FILES)));
    assert_eq!(reads(&store).iter().zip(&intact).filter(|(a, b)| a != b).count(), 1);
}

/// Half of the flips hit page headers and cell pointers, which hide rows instead of changing them.
#[test]
fn flipped_bit_never_silently_changes_or_hides_a_row() {
    const PAGE: usize = 4096;
    let seed = std::env::var("DFS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("replay with DFS_SEED={seed}");
    let mut random = rand::rngs::StdRng::seed_from_u64(seed);
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("meta.db");
    create(&path);
    let intact = reads(&SqliteStore::open(&path).unwrap());
    let bytes = fs::read(&path).unwrap();
    for flip in 0..2 * bytes.len() / PAGE {
        let at = flip / 2 * PAGE + random.random_range(0..[16, PAGE][flip % 2]);
        let (mut corrupt, bit) = (bytes.clone(), random.random_range(0..8));
        corrupt[at] ^= 1 << bit;
        let copy = tempfile::tempdir().unwrap();
        fs::write(copy.path().join("meta.db"), corrupt).unwrap();
        let Ok(store) = SqliteStore::open(&copy.path().join("meta.db")) else { continue };
        let found = reads(&store);
        let is_right = found.iter().zip(&intact).all(|(read, want)| read.is_none() || read == want);
        assert!(is_right, "bit {bit} of byte {at} changed a read");
        assert!(
            found == intact || !errors(&store).is_empty(),
            "bit {bit} of byte {at} is unreported"
        );
    }
}

#[test]
fn row_that_a_page_no_longer_counts_is_an_error_and_not_a_hole() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("meta.db");
    let mut batch = Batch::default();
    batch.stripes.insert((Ino(5), 3), Some(suite::stripe(1)));
    SqliteStore::open(&path).unwrap().commit(0, Seq(1), &batch, Durability::Strict).unwrap();
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'sqlite_autoindex_stripe_1'";
    let page: u32 = Connection::open(&path).unwrap().query_row(root, (), |row| row.get(0)).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    // The low byte of the number of cells.
    bytes[(page as usize - 1) * 4096 + 4] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = SqliteStore::open(&path).unwrap().stripes(Ino(5), 3, 3).unwrap_err();
    assert!(error.message.contains("rows are missing"), "{error}");
    metadata::salvage(&path, &[]).unwrap();
    let stripes = SqliteStore::open(&path).unwrap().stripes(Ino(5), 3, 3);
    assert_eq!(stripes, Ok(vec![(3, suite::stripe(1))]), "only the index was corrupt");
}

#[test]
fn databases_of_earlier_formats_are_migrated() {
    for format in [1, 2] {
        let temp = tempfile::tempdir().unwrap();
        let (new, old) = (temp.path().join("new.db"), temp.path().join("meta.db"));
        create(&new);
        let conn = Connection::open(&old).unwrap();
        conn.execute_batch("PRAGMA journal_mode = WAL").unwrap();
        conn.execute_batch(schema::TABLES).unwrap();
        conn.execute("ATTACH ?1 AS new", [new.to_str().unwrap()]).unwrap();
        let is_old = |name: &&str| !["object", "record"].contains(name);
        for table in tables::ALL.iter().map(|table| table.name).filter(is_old) {
            let columns = conn.prepare(&format!("SELECT * FROM main.{table}")).unwrap();
            let columns = columns.column_names().collect::<Vec<_>>().join(", ");
            let copy = format!("INSERT INTO main.{table} SELECT {columns} FROM new.{table}");
            conn.execute_batch(&copy).unwrap();
        }
        conn.pragma_update(None, "application_id", schema::APPLICATION_ID).unwrap();
        conn.pragma_update(None, "user_version", format).unwrap();
        drop(conn);
        Connection::open(&new).unwrap().execute_batch("DELETE FROM object").unwrap();
        let (migrated, want) = (SqliteStore::open(&old).unwrap(), SqliteStore::open(&new).unwrap());
        assert_eq!(errors(&migrated), [""; 0]);
        assert!(reads(&migrated) == reads(&want) && reads(&want).iter().all(Option::is_some));
        assert_eq!(migrated.recover().unwrap().cookie_key, want.recover().unwrap().cookie_key);
    }
}

#[test]
fn database_of_format_3_gains_the_table_of_records() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("meta.db");
    create(&path);
    let before = reads(&SqliteStore::open(&path).unwrap());
    let downgrade = "DROP TABLE record; PRAGMA user_version = 3";
    Connection::open(&path).unwrap().execute_batch(downgrade).unwrap();
    let migrated = SqliteStore::open(&path).unwrap();
    assert_eq!(errors(&migrated), [""; 0]);
    assert!(reads(&migrated) == before);
    assert_eq!(migrated.records(b"", b"z", 1), Ok(Vec::new()));
}
