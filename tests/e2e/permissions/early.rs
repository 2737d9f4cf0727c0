//! Changes that return before the server's reply, under root squashing and ACLs
//! (`docs/internals/design/delegated-directories.md`).

use super::calls::{ALICE, BOB, STAFF, alice, bob, mode_of, root};
use super::open_to_all;
use dfs_core::access::{Acl, Entry, Tag};
use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, keep_in_memory};
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::sys::{self, errno};
use dfs_tests::test_user::TestUser;
use dfs_tests::world::{self, World};
use dfs_tests::{budget, wait};
use nix::libc;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";
const NOBODY: u32 = 65_534;
/// A supplementary group of the user who writes.
const PROJECT: u32 = 5003;

/// A server with authentication enabled, and two hosts with the default invitation.
fn invited(w: &World) -> (Server, Mount, Mount) {
    keep_in_memory(w);
    open_to_all(&[w.dir()]);
    administer(&w.dir().join("data"), "secure");
    let server = w.server_builder().arg("--root-mode=777").start();
    let [a, b] = ["a", "b"].map(|name| {
        let code = administer(server.data(), &format!("invite {name} --host"));
        w.mount_builder(&server, name).option(format!("invite={code}")).start()
    });
    (server, a, b)
}

fn squashed(w: &World) -> (Server, Mount, Mount) {
    keep_in_memory(w);
    open_to_all(&[w.dir()]);
    let server = w.server_builder().args(["--root-squash", "--root-mode=777"]).start();
    let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
    (server, a, b)
}

fn writer() -> TestUser {
    TestUser { umask: 0o022, ..TestUser::new(ALICE, STAFF, &[PROJECT]) }
}

/// An ACL that gives `perm` to the `users`, and `others` to the owning group and everyone else.
fn acl(users: &[u32], perm: u32, others: u32) -> Vec<u8> {
    let named = users.iter().map(|uid| (Tag::User(*uid), perm));
    let rest = [(Tag::GroupObj, others), (Tag::Mask, 7), (Tag::Other, others)];
    let entries = [(Tag::UserObj, 7)].into_iter().chain(named).chain(rest);
    Acl::new(entries.map(|(tag, perm)| Entry { tag, perm }).collect()).unwrap().encode()
}

/// Creates a set-group-ID directory of Bob, in which only its ACLs let Alice write.
fn share_with_alice(dir: &Path) {
    bob().does(|| {
        fs::create_dir(dir).unwrap();
        fs::set_permissions(dir, Permissions::from_mode(0o2755)).unwrap();
        for name in [ACCESS, DEFAULT] {
            sys::set_xattr(dir, name, &acl(&[ALICE], 7, 5)).unwrap();
        }
    });
}

/// Returns when the server has every change in `dir`. Fails if it has refused one.
fn sync(dir: &Path) {
    File::open(dir).unwrap().sync_all().unwrap();
}

/// Creates and removes files until the user's creates in `dir` are deferred.
fn until_deferred(server: &Server, user: &TestUser, dir: &Path) {
    let probe = dir.join("probe");
    wait::until_true(LIMIT, "creates to be deferred", || {
        let ((), calls) = budget::of(server, || {
            user.does(|| {
                sys::names(dir).unwrap();
                fs::write(&probe, b"x").unwrap();
                fs::remove_file(&probe).unwrap();
                sync(dir);
            });
        });
        !calls.contains_key("create")
    });
}

/// Creates a file with content, the group [`PROJECT`] and mode 0640, and returns it open.
fn create_for_project(path: &Path) -> File {
    let mut file = File::create_new(path).unwrap();
    file.write_all(b"content").unwrap();
    fchown(&file, None, Some(PROJECT)).unwrap();
    file.set_permissions(Permissions::from_mode(0o640)).unwrap();
    file
}

/// The attributes and extended attributes of what [`change_names`] leaves.
fn describe(dir: &Path) -> Vec<String> {
    let one = |name: &str| {
        let path = dir.join(name);
        let value = |xattr: String| (sys::get_xattr(&path, &xattr).unwrap(), xattr);
        let xattrs: Vec<_> = sys::list_xattrs(&path).unwrap().into_iter().map(value).collect();
        format!("{name}: {:?} {xattrs:?}", sys::look(&path).unwrap().numbers)
    };
    let mut all = Vec::from([".", "file", "link", "sub", "sub/inner", "renamed"].map(one));
    all.push(format!("{:?}", sys::names(dir).unwrap()));
    all
}

