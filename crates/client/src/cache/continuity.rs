//! Lets a cache that was flushed before a reboot continue as if there had been none.
//!
//! Journals are not flushed, so they name the boot that wrote them, and no other boot trusts them.
//! A daemon that exits with unsaved work flushes the cache and *seals* it. The next one then keeps
//! using the old boot ID, but only until a reboot finds the cache unsealed.

use super::disk::{format_id, io_error, parse_id, replace, sync_with_name};
use dfs_core::Result;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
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
    let (text, current_text) = (String::from_utf8_lossy(&text), format_id(current));
    let (id, valid) = text.trim_end().split_once(' ').unwrap_or_default();
    let id = parse_id(id).filter(|_| [SEALED, &current_text].contains(&valid)).unwrap_or(current);
    if valid == SEALED {
        // In place, because the disk may be full. The new line is the longer one.
        let unseal = |file: File| {
            file.write_all_at(line(id, &current_text).as_bytes(), 0).and_then(|()| file.sync_all())
        };
        let unsealed = File::options().write(true).open(&path).and_then(unseal);
        unsealed.map_err(|error| io_error("write", &path, &error))?;
    }
    Ok(id)
}

/// Flushes the cache in `root`, whose journals have the boot ID `id`, and seals it.
pub(super) fn seal(root: &Path, id: BootId) -> Result<()> {
    let flushed = File::open(root).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
    flushed.map_err(|error| io_error("sync", root, &error))?;
    let path = root.join(FILE);
    replace(&path, line(id, SEALED).as_bytes()).and_then(|()| sync_with_name(&path))
}

fn line(id: BootId, valid: &str) -> String {
    format!("{} {valid}\n", format_id(id))
}

#[test]
fn boot_id_of_a_cache_outlasts_only_the_reboots_that_find_it_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let id_in = |boot| open(dir.path(), [boot; 16]).unwrap()[0];
    assert_eq!([1, 2].map(id_in), [1, 2]);
    seal(dir.path(), [2; 16]).unwrap();
    // As on a full disk, no new file can be written.
    std::fs::create_dir(dir.path().join(FILE).with_extension("tmp")).unwrap();
    assert_eq!([3, 3, 4, 4].map(id_in), [2, 2, 4, 4]);
    std::fs::write(dir.path().join(FILE), b"\xff sealed").unwrap();
    assert_eq!([5, 6].map(id_in), [5, 6]);
}
