//! New files renamed or linked right before another client reads them or a process is killed. These
//! calls return as soon as the request is sent (`docs/internals/design/delegated-directories.md`).

use super::scenario;
use dfs_tests::mount::Mount;
use dfs_tests::{sizes, sys, tree, wait, world};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const BACK_WITHIN: Duration = Duration::from_secs(90);

/// Writes a temporary file, then publishes it by rename or, as git does, by link and unlink.
fn store(directory: &Path, n: usize, content: &[u8]) {
    let (temp, lasting) = (directory.join(format!("tmp{}", n % 3)), directory.join(n.to_string()));
    fs::write(&temp, content).unwrap();
    match n % 2 {
        0 => fs::rename(temp, lasting).unwrap(),
        _ => {
            fs::hard_link(&temp, lasting).unwrap();
            fs::remove_file(temp).unwrap();
        }
    }
}

/// Stores a random number of files and returns that number.
fn store_some(directory: &Path, random: &mut StdRng) -> usize {
    fs::create_dir(directory).unwrap();
    let count = random.random_range(5..40);
    (0..count).for_each(|n| store(directory, n, &content(n)));
    count
}

fn content(n: usize) -> Vec<u8> {
    tree::version_bytes(n as u64, 3_000)
}

/// Asserts that all files are visible, each with exactly one link.
fn check(mount: &Mount, directory: &str, count: &usize) {
    let (directory, count) = (mount.at(directory), *count);
    wait::within(BACK_WITHIN, "read", move || {
        let mut want: Vec<String> = (0..count).map(|n| n.to_string()).collect();
        want.sort();
        assert_eq!(sys::names(&directory).unwrap(), want);
        for n in 0..count {
            let path = directory.join(n.to_string());
            assert!(fs::read(&path).unwrap() == content(n), "{n}");
            assert_eq!(fs::metadata(&path).unwrap().nlink(), 1, "{n}");
        }
    });
}

#[test]
fn new_names_are_immediately_visible_to_other_clients() {
    world::run(LIMIT, |w| scenario::while_others_read(w, store_some, check));
}

#[test]
fn kills_of_a_client_keep_just_assigned_names() {
    world::run(LIMIT, |w| scenario::kills_of_the_client(w, store_some, check));
}

#[test]
fn kills_of_the_server_keep_just_assigned_names() {
    world::run(LIMIT, |w| {
        scenario::kills_of_the_server(w, 2 * sizes::client_kills(), store_some, check);
    });
}