/// Makes one change of each kind that can return early.
fn change_names(dir: &Path) {
    fs::write(dir.join("file"), b"content").unwrap();
    fs::hard_link(dir.join("file"), dir.join("link")).unwrap();
    fs::create_dir(dir.join("sub")).unwrap();
    fs::write(dir.join("sub/inner"), b"content").unwrap();
    fs::rename(dir.join("old"), dir.join("renamed")).unwrap();
    fs::remove_file(dir.join("removed")).unwrap();
    fs::remove_dir(dir.join("empty")).unwrap();
}

/// Changes names in a new directory while the server is stopped, and compares the result with what
/// the other mount sees afterwards.
fn change_without_the_server(
    (server, a, b): &(Server, Mount, Mount),
    user: &TestUser,
    name: &str,
    create_dir: impl Fn(&Path),
) {
    // A change waits for the server if the last reply is too old, or the connection is busy.
    let realtime = Realtime::start(&[server.process(), a.daemon()]);
    let dir = a.at(name);
    create_dir(&dir);
    until_deferred(server, user, &dir);
    user.does(|| {
        fs::create_dir(dir.join("empty")).unwrap();
        for file in ["old", "removed"] {
            fs::write(dir.join(file), b"content").unwrap();
        }
        sync(&dir);
        sys::list_xattrs(&dir.join("old")).unwrap();
    });
    let (its_user, its_dir) = (user.clone(), dir.clone());
    let seen = server.while_stopped(&format!("changes in '{name}'"), move || {
        its_user.does(|| {
            change_names(&its_dir);
            describe(&its_dir)
        })
    });
    drop(realtime);
    user.does(|| sync(&dir));
    assert_eq!(seen, user.does(|| describe(&b.at(name))));
}

fn early_changes_equal_those_of_the_server(site: &(Server, Mount, Mount)) {
    let b = &site.2;
    for (user, name, owner) in [
        (writer(), "user", format!("100644 {ALICE}:{STAFF}")),
        (root(), "root", format!("100666 {NOBODY}:{NOBODY}")),
    ] {
        let create_dir = |dir: &Path| user.does(|| fs::create_dir(dir).unwrap());
        change_without_the_server(site, &user, name, create_dir);
        assert_eq!(mode_of(&b.at(name).join("file")), owner);
    }
    change_without_the_server(site, &writer(), "acl", share_with_alice);
    let dir = b.at("acl");
    let group = bob().gid;
    assert_eq!(mode_of(&dir.join("sub")), format!("42775 {ALICE}:{group}"));
    assert_eq!(mode_of(&dir.join("sub/inner")), format!("100664 {ALICE}:{group}"));
    assert_eq!(sys::list_xattrs(&dir.join("sub")).unwrap(), [ACCESS, DEFAULT]);
    assert_eq!(sys::list_xattrs(&dir.join("sub/inner")).unwrap(), [ACCESS]);
}

#[test]
fn early_changes_of_an_invited_host_equal_those_of_the_server() {
    world::run(LIMIT, |w| {
        w.lengthen_deadlines();
        early_changes_equal_those_of_the_server(&invited(w));
    });
}

#[test]
fn early_changes_with_root_squash_equal_those_of_the_server() {
    world::run(LIMIT, |w| {
        w.lengthen_deadlines();
        early_changes_equal_those_of_the_server(&squashed(w));
    });
}

#[test]
fn budget_creates_of_an_invited_host_are_deferred_also_under_a_default_acl() {
    const FILES: u64 = 40;
    world::run(LIMIT, |w| {
        let (server, a, _b) = invited(w);
        let _realtime = Realtime::start(&[server.process(), a.daemon()]);
        alice().does(|| fs::create_dir(a.at("plain")).unwrap());
        share_with_alice(&a.at("acl"));
        for dir in [a.at("plain"), a.at("acl")] {
            until_deferred(&server, &writer(), &dir);
            let ((), calls) = budget::of(&server, || {
                writer().does(|| {
                    (0..FILES).for_each(|n| fs::write(dir.join(n.to_string()), b"x").unwrap());
                    sync(&dir);
                });
            });
            // A file that stays open for 10 ms has two commits, and is read again in between.
            let count = |op: &str| calls.get(op).copied().unwrap_or(0);
            assert!((FILES..=2 * FILES).contains(&count("commit")), "{calls:?}");
            assert!(count("create") == 0 && count("getxattrs") < FILES / 2, "{calls:?}");
            w.say(format!("{FILES} files: {calls:?}"));
        }
    });
}

