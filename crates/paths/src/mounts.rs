//! Finds local dfs mounts in the mount table. Never accesses a mount point, because the mount or its
//! server may hang.

use crate::address::{self, Source};
use crate::path;
use dfs_core::mountinfo::{self, Mounted};
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The table of mounts (proc(5)).
const TABLE: &str = "/proc/self/mountinfo";
/// The source of the overlay mount of `dfs txn run`.
pub const TXN_VIEW: &str = "dfs-txn";

/// A dfs mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount point.
    pub at: PathBuf,
    /// The server and the mounted directory on it.
    pub source: Source,
    /// The directory within the mounted file system that appears at `at`: `/` unless bind-mounted.
    pub root: PathBuf,
    /// Device number, `major:minor`.
    pub device: String,
    /// The user who mounted it.
    pub uid: u32,
}

impl Mount {
    fn of(mounted: Mounted) -> Option<Mount> {
        if mounted.fstype != mountinfo::FSTYPE {
            return None;
        }
        let source = address::parse(mounted.source.to_str()?).ok()?;
        let root = mounted.root.strip_prefix("/").ok()?;
        let here = path::join(&source.here, root.as_os_str().as_bytes());
        let uid = mounted.super_options.split(',').find_map(|o| o.strip_prefix("user_id="));
        Some(Mount {
            at: mounted.mountpoint,
            source: Source { here, ..source },
            root: mounted.root,
            device: mounted.device,
            uid: uid.and_then(|uid| uid.parse().ok()).unwrap_or_default(),
        })
    }

    /// Converts a path from the mount's root to a local path, if it is visible here.
    pub fn local_path(&self, path: &[u8]) -> Option<PathBuf> {
        let below = Path::new(OsStr::from_bytes(path)).strip_prefix(&self.root).ok()?;
        // Avoid a trailing slash on the mount point itself.
        Some(self.at.join(below).components().collect())
    }

    /// Converts a path from the server's root to one from the mount's root; empty if it is outside.
    pub fn path_in_mount(&self, path: &[u8]) -> Vec<u8> {
        let path = Path::new(OsStr::from_bytes(path));
        let below = path.strip_prefix(OsStr::from_bytes(&self.source.here));
        let below = below.map(|below| self.root.join(below).components().collect::<PathBuf>());
        below.map_or(Vec::new(), |path| path.into_os_string().into_vec())
    }

    /// The server directory that corresponds to the local `path`, which must be in this mount.
    pub fn source_of(&self, path: &Path) -> Option<Source> {
        let below = path.strip_prefix(&self.at).ok()?.as_os_str().as_bytes();
        Some(Source { here: path::join(&self.source.here, below), ..self.source.clone() })
    }
}

/// The server directory that a local path lexically corresponds to, if the path is in a dfs mount
/// or in the overlay that `dfs txn run` has put on one.
pub fn source_at(table: &[u8], path: &Path) -> Option<Source> {
    let mounts = mountinfo::parse(table).filter(|mount| mount.source != TXN_VIEW);
    innermost(mounts, path)?.source_of(path)
}

/// The dfs mount that lexically contains a path.
pub fn at(table: &[u8], path: &Path) -> Option<Mount> {
    innermost(mountinfo::parse(table), path)
}

/// The innermost mount wins. Among mounts on the same directory, the last one wins.
fn innermost(mounts: impl Iterator<Item = Mounted>, path: &Path) -> Option<Mount> {
    let innermost = mounts
        .filter(|mount| path.starts_with(&mount.mountpoint))
        .max_by_key(|mount| mount.mountpoint.as_os_str().len())?;
    Mount::of(innermost)
}

/// All dfs mounts. A file system that is mounted in several places is listed once.
fn all(table: &[u8]) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = Vec::new();
    for mount in mountinfo::parse(table).filter_map(Mount::of) {
        if !mounts.iter().any(|known| known.device == mount.device) {
            mounts.push(mount);
        }
    }
    mounts
}

/// Selects the mount of `path`, else that of the current directory, else all. With `named` and no
/// `path`, selects all mounts of that server, regardless of the current directory.
pub fn select(path: Option<&Path>, named: Option<&str>) -> Vec<Mount> {
    choose(&table(), &current_dir(), path, named)
}

