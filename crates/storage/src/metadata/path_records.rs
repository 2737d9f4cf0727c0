//! The stored form of [`PathRecord`]s (`docs/internals/formats.md`).
//!
//! A record is a row of the attribute table under an inode number that no file has, so every
//! metadata store and every release can hold it.

use super::{Batch, MetaStore, Read, corrupt_row};
use dfs_core::stores::PathRecord;
use dfs_core::{Ino, Result};

/// The attribute name of the rows.
pub const NAME: &[u8] = b"dfs.path";
/// The lowest inode number of a row.
pub const FIRST: Ino = Ino(1 << 62);
/// Rows per page.
const PAGE: usize = 1024;
/// The length of the numbers, which the path follows.
const NUMBERS_BYTES: usize = 24;

/// The record of `path`, whose objects have the inode number `ino`. Empty if there is none.
pub fn get(store: &dyn Read, ino: Ino, path: &str) -> Result<PathRecord> {
    let row = store.xattrs(ino)?.into_iter().find(|(name, _)| name == NAME);
    let found = row.map(|(_, value)| decode(ino, &value)).transpose()?;
    Ok(found.filter(|(of, _)| of == path).map(|(_, record)| record).unwrap_or_default())
}

/// The batch that stores a record, or with `None` removes it.
pub fn put(ino: Ino, path: &str, record: Option<PathRecord>) -> Batch {
    let value = record.map(|PathRecord { named, content_ver, refused }| {
        let numbers = [named, content_ver, refused].map(u64::to_le_bytes);
        [numbers.as_flattened(), path.as_bytes()].concat()
    });
    Batch { xattrs: [((ino, NAME.to_vec()), value)].into(), ..Batch::default() }
}

/// Calls `each` with the inode number and the value of every row.
pub fn each_row(
    store: &dyn MetaStore,
    each: &mut dyn FnMut(Ino, Vec<u8>) -> Result<()>,
) -> Result<()> {
    let mut first = FIRST;
    loop {
        let page = store.xattrs_named(NAME, first, PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        first = Ino(last.0 + 1);
        page.into_iter().try_for_each(|(ino, value)| each(ino, value))?;
    }
}

/// The path and the record in the value of a row.
pub fn decode(ino: Ino, value: &[u8]) -> Result<(String, PathRecord)> {
    let corrupt = || corrupt_row(format_args!("path record {ino}"));
    let (numbers, path) = value.split_at_checked(NUMBERS_BYTES).ok_or_else(corrupt)?;
    let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
    let record = PathRecord { named: number(0), content_ver: number(1), refused: number(2) };
    Ok((str::from_utf8(path).map_err(|_| corrupt())?.to_owned(), record))
}

/// A change of this test is a change of the format.
#[test]
fn path_record_keeps_its_bytes() {
    let record = PathRecord { named: 1, content_ver: 2, refused: 3 };
    let value = put(FIRST, "/a", Some(record)).xattrs.into_values().flatten().next().unwrap();
    assert_eq!(value, b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0/a");
    assert_eq!(decode(FIRST, &value), Ok(("/a".to_owned(), record)));
    assert!(decode(FIRST, &value[..23]).is_err());
}
