//! Linux processes and threads: their status, mount tables and descriptor tables.

pub(crate) mod inner_mounts;
pub mod isolated;
pub mod mountinfo;
pub mod task_status;
pub(crate) mod working_directories;

use std::path::PathBuf;

/// The directories in `/proc` of all visible processes.
fn directories() -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(|it| it.parse::<u32>().is_ok()))
        .map(|entry| entry.path())
}
