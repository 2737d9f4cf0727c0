//! The mounts of this machine, found and asked without touching them: a mount, or its server, may hang.

mod ask;

pub use ask::{ask, ask_all};

use crate::path;
use crate::source::{self, Source};
use dfs_core::mountinfo::{self, Mounted};
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The table of mounts (proc(5)).
const TABLE: &str = "/proc/self/mountinfo";
/// The source of the overlay mount of `dfs txn run`.
pub const TXN_VIEW: &str = "dfs-txn";

/// A mount of ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// Where.
    pub at: PathBuf,
    /// What: its server, and which directory there.
    pub source: Source,
    /// The directory of its file system that is shown there: `/` but for `mount --bind`.
    pub root: PathBuf,
    /// Device number, `major:minor`.
    pub device: String,
    /// Who mounted it.
    pub uid: u32,
}

impl Mount {
    fn of(mounted: Mounted) -> Option<Mount> {
        if mounted.fstype != mountinfo::FSTYPE {
            return None;
        }
        let source = source::parse(mounted.source.to_str()?).ok()?;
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

    /// Where on this machine a path is that begins at the root of the mount, if it can be seen here.
    pub fn path_here(&self, path: &[u8]) -> Option<PathBuf> {
        let below = Path::new(OsStr::from_bytes(path)).strip_prefix(&self.root).ok()?;
        // Without a slash behind the mount point itself.
        Some(self.at.join(below).components().collect())
    }

    /// The other way: a path from the root of the server's tree as the mount has it. What lies outside is empty.
    pub fn path_there(&self, path: &[u8]) -> Vec<u8> {
        let path = Path::new(OsStr::from_bytes(path));
        let below = path.strip_prefix(OsStr::from_bytes(&self.source.here));
        let below = below.map(|below| self.root.join(below).components().collect::<PathBuf>());
        below.map_or(Vec::new(), |path| path.into_os_string().into_vec())
    }

    /// The directory of the server's tree that `path` is, which lies in this mount.
    pub fn source_of(&self, path: &Path) -> Option<Source> {
        let below = path.strip_prefix(&self.at).ok()?.as_os_str().as_bytes();
        Some(Source { here: path::join(&self.source.here, below), ..self.source.clone() })
    }
}

/// The directory of a server's tree that a path leads to, by its text, if it lies in one of ours or
/// in the view that `dfs txn run` has put over one.
pub fn source_at(table: &[u8], path: &Path) -> Option<Source> {
    let mounts = mountinfo::parse(table).filter(|mount| mount.source != TXN_VIEW);
    innermost(mounts, path)?.source_of(path)
}

/// The mount that a path lies in, by its text, if that is one of ours.
pub fn at(table: &[u8], path: &Path) -> Option<Mount> {
    innermost(mountinfo::parse(table), path)
}

/// The innermost mount counts, and of several on one directory the last.
fn innermost(mounts: impl Iterator<Item = Mounted>, path: &Path) -> Option<Mount> {
    let innermost = mounts
        .filter(|mount| path.starts_with(&mount.mountpoint))
        .max_by_key(|mount| mount.mountpoint.as_os_str().len())?;
    Mount::of(innermost)
}

/// All mounts of ours; one that is shown in several places stands for them.
fn all(table: &[u8]) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = Vec::new();
    for mount in mountinfo::parse(table).filter_map(Mount::of) {
        if !mounts.iter().any(|known| known.device == mount.device) {
            mounts.push(mount);
        }
    }
    mounts
}

/// Which mounts are meant: that of `path`, else that of the current directory, else all. `named`: those of
/// this server only, wherever one stands.
pub fn meant(path: Option<&Path>, named: Option<&str>) -> Vec<Mount> {
    choose(&table(), &current_dir(), path, named)
}

/// Which server to look at beside these mounts, `server` if nothing else says so: that of the mount that was
/// asked for by its path. And whether it has to answer: not if it is that of this machine, nobody named it, and
/// only others are mounted.
pub fn server_beside<'a>(
    mounts: &'a [Mount],
    server: &'a str,
    (path, named): (Option<&Path>, Option<&str>),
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
pub fn everywhere() -> Vec<Mount> {
    all(&table())
}

fn choose(table: &[u8], cwd: &Path, path: Option<&Path>, named: Option<&str>) -> Vec<Mount> {
    let one = match path {
        Some(path) => return at(table, &path::lexical(cwd, path)).into_iter().collect(),
        None => at(table, cwd).filter(|_| named.is_none()),
    };
    match one {
        Some(mount) => vec![mount],
        None => {
            let is_meant = |mount: &Mount| named.is_none_or(|server| mount.source.server == server);
            all(table).into_iter().filter(is_meant).collect()
        }
    }
}

/// The table of mounts; empty if there is none.
pub fn table() -> Vec<u8> {
    std::fs::read(TABLE).unwrap_or_default()
}

/// The current directory, as the kernel knows it: no file system is asked.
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
    fn mount_of_a_path_wins_over_that_one_stands_in() {
        assert_eq!(chosen("/mnt/a/x", None, None), ["/mnt/a"]);
        assert_eq!(chosen("/mnt/a/x", Some("../../b"), None), ["/mnt/b"]);
        assert_eq!(chosen("/mnt/a", Some("usb/x"), None), [""; 0]);
        assert_eq!(chosen("/", None, None), ["/mnt/a", "/mnt/b"]);
        assert_eq!(chosen("/mnt/a", None, Some("other:7440")), ["/mnt/b"]);
        assert_eq!(chosen("/", None, Some("none:7440")), [""; 0]);
    }

    #[test]
    fn server_of_this_machine_need_not_run_where_others_are_mounted() {
        let (all, here) = (all(TABLE), "127.0.0.1:7440");
        let beside = |mounts, path: Option<&str>, named| {
            server_beside(mounts, here, (path.map(Path::new), named))
        };
        assert_eq!(beside(&all, None, None), (here, false));
        assert_eq!(beside(&all, None, Some(here)), (here, true));
        assert_eq!(beside(&[], None, None), (here, true));
        assert_eq!(beside(&all[..1], None, None), (here, false));
        assert_eq!(beside(&all[..1], Some("/mnt/a"), None), ("host:7441", true));
    }

    #[test]
    fn mount_knows_who_made_it_and_where_its_paths_lead() {
        let mount = at(TABLE, Path::new("/srv/x")).unwrap();
        assert_eq!((mount.uid, mount.device.as_str()), (1000, "0:40"));
        assert_eq!(mount.source_of(Path::new("/srv/x/y")).unwrap().here, b"home/ann/x/y");
        assert_eq!(mount.path_here(b"/ann/x"), Some("/srv/x".into()));
        assert_eq!(mount.path_here(b"/bob"), None);
        assert_eq!(mount.path_there(b"home/ann/x"), b"/ann/x");
        assert_eq!(mount.path_there(b"home/bob"), b"");
        let mount = at(TABLE, Path::new("/mnt/b")).unwrap();
        assert_eq!((mount.uid, mount.path_here(b"/")), (0, Some("/mnt/b".into())));
    }
}
