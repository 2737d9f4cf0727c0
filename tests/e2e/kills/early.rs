//! Changes that return before the server has them, and those that must not
//! (`docs/internals/design/delegated-directories.md`). The server is stopped while they are made.

use dfs_tests::realtime::{Realtime, keep_in_memory};
use dfs_tests::server::Server;
use dfs_tests::{wait, world};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const BACK_WITHIN: Duration = Duration::from_secs(90);

type Change = fn(&Path) -> std::io::Result<()>;

/// Makes `dir` a delegated directory with the saved files `old0` to `old3`. With real-time
/// priority, a default mount then acknowledges changes early for a second.
fn warm_up(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    // The first files reserve inode numbers and open the direct connection.
    for round in 0..12 {
        let path = dir.join(format!("old{}", round % 4));
        if round >= 4 {
            fs::remove_file(&path).unwrap();
        }
        fs::write(path, b"old").unwrap();
        File::open(dir).unwrap().sync_all().unwrap();
    }
    assert!(fs::read_dir(dir).unwrap().all(|entry| entry.unwrap().metadata().is_ok()));
}

/// Asserts that `change` does not return before the stopped server continues.
fn assert_waits(server: &Server, dir: PathBuf, what: &str, change: Change) {
    server.process().stop();
    let call = wait::start(what, move || change(&dir).unwrap());
    let returned = call.ends_within(Duration::from_millis(200));
    server.process().resume();
    assert!(returned.is_none(), "{what} returned without the server");
    call.within(BACK_WITHIN);
}

const EXCLUSIVE: [(&str, Change); 4] = [
    ("mkdir", |dir| fs::create_dir(dir.join("directory"))),
    ("O_EXCL", |dir| File::create_new(dir.join("file")).map(drop)),
    ("symlink", |dir| std::os::unix::fs::symlink("target", dir.join("symlink"))),
    ("link", |dir| fs::hard_link(dir.join("old3"), dir.join("link"))),
];

#[test]
fn regression_directory_changes_wait_for_the_server_with_dirsync() {
    const OTHERS: [(&str, Change); 3] = [
        ("create", |dir| File::create(dir.join("file")).map(drop)),
        ("unlink", |dir| fs::remove_file(dir.join("old0"))),
        ("rename", |dir| fs::rename(dir.join("old0"), dir.join("new"))),
    ];
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        for option in ["dirsync", "sync"] {
            let mount = w.mount_builder(&server, option).option(option).start();
            let _realtime = Realtime::start(&[server.process(), mount.daemon()]);
            for (what, change) in EXCLUSIVE.into_iter().chain(OTHERS) {
                let dir = mount.at(format!("{option}-{what}"));
                warm_up(&dir);
                assert_waits(&server, dir, what, change);
            }
        }
    });
}

#[test]
fn regression_exclusive_creation_waits_where_another_client_has_changed_names() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let (server, a, mut other) = w.two_mounts();
        let _realtime = Realtime::start(&[server.process(), a.daemon(), other.daemon()]);
        for (what, change) in EXCLUSIVE {
            fs::create_dir(a.at(what)).unwrap();
            fs::create_dir(other.at(what).join("theirs")).unwrap();
            // Its promises would prevent the delegation.
            other.unmount();
            warm_up(&a.at(what));
            assert_waits(&server, a.at(what), what, change);
            other.again();
        }
    });
}
