//! Lets a cache that was flushed before a reboot continue as if there had been none.
//!
//! Journals are not flushed, so they name the boot that wrote them, and no other boot trusts them.
//! A daemon that exits with unsaved work flushes the cache and *seals* it. The next one then keeps
//! using the old boot ID, but only until a reboot finds the cache unsealed.

use super::disk::{io_error, replace};
use dfs_core::Result;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

/// The file in the cache directory (`docs/internals/formats.md`).
pub(super) const FILE: &str = "continuity";
const SEALED: &str = "sealed";

type BootId = [u8; 16];

/// Unseals the cache in `root`, and returns the boot ID for its journals.
pub(super) fn open(root: &Path, current: BootId) -> Result<BootId> {
    let path = root.join(FILE);
    let text = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(current),
        read => read.map_err(|error| io_error("read", &path, &error))?,
    };
    let (text, current_text) = (String::from_utf8_lossy(&text), hexadecimal(current));
    let (id, valid) = text.trim_end().split_once(' ').unwrap_or_default();
    let id = u128::from_str_radix(id, 16).ok().filter(|_| [SEALED, &current_text].contains(&valid));
    let id = id.map_or(current, u128::to_be_bytes);
    if valid == SEALED {
        write(root, id, &current_text)?;
    }
    Ok(id)
}

/// Flushes the cache in `root`, whose journals have the boot ID `id`, and seals it.
pub(super) fn seal(root: &Path, id: BootId) -> Result<()> {
    let flushed = File::open(root).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
    flushed.map_err(|error| io_error("sync", root, &error))?;
    write(root, id, SEALED)
}

fn write(root: &Path, id: BootId, valid: &str) -> Result<()> {
    let path = root.join(FILE);
    replace(&path, format!("{} {valid}\n", hexadecimal(id)).as_bytes())?;
    [&path, root].into_iter().try_for_each(|path| {
        File::open(path).and_then(|file| file.sync_all()).map_err(|e| io_error("sync", path, &e))
    })
}

fn hexadecimal(id: BootId) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}

#[test]
fn boot_id_of_a_cache_outlasts_only_the_reboots_that_find_it_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let id_in = |boot| open(dir.path(), [boot; 16]).unwrap()[0];
    assert_eq!([1, 2].map(id_in), [1, 2]);
    seal(dir.path(), [2; 16]).unwrap();
    assert_eq!([3, 3, 4, 4].map(id_in), [2, 2, 4, 4]);
    std::fs::write(dir.path().join(FILE), b"\xff sealed").unwrap();
    assert_eq!([5, 6].map(id_in), [5, 6]);
}
