//! `O_TMPFILE` and birth times, seen from two mounts.

use dfs_tests::secured::administer;
use dfs_tests::test_user::TestUser;
use dfs_tests::{shell, sys, tree, world};
use nix::libc;
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(240);

/// Links an open file into the namespace.
pub fn link(file: &File, to: &Path) -> io::Result<()> {
    let from = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(CWD, from, CWD, to, AtFlags::SYMLINK_FOLLOW)?)
}

#[test]
fn unnamed_file_survives_a_restart_and_appears_complete_when_linked() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        let content = tree::version_bytes(1, 300_000);
        let create = |mount: &Path| {
            let mut file = sys::open(mount, libc::O_RDWR | libc::O_TMPFILE).unwrap();
            file.write_all(&content[..1000]).and_then(|()| file.sync_all()).unwrap();
            file
        };
        let (named, mut early) = ([create(a.path()), create(strict.path())], create(a.path()));
        let _never_named = create(a.path());
        assert_eq!(sys::names(b.path()).unwrap(), [""; 0]);
        early.write_all(&content[1000..]).unwrap();
        link(&early, &a.at("early")).unwrap();
        assert!(fs::read(b.at("early")).unwrap() == content);
        drop(early);
        server.kill_and_restart();
        for (mut file, to) in named.into_iter().zip([a.at("one"), strict.at("two")]) {
            file.write_all(&content[1000..]).unwrap();
            link(&file, &to).unwrap();
        }
        assert_eq!(sys::names(b.path()).unwrap(), ["early", "one", "two"]);
        for name in ["early", "one", "two"] {
            assert!(fs::read(b.at(name)).unwrap() == content, "{name}");
        }
    });
}

/// The server authorizes access to an inode by its path, and an unnamed file has none.
#[test]
fn unnamed_file_is_written_and_linked_with_authentication_enabled() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let mount = |name: &str, rights: &str| {
            let invitation = administer(server.data(), &format!("invite {name} {rights}"));
            w.mount_builder(&server, name).option(format!("invite={invitation}")).start()
        };
        let (admin, content) = (mount("admin", "--root"), tree::version_bytes(1, 300_000));
        shell::script(LIMIT, admin.path(), "mkdir -m 700 home; chown 1:1 home; mkdir -m 755 other");
        let clients = [
            ("user", "--as daemon", 0, "home"),
            ("host", "--host", 1, "home"),
            ("scoped", "--as daemon --path /home", 0, ""),
        ];
        for (name, rights, uid, home) in clients {
            let (client, caller) = (mount(name, rights), TestUser::new(uid, uid, &[]));
            let create = |dir| sys::open(&client.at(dir), libc::O_RDWR | libc::O_TMPFILE);
            let mut file = caller.does(|| create(home)).unwrap();
            file.write_all(&content[..1000]).and_then(|()| file.sync_all()).unwrap();
            server.kill_and_restart();
            caller.does(|| {
                file.write_all(&content[1000..]).unwrap();
                if !home.is_empty() {
                    assert_eq!(sys::errno(create("other").unwrap_err()), libc::EACCES, "{name}");
                    let refused = link(&file, &client.at("other/f")).unwrap_err();
                    assert_eq!(sys::errno(refused), libc::EACCES, "{name}");
                }
                link(&file, &client.at(home).join(name)).unwrap();
            });
            let linked = admin.at("home").join(name);
            assert!(fs::read(&linked).unwrap() == content, "{name}");
            assert_eq!(linked.metadata().unwrap().uid(), 1, "{name}");
        }
    });
}

#[test]
fn birth_time_is_the_same_on_every_mount_and_never_moves() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let mut file = File::create(a.at("f")).unwrap();
        let new = file.metadata().unwrap();
        let born = new.created().unwrap();
        assert_eq!(born, new.modified().unwrap());
        file.write_all(b"later").and_then(|()| file.set_modified(UNIX_EPOCH)).unwrap();
        drop(file);
        fs::rename(b.at("f"), b.at("g")).unwrap();
        for mount in [&a, &b] {
            assert_eq!(mount.at("g").metadata().unwrap().created().unwrap(), born);
        }
    });
}
