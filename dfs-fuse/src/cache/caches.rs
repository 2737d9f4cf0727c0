//! `dfs-fuse --caches`: caches that no mount uses, and their removal when they are old.

use crate::exit::{Failure, Result};
use dfs_client::cache::home::{Unused, caches, unused};
use std::path::Path;

/// Lists this user's unused caches in the default directory. Removes those unused for
/// `remove_after` days, unless they may hold unsaved data.
pub fn run(remove_after: Option<u64>) -> Result<()> {
    let caches = caches();
    for cache in unused(&caches).map_err(|e| fail("list", &caches, &e))? {
        let removed = remove_after.map_or(Ok(false), |days| cache.remove_after(days));
        let removed = removed.map_err(|e| fail("remove", &cache.folder, &e))?;
        println!("{}{}", line(&cache), if removed { ": removed" } else { "" });
    }
    Ok(())
}

fn fail(attempt: &str, dir: &Path, error: &std::io::Error) -> Failure {
    Failure::system(format!("cannot {attempt} {}: {error}", dir.display()))
}

fn line(cache: &Unused) -> String {
    let (dir, mib, days) = (cache.folder.display(), cache.bytes >> 20, cache.days());
    let line = format!("{dir}: {}, {mib} MiB, unused for {days} days", cache.source);
    match cache.precious {
        true => line + ", may hold unsaved data: mount it or inspect it",
        false => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::registry::CacheLock;
    use std::time::Duration;

    #[test]
    fn caches_that_no_mount_uses_are_found() {
        let caches = tempfile::tempdir().unwrap();
        let cache = |name: &str| {
            let dir = caches.path().join(name);
            std::fs::create_dir_all(dir.join("unsaved")).unwrap();
            let mut lock = CacheLock::take(&dir, Duration::ZERO).unwrap();
            lock.announce(|holder| holder.source = format!("{name}:/"));
            lock
        };
        let _used = cache("used");
        drop(cache("clean"));
        cache("killed").announce(|holder| holder.mountpoint = Some("/m".into()));
        drop(cache("unsaved"));
        std::fs::write(caches.path().join("unsaved/unsaved/7"), "x").unwrap();
        std::fs::create_dir(caches.path().join("run")).unwrap();
        let found = unused(caches.path()).unwrap();
        let found: Vec<_> = found.iter().map(|c| (c.source.as_str(), c.precious)).collect();
        assert_eq!(found, [("clean:/", false), ("killed:/", true), ("unsaved:/", true)]);
        assert!(unused(&caches.path().join("none")).unwrap().is_empty());
    }
}
