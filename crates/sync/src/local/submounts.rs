//! The mount points inside the synced directory. Mounting and unmounting hide files without
//! deleting them, and a bind mount cannot be recognized by its device number.

use dfs_core::mountinfo;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const TABLE: &str = "/proc/self/mountinfo";

/// Each mount point relative to the directory, with the mounted directory of its file system.
type MountPoints = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// The mount points at the start of a run.
pub struct Submounts {
    root: PathBuf,
    /// Signals every change of the mount table once (proc(5)).
    table: File,
    points: MountPoints,
    has_changed: bool,
}

impl Submounts {
    /// Reads the mount points below `root`.
    pub fn read(root: &Path) -> io::Result<Submounts> {
        let (table, points) = (File::open(TABLE)?, mount_points(root)?);
        Ok(Submounts { root: root.to_owned(), table, points, has_changed: false })
    }

    /// Whether the mount points are unchanged.
    pub fn is_current(&mut self) -> bool {
        let mut table = [PollFd::new(self.table.as_fd(), PollFlags::POLLPRI)];
        if poll(&mut table, PollTimeout::ZERO) != Ok(0) {
            self.has_changed |= !mount_points(&self.root).is_ok_and(|now| now == self.points);
        }
        !self.has_changed
    }

    /// The form that the journal stores.
    pub fn encode(&self) -> Vec<u8> {
        let fields = self.points.iter().flat_map(|(point, source)| [point, source]);
        fields.flat_map(|field| field.iter().copied().chain([0])).collect()
    }

    /// The paths at which something was mounted or unmounted since `encoded` was stored.
    pub fn changed_since(&self, encoded: &[u8]) -> Vec<Vec<u8>> {
        let fields: Vec<&[u8]> = encoded.split(|byte| *byte == 0).collect();
        let pairs = fields.as_chunks().0.iter();
        let before: MountPoints =
            pairs.map(|[point, source]| (point.to_vec(), source.to_vec())).collect();
        before.symmetric_difference(&self.points).map(|(point, _)| point.clone()).collect()
    }
}

fn mount_points(root: &Path) -> io::Result<MountPoints> {
    let table = std::fs::read(TABLE)?;
    let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
    let inside = mountinfo::parse(&table).filter_map(|mount| {
        Some((bytes(mount.mountpoint.strip_prefix(root).ok()?), bytes(&mount.root)))
    });
    Ok(inside.filter(|(point, _)| !point.is_empty()).collect())
}