/// Returns the server to query along with these mounts, and whether it must reply.
///
/// The server is that of a mount selected by path, or else `server`. It need not reply if the user
/// did not name it and only other servers are mounted.
pub fn server_to_query<'a>(
    mounts: &'a [Mount],
    server: &'a str,
    path: Option<&Path>,
    named: Option<&str>,
) -> (&'a str, bool) {
    match mounts {
        [mount] if path.is_some() && named.is_none() => (&mount.source.server, true),
        [] => (server, true),
        mounts => {
            let is_mounted = mounts.iter().any(|mount| mount.source.server == server);
            (server, named.is_some() || is_mounted)
        }
    }
}

/// All mounts.
pub fn all_mounts() -> Vec<Mount> {
    all(&table())
}

fn choose(table: &[u8], cwd: &Path, path: Option<&Path>, named: Option<&str>) -> Vec<Mount> {
    if let Some(path) = path {
        return at(table, &path::lexical(cwd, path)).into_iter().collect();
    }
    if let Some(mount) = at(table, cwd).filter(|_| named.is_none()) {
        return vec![mount];
    }
    let is_meant = |mount: &Mount| named.is_none_or(|server| mount.source.server == server);
    all(table).into_iter().filter(is_meant).collect()
}

/// The contents of the mount table; empty if it cannot be read.
pub fn table() -> Vec<u8> {
    std::fs::read(TABLE).unwrap_or_default()
}

/// The current directory, obtained without accessing any file system.
pub fn current_dir() -> PathBuf {
    // The link also shows a directory that was removed, so its mount is still found.
    std::env::current_dir().or_else(|_| std::fs::read_link("/proc/self/cwd")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
        40 22 0:40 / /mnt/a rw shared:7 - fuse.dfs host:7441:/home rw,user_id=1000,group_id=1000\n\
        41 40 0:41 / /mnt/a/usb rw - vfat /dev/sdb rw\n\
        42 22 0:40 /ann /srv rw - fuse.dfs host:7441:/home rw,user_id=1000\n\
        43 22 0:43 / /mnt/b rw - fuse.dfs other rw,user_id=0\n";

    fn chosen(cwd: &str, path: Option<&str>, named: Option<&str>) -> Vec<String> {
        let mounts = choose(TABLE, Path::new(cwd), path.map(Path::new), named);
        mounts.into_iter().map(|mount| mount.at.display().to_string()).collect()
    }

    #[test]
    fn path_argument_takes_precedence_over_current_directory() {
        assert_eq!(chosen("/mnt/a/x", None, None), ["/mnt/a"]);
        assert_eq!(chosen("/mnt/a/x", Some("../../b"), None), ["/mnt/b"]);
        assert_eq!(chosen("/mnt/a", Some("usb/x"), None), [""; 0]);
        assert_eq!(chosen("/", None, None), ["/mnt/a", "/mnt/b"]);
        assert_eq!(chosen("/mnt/a", None, Some("other:7440")), ["/mnt/b"]);
        assert_eq!(chosen("/", None, Some("none:7440")), [""; 0]);
    }

    #[test]
    fn default_server_is_optional_if_only_others_are_mounted() {
        let (all, here) = (all(TABLE), "127.0.0.1:7440");
        let beside = |mounts, path: Option<&str>, named| {
            server_to_query(mounts, here, path.map(Path::new), named)
        };
        assert_eq!(beside(&all, None, None), (here, false));
        assert_eq!(beside(&all, None, Some(here)), (here, true));
        assert_eq!(beside(&[], None, None), (here, true));
        assert_eq!(beside(&all[..1], None, None), (here, false));
        assert_eq!(beside(&all[..1], Some("/mnt/a"), None), ("host:7441", true));
    }

    #[test]
    fn mount_reports_its_owner_and_translates_paths() {
        let mount = at(TABLE, Path::new("/srv/x")).unwrap();
        assert_eq!((mount.uid, mount.device.as_str()), (1000, "0:40"));
        assert_eq!(mount.source_of(Path::new("/srv/x/y")).unwrap().here, b"home/ann/x/y");
        assert_eq!(mount.local_path(b"/ann/x"), Some("/srv/x".into()));
        assert_eq!(mount.local_path(b"/bob"), None);
        assert_eq!(mount.path_in_mount(b"home/ann/x"), b"/ann/x");
        assert_eq!(mount.path_in_mount(b"home/bob"), b"");
        let mount = at(TABLE, Path::new("/mnt/b")).unwrap();
        assert_eq!((mount.uid, mount.local_path(b"/")), (0, Some("/mnt/b".into())));
    }
}
