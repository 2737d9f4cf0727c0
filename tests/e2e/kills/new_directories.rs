//! Directory trees created right before another client reads them or a process is killed. `mkdir`
//! returns as soon as the request is sent (`docs/internals/design/delegated-directories.md`).

use super::scenario;
use dfs_tests::mount::Mount;
use dfs_tests::{sizes, tree, wait, world};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const BACK_WITHIN: Duration = Duration::from_secs(90);

/// A tree, keyed by relative path. Directories map to `None`.
type ExpectedTree = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// Creates a random tree, placing each entry in one of the directories created so far.
fn make(directory: &Path, random: &mut StdRng) -> ExpectedTree {
    fs::create_dir(directory).unwrap();
    let (mut dirs, mut made) = (vec![PathBuf::new()], ExpectedTree::new());
    for n in 0..random.random_range(5..40) {
        let path = dirs[random.random_range(0..dirs.len())].join(format!("n{n}"));
        if random.random_bool(0.5) {
            fs::create_dir(directory.join(&path)).unwrap();
            dirs.push(path.clone());
            made.insert(path, None);
        } else {
            let content = tree::version_bytes(n, 2_000);
            fs::write(directory.join(&path), &content).unwrap();
            made.insert(path, Some(content));
        }
    }
    made
}

fn read(directory: &Path, within: &Path, found: &mut ExpectedTree) {
    for entry in fs::read_dir(directory.join(within)).unwrap() {
        let path = within.join(entry.unwrap().file_name());
        if directory.join(&path).is_dir() {
            read(directory, &path, found);
            found.insert(path, None);
        } else {
            let content = fs::read(directory.join(&path)).unwrap();
            found.insert(path, Some(content));
        }
    }
}

/// Asserts that the mount shows exactly this tree.
fn check(mount: &Mount, directory: &str, made: &ExpectedTree) {
    let directory = mount.at(directory);
    let found = wait::within(BACK_WITHIN, "read", move || {
        let mut found = ExpectedTree::new();
        read(&directory, Path::new(""), &mut found);
        found
    });
    let paths = |made: &ExpectedTree| made.keys().cloned().collect::<Vec<_>>();
    assert_eq!(paths(&found), paths(made));
    assert!(found == *made, "a file has other content");
}

#[test]
fn new_directories_are_immediately_visible_to_other_clients() {
    world::run(LIMIT, |w| scenario::while_others_read(w, make, check));
}

#[test]
fn kills_of_a_client_keep_just_created_directories() {
    world::run(LIMIT, |w| scenario::kills_of_the_client(w, make, check));
}

#[test]
fn kills_of_the_server_keep_just_created_directories() {
    world::run(LIMIT, |w| scenario::kills_of_the_server(w, 2 * sizes::client_kills(), make, check));
}

#[test]
fn regression_restarted_server_does_not_wait_for_the_delegations_of_a_lapsed_client() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let mut gone = w.mount(&server, "gone");
        let made = make(&gone.at("tree"), &mut w.random(0));
        fs::File::open(gone.at("tree")).unwrap().sync_all().unwrap();
        gone.kill_and_detach();
        let has_lapsed = || {
            let log = fs::read_to_string(w.dir().join("server.log")).unwrap();
            log.contains("session lapsed")
        };
        wait::until_true(BACK_WITHIN, "the session to lapse", has_lapsed);
        assert!(server.stop().success());
        server.start();
        check(&w.mount(&server, "reader"), "tree", &made);
    });
}
