//! Local paths of a mount: its cache, and the record through which helpers find its daemon.

use crate::command::cli::MountArgs;
use crate::exit::{Failure, Result};
use crate::options::CACHE_MIN;
use dfs_client::cache::home::{absolute_env, caches};
use nix::sys::statvfs::statvfs;
use nix::unistd::{User, geteuid};
use siphasher::sip::SipHasher13;
use std::fs::DirBuilder;
use std::hash::Hasher;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The cache of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheLocation {
    /// The cache directory, which exists.
    pub cache: PathBuf,
    /// Its size limit in bytes.
    pub cache_bytes: u64,
    /// The log of a daemon.
    pub log_file: PathBuf,
}

/// Chooses and creates the cache directory (mode 0700).
pub fn choose(args: &MountArgs, mountpoint: &Path) -> Result<CacheLocation> {
    let options = &args.options;
    let cache = match &options.cache {
        Some(cache) => cache.clone(),
        None => default_cache(&caches(), args, mountpoint),
    };
    let fail = |e: &dyn std::fmt::Display| {
        Failure::system(format!("cannot use cache directory {}: {e}", cache.display()))
    };
    let hint = if options.cache.is_none() { ": choose one with cache=DIR" } else { "" };
    make_private(&cache).map_err(|e| fail(&format!("{e}{hint}")))?;
    if cache.canonicalize().map_err(|e| fail(&e))?.starts_with(mountpoint) {
        return Err(fail(&"it is below the mount point"));
    }
    let cache_bytes = match options.cache_bytes {
        Some(bytes) => bytes,
        None => {
            let disk = statvfs(&cache).map_err(|e| fail(&e))?;
            default_bytes(disk.blocks(), disk.blocks_available(), disk.fragment_size())
        }
    };
    let log_file = options.log_file.clone().unwrap_or_else(|| cache.join("log/dfs-fuse.log"));
    Ok(CacheLocation { cache, cache_bytes, log_file })
}

/// The default cache for a source and mount point, independent of the source's spelling. A cache
/// that an earlier release created for this spelling, or with a trailing slash, is reused.
fn default_cache(caches: &Path, args: &MountArgs, mountpoint: &Path) -> PathBuf {
    let canonical = &args.source.canonical;
    let of = |source: &str| caches.join(hash(&[source.as_bytes(), path_bytes(mountpoint)]));
    let earlier = [of(canonical), of(&args.source_text), of(&format!("{canonical}/"))];
    earlier.into_iter().find(|cache| cache.exists()).unwrap_or_else(|| of(canonical))
}

/// A tenth of the disk, at most half of what is free, at least [`CACHE_MIN`].
fn default_bytes(blocks: u64, available: u64, block_bytes: u64) -> u64 {
    (blocks / 10).min(available / 2).saturating_mul(block_bytes).max(CACHE_MIN)
}

/// The file that maps a mount point to its daemon's cache.
pub fn record(mountpoint: &Path) -> PathBuf {
    runtime_directory().join(hash(&[path_bytes(mountpoint)]))
}

/// The paths of a user's [`record`] in the usual environments: with and without a login session.
/// A helper's own environment can differ from the daemon's, and umount(8) removes `HOME`.
pub(super) fn usual_records(mountpoint: &Path) -> Vec<PathBuf> {
    let uid = geteuid();
    if uid.is_root() {
        return Vec::new();
    }
    let in_session = PathBuf::from(format!("/run/user/{uid}/dfs"));
    let in_home = User::from_uid(uid).ok().flatten().map(|user| user.dir.join(".cache/dfs/run"));
    let name = hash(&[path_bytes(mountpoint)]);
    [in_session].into_iter().chain(in_home).map(|dir| dir.join(&name)).collect()
}

/// Creates the directory in which mounts record their locks.
pub(crate) fn lock_records() -> std::io::Result<PathBuf> {
    let dir = runtime_directory().join("locks");
    make_private(&dir).map(|()| dir)
}

fn runtime_directory() -> PathBuf {
    if geteuid().is_root() {
        return PathBuf::from("/run/dfs");
    }
    absolute_env("XDG_RUNTIME_DIR").map_or_else(|| caches().join("run"), |dir| dir.join("dfs"))
}

/// Creates a directory and its parents, accessible only to the owner.
pub fn make_private(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| {
        // The failure concerns the deepest directory that exists, or the file in its place.
        match dir.ancestors().find(|path| path.symlink_metadata().is_ok()) {
            Some(path) if path != dir => {
                std::io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            }
            _ => error,
        }
    })
}

fn path_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// 16 hexadecimal digits that stay the same across versions of this program.
fn hash(parts: &[&[u8]]) -> String {
    let mut hasher = SipHasher13::new();
    for part in parts {
        hasher.write(part);
        hasher.write_u8(0);
    }
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn args(options: &str) -> MountArgs {
        let line = ["dfs-fuse", "h:1", "/mnt", "-o", options].map(std::ffi::OsString::from);
        match crate::command::cli::parse(line).unwrap() {
            crate::command::cli::Invocation::Mount(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn cache_folder_is_private_and_outside_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let cache = dir.path().join("a/b");
        let args = args(&format!("cache={},cache_size=1g", cache.display()));
        let place = choose(&args, Path::new("/mnt")).unwrap();
        assert_eq!((place.cache_bytes, &place.cache), (1 << 30, &cache));
        assert_eq!(place.log_file, cache.join("log/dfs-fuse.log"));
        assert_eq!(std::fs::metadata(&cache).unwrap().permissions().mode() & 0o777, 0o700);
        let failure = choose(&args, &dir.path().canonicalize().unwrap()).unwrap_err();
        assert!(failure.message.contains("below the mount point"), "{failure}");
    }

    #[test]
    fn cache_is_the_same_for_every_spelling_of_a_source() {
        let dir = tempfile::tempdir().unwrap();
        let at = |source: &str| {
            let line = ["dfs-fuse", source, "/mnt"].map(std::ffi::OsString::from);
            let crate::command::cli::Invocation::Mount(args) =
                crate::command::cli::parse(line).unwrap()
            else {
                panic!("{source}: no mount");
            };
            default_cache(dir.path(), &args, Path::new("/mnt"))
        };
        let plain = dir.path().join(hash(&[b"h:7440/a", b"/mnt"]));
        for source in ["h:7440/a", "h:/a", "h/a/", "h:7440:/a", "H:7440//a"] {
            assert_eq!(at(source), plain, "{source}");
        }
        let slash = dir.path().join(hash(&[b"h:7440/a/", b"/mnt"]));
        std::fs::create_dir(&slash).unwrap();
        assert_eq!((at("h:7440/a/"), at("h:/a")), (slash.clone(), slash));
    }

    #[test]
    fn default_size_is_sensible_for_the_disk() {
        let gib = 1 << 30;
        assert_eq!(default_bytes(100 * gib, 90 * gib, 1), 10 * gib);
        assert_eq!(default_bytes(100 * gib, 4 * gib, 1), 2 * gib);
        assert_eq!(default_bytes(100, 100, 4096), CACHE_MIN);
    }

    #[test]
    fn hash_is_stable_and_keeps_parts_apart() {
        assert_eq!(hash(&[b"host:2000", b"/mnt"]), hash(&[b"host:2000", b"/mnt"]));
        assert_ne!(hash(&[b"ab", b"c"]), hash(&[b"a", b"bc"]));
        assert_eq!(hash(&[b"x"]).len(), 16);
        // Changing this value would orphan all existing caches.
        assert_eq!(hash(&[b"host:2000", b"/mnt"]), "083a27c19e248b09");
    }
}
