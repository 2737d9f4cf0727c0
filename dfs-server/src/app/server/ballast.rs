//! A file that holds disk space back until the disk is full.
//!
//! Starting and deleting both write to a database before they free anything. The server's own
//! writes leave room for that, but another program can fill the disk completely.

use crate::storage::datadir::{FORMAT_FILE, FREE_MIN};
use crate::storage::disk::Space;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "free-space.reserve";
const SIZE: u64 = FREE_MIN;
/// A running server releases the file below this many available bytes.
const RELEASE_BELOW: u64 = SIZE / 4;
/// The file is created when this many bytes are available.
const CREATE_FROM: u64 = SIZE * 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// With this many available bytes the disk is checked rarely, so that an idle server stays asleep.
const AMPLE: u64 = 4 << 30;
const AMPLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Releases the file if a start needs the space.
pub fn make_room_to_start(data: &Path) {
    if data.join(FORMAT_FILE).exists() && available(data).is_some_and(|bytes| bytes < FREE_MIN) {
        release(data);
    }
}

/// Creates or releases the file, according to the available space.
pub fn adjust(data: &Path) {
    match available(data) {
        Some(..RELEASE_BELOW) => release(data),
        Some(CREATE_FROM..) => create(data),
        _ => {}
    }
}

/// Calls [`adjust`] until the process ends.
pub async fn keep_adjusting(data: PathBuf) {
    loop {
        let is_ample = available(&data).is_some_and(|bytes| bytes >= AMPLE);
        tokio::time::sleep(if is_ample { AMPLE_CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        adjust(&data);
    }
}

fn available(data: &Path) -> Option<u64> {
    Space::of(data).ok().map(|space| space.available)
}

fn create(data: &Path) {
    let path = data.join(FILE);
    if fs::metadata(&path).is_ok_and(|file| file.len() == SIZE) {
        return;
    }
    let flags = rustix::fs::FallocateFlags::empty();
    let created = dfs_private::options().write(true).create(true).truncate(false).open(&path);
    let allocated = created.and_then(|file| Ok(rustix::fs::fallocate(file, flags, 0, SIZE)?));
    if let Err(error) = allocated {
        tracing::debug!(path = %path.display(), %error, "cannot reserve disk space");
    }
}

fn release(data: &Path) {
    if fs::remove_file(data.join(FILE)).is_ok() {
        let data = data.display();
        tracing::warn!(%data, "the disk is full: released the space reserved for deleting files");
    }
}
