//! Corrupt data in server objects or in the client's cache is never returned to a reader.

use dfs_tests::{tree, world};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const LENGTH: usize = 3_000_000;

/// Flips a bit in every sixteenth block of each file under `directory` that holds test data. Returns
/// the number of files corrupted.
fn flip_bits(directory: &Path) -> usize {
    let hurt: Vec<PathBuf> = tree::containing(directory, b"version 0000");
    for path in &hurt {
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        let bytes = std::fs::read(path).unwrap();
        let mut at = 0;
        // Corrupt only file data. Headers and checksums have their own tests.
        while let Some(found) = find(&bytes[at..], b"version 0000") {
            at += found;
            file.write_all_at(&[bytes[at + 3] ^ 0x40], at as u64 + 3).unwrap();
            at += 16 * 4096;
            if at >= bytes.len() {
                break;
            }
        }
    }
    hurt.len()
}

fn find(bytes: &[u8], what: &[u8]) -> Option<usize> {
    bytes.windows(what.len()).position(|window| window == what)
}

#[test]
fn rot_in_an_object_is_an_error_and_never_served() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        let hurt = flip_bits(&server.data().join("objects"));
        assert!(hurt > 0, "no object holds the content");
        let error = std::fs::read(b.at("f")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(nix::libc::EIO), "{error}");
        // The writer's cached copy is intact.
        assert_eq!(tree::version_of(&std::fs::read(a.at("f")).unwrap()), Ok(1));
        assert!(server.is_alive());
        w.say(format!("{hurt} objects corrupted, EIO and no wrong data"));
    });
}

#[test]
fn rot_in_the_cache_is_fetched_again() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let mut b = w.mount(&server, "b");
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        assert_eq!(tree::version_of(&std::fs::read(b.at("f")).unwrap()), Ok(1));
        // Unmount so that none of the file's pages remain in memory.
        b.unmount();
        let hurt = flip_bits(b.cache());
        assert!(hurt > 0, "no cache file holds the content");
        b.again();
        assert_eq!(tree::version_of(&std::fs::read(b.at("f")).unwrap()), Ok(1));
        w.say(format!("{hurt} cache files corrupted, refetched intact from the server"));
    });
}
