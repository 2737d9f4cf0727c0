//! Crashes of the client, the server or both right after a close. Closing a new file returns as
//! soon as its commit is sent (`docs/internals/design/delegated-directories.md`).

use super::scenario;
use dfs_tests::mount::Mount;
use dfs_tests::{sizes, tree, wait, world};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const BACK_WITHIN: Duration = Duration::from_secs(90);

/// The files of one directory. Every second file is empty.
#[derive(Clone)]
struct Files {
    content: Vec<u8>,
    count: usize,
}

impl Files {
    /// Creates and closes the files, leaving the last commits in flight.
    fn close(directory: &Path, random: &mut StdRng) -> Files {
        let (content, count) = (tree::random_bytes(random, 3_000), random.random_range(10..70));
        let files = Files { content, count };
        fs::create_dir(directory).unwrap();
        for n in 0..files.count {
            fs::write(directory.join(format!("c{n}")), &files.content).unwrap();
            File::create_new(directory.join(format!("e{n}"))).unwrap();
        }
        files
    }

    /// Asserts that all files are visible with their final data and the recovery area is empty.
    fn check(mount: &Mount, directory: &str, files: &Files) {
        let (directory, files) = (mount.at(directory), files.clone());
        wait::within(BACK_WITHIN, "read", move || {
            for n in 0..files.count {
                let read = fs::read(directory.join(format!("c{n}"))).unwrap();
                assert!(read == files.content, "c{n} has {} bytes", read.len());
                assert!(fs::read(directory.join(format!("e{n}"))).unwrap().is_empty());
            }
        });
        nothing_is_put_aside(mount);
    }

    /// Like `check`, but first waits until all unsaved data is recovered.
    fn check_rescued(&self, mount: &Mount, directory: &str) {
        let path = mount.at(directory);
        let is_saved = |n| fs::read(path.join(format!("c{n}"))).is_ok_and(|c| c == self.content);
        wait::until_true(BACK_WITHIN, "unsaved data to be recovered", || {
            (0..self.count).all(is_saved)
        });
        Files::check(mount, directory, self);
    }
}

/// Asserts that the recovery area is empty.
fn nothing_is_put_aside(mount: &Mount) {
    let recovered = mount.cache().join("recovered");
    assert_eq!(fs::read_dir(&recovered).unwrap().count(), 0, "{}", recovered.display());
}

#[test]
fn kills_of_a_client_that_has_just_closed_files_show_them_to_others() {
    world::run(LIMIT, |w| scenario::kills_of_the_client(w, Files::close, Files::check));
}

#[test]
fn kills_of_the_server_lose_no_file_that_was_just_closed() {
    world::run(LIMIT, |w| {
        scenario::kills_of_the_server(w, sizes::client_kills(), Files::close, Files::check);
    });
}

#[test]
fn kills_of_both_lose_no_file_that_was_just_closed() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mut a = w.mount(&server, "a");
        let b = w.mount(&server, "b");
        let (kills, mut random) = (sizes::client_kills(), w.random(1));
        for round in 0..kills {
            let directory = format!("d{round}");
            let files = Files::close(&a.at(&directory), &mut random);
            if round % 2 == 0 {
                server.kill();
                a.kill();
            } else {
                a.kill();
                server.kill();
            }
            server.start();
            a.again();
            files.check_rescued(&a, &directory);
            files.check_rescued(&b, &directory);
        }
        w.say(format!("{kills} kills of both right after closes: nothing lost"));
    });
}

/// The next daemon replays deferred creates, except for files that were removed since.
#[test]
fn kills_of_both_do_not_resurrect_removed_files() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mut a = w.mount(&server, "a");
        let (kills, mut random) = (sizes::client_kills(), w.random(1));
        for round in 0..kills {
            let directory = format!("d{round}");
            let files = Files::close(&a.at(&directory), &mut random);
            let path = a.at(&directory);
            let gone = |n| [format!("c{n}"), format!("e{n}")].map(|name| path.join(name));
            (0..files.count).flat_map(gone).for_each(|path| fs::remove_file(path).unwrap());
            // Unlinks are asynchronous, so sync them (`docs/internals/design/delegated-directories.md`).
            File::open(&path).unwrap().sync_all().unwrap();
            server.kill();
            a.kill();
            server.start();
            a.again();
            let (directory, left) = (a.at(&directory), "removed files reappeared");
            wait::within(BACK_WITHIN, "listing", move || {
                assert_eq!(fs::read_dir(directory).unwrap().count(), 0, "{left}");
            });
            nothing_is_put_aside(&a);
        }
        w.say(format!("{kills} kills of both after removals: no file reappeared"));
    });
}