type Change = fn(&Path) -> io::Result<()>;

const CHANGES: [(&str, Change); 9] = [
    ("create", |dir| File::create_new(dir.join("new")).map(drop)),
    ("mkdir", |dir| fs::create_dir(dir.join("new"))),
    ("link", |dir| fs::hard_link(dir.join("file"), dir.join("new"))),
    ("rename", |dir| fs::rename(dir.join("file"), dir.join("new"))),
    ("unlink", |dir| fs::remove_file(dir.join("file"))),
    ("rmdir", |dir| fs::remove_dir(dir.join("sub"))),
    ("chmod", |dir| fs::set_permissions(dir.join("file"), Permissions::from_mode(0o777))),
    ("setxattr", |dir| sys::set_xattr(&dir.join("file"), "user.a", b"1")),
    ("setfacl", |dir| sys::set_xattr(dir, DEFAULT, &acl(&[], 7, 7))),
];

/// The kernel lets both users pass, so only the daemon and the server can refuse them.
#[test]
fn changes_of_unpermitted_users_in_a_delegated_directory_fail_immediately() {
    world::run(LIMIT, |w| {
        let (server, a, b) = invited(w);
        let capable = TestUser { capabilities: Some(u64::MAX), ..bob() };
        for name in ["mode", "acl"] {
            let dir = a.at(name);
            writer().does(|| {
                fs::create_dir(&dir).unwrap();
                if name == "acl" {
                    // The mode becomes 0777.
                    sys::set_xattr(&dir, ACCESS, &acl(&[BOB, NOBODY], 5, 7)).unwrap();
                }
            });
            until_deferred(&server, &writer(), &dir);
            writer().does(|| {
                fs::write(dir.join("file"), b"content").unwrap();
                fs::create_dir(dir.join("sub")).unwrap();
            });
            for user in [root(), capable.clone()] {
                for (what, change) in CHANGES {
                    // A refusal drops the cached directory, without which no change is early.
                    until_deferred(&server, &writer(), &dir);
                    let result = user.does(|| change(&dir)).map_err(errno);
                    let is_refused = matches!(result, Err(libc::EACCES | libc::EPERM));
                    assert!(is_refused, "{what} by user {} with {name}: {result:?}", user.uid);
                }
            }
            sync(&dir);
            assert_eq!(sys::names(&b.at(name)).unwrap(), ["file", "sub"]);
            assert_eq!(mode_of(&b.at(name).join("file")), format!("100644 {ALICE}:{STAFF}"));
        }
    });
}

#[test]
fn new_files_of_an_invited_host_keep_their_mode_and_group_when_it_is_killed() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = invited(w);
        for name in ["0", "1", "2"] {
            let dir = a.at(name);
            writer().does(|| fs::create_dir(&dir).unwrap());
            until_deferred(&server, &writer(), &dir);
            writer().does(|| drop(create_for_project(&dir.join("closed"))));
            let open = writer().does(|| create_for_project(&dir.join("open")));
            a.kill_and_detach();
            drop(open);
            a.again();
            for path in [dir.join("open"), b.at(name).join("open"), b.at(name).join("closed")] {
                assert_eq!(mode_of(&path), format!("100640 {ALICE}:{PROJECT}"), "{path:?}");
            }
        }
    });
}

#[test]
fn deferred_create_of_an_invited_host_survives_a_kill_of_the_server() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = invited(w);
        for (name, kills_client) in [("server", false), ("both", true)] {
            let dir = a.at(name);
            writer().does(|| fs::create_dir(&dir).unwrap());
            until_deferred(&server, &writer(), &dir);
            server.process().stop();
            let mut file = writer().does(|| File::create(dir.join("file")).unwrap());
            if kills_client {
                a.kill_and_detach();
                drop(file);
                server.kill_and_restart();
                a.again();
            } else {
                server.kill_and_restart();
                file.write_all(b"content").unwrap();
                file.sync_all().unwrap();
                assert_eq!(fs::read(b.at(name).join("file")).unwrap(), b"content");
            }
            for path in [dir.join("file"), b.at(name).join("file")] {
                assert_eq!(mode_of(&path), format!("100644 {ALICE}:{STAFF}"), "{path:?}");
            }
        }
    });
}
