//! Changes in a tree that another mount has read (`docs/internals/design/delegated-directories.md`).

use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, keep_in_memory};
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{budget, shell, sys, wait, world};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const DIRS: usize = 3;
const FILES: usize = 8;
/// Twice the number of changes after which a client requests delegations.
const BURST: usize = 8;

fn files(mount: &Mount) -> Vec<PathBuf> {
    (0..DIRS * FILES).map(|n| mount.at(format!("t/d{}/f{n}", n % DIRS))).collect()
}

/// Like [`default_shared_tree`], with long deadlines.
fn shared_tree(w: &World) -> (Server, Mount, Mount) {
    w.lengthen_deadlines();
    default_shared_tree(w)
}

/// A writer and a reader, which has cached the whole tree.
fn default_shared_tree(w: &World) -> (Server, Mount, Mount) {
    keep_in_memory(w);
    let (server, writer, reader) = w.two_mounts();
    for file in files(&writer) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, b"old").unwrap();
    }
    for mount in [&reader, &writer] {
        assert_eq!(sys::names(&mount.at("t")).unwrap().len(), DIRS);
        for file in files(mount) {
            assert_eq!(sys::names(file.parent().unwrap()).unwrap().len(), FILES);
            assert_eq!(fs::read(file).unwrap(), b"old");
        }
    }
    (server, writer, reader)
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

/// Requests delegations with a burst of changes. Then asserts that `change` completes for each path
/// while the server is stopped, so without a round trip.
pub(crate) fn without_round_trip(
    (server, writer): (&Server, &Mount),
    paths: &[PathBuf],
    change: fn(&Path),
) {
    let _realtime = Realtime::start(&[server.process(), writer.daemon()]);
    let sync = |path: &Path| fs::File::open(path.parent().unwrap()).unwrap().sync_all().unwrap();
    for path in paths.iter().cycle().take(BURST.max(2 * paths.len())) {
        change(path);
    }
    for path in paths {
        sync(path);
        let its = path.clone();
        server.while_stopped(&format!("a change of {path:?}"), move || change(&its));
        sync(path);
    }
}

/// Makes the writer obtain delegations of `t` and everything below it.
fn take_over(server: &Server, writer: &Mount) {
    let dirs = (0..DIRS).map(|n| writer.at(format!("t/d{n}")));
    let all: Vec<PathBuf> = files(writer).into_iter().chain(dirs).chain([writer.at("t")]).collect();
    without_round_trip((server, writer), &all, |path| chmod(path, 0o700));
}

#[test]
fn sharing_attribute_changes_need_no_round_trip_despite_an_idle_reader() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        take_over(&server, &writer);
        for (n, (own, other)) in files(&writer).iter().zip(files(&reader)).enumerate() {
            let bits = 0o600 | n as u32;
            chmod(own, bits);
            assert_eq!(mode(&other), bits, "{other:?}");
        }
        let is_old = |file: &PathBuf| fs::read(file).unwrap() == b"old";
        let (are_old, calls) = budget::of(&server, || files(&reader).iter().all(is_old));
        assert!(are_old && !calls.keys().any(|op| op.contains("content")), "{calls:?}");
    });
}

#[test]
fn sharing_extended_attributes_change_without_a_round_trip() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        without_round_trip((&server, &writer), &files(&writer), |file| {
            sys::set_xattr(file, "user.a", file.as_os_str().as_encoded_bytes()).unwrap();
            assert_eq!(sys::list_xattrs(file).unwrap(), ["user.a"]);
        });
        for (own, other) in files(&writer).iter().zip(files(&reader)) {
            let value = sys::get_xattr(&other, "user.a").unwrap();
            assert_eq!(value, own.as_os_str().as_encoded_bytes());
            sys::remove_xattr(own, "user.a").unwrap();
            assert!(sys::list_xattrs(&other).unwrap().is_empty());
        }
    });
}

#[test]
fn sharing_names_change_without_a_round_trip_despite_an_idle_reader() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        without_round_trip((&server, &writer), &files(&writer), |file| {
            let other = file.with_extension("other");
            if file.exists() { fs::rename(file, other) } else { fs::rename(other, file) }.unwrap();
        });
        for dir in (0..DIRS).map(|n| format!("t/d{n}")) {
            let names = sys::names(&writer.at(&dir)).unwrap();
            assert_eq!((names.len(), names), (FILES, sys::names(&reader.at(&dir)).unwrap()));
        }
    });
}

#[test]
fn sharing_symbolic_links_need_no_round_trip_and_are_visible_at_once() {
    static CREATED: AtomicUsize = AtomicUsize::new(0);
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        fs::create_dir(writer.at("links")).unwrap();
        fs::write(writer.at("links/f"), "").unwrap();
        without_round_trip((&server, &writer), &[writer.at("links/f")], |file| {
            let link = file.with_file_name(CREATED.fetch_add(1, Ordering::Relaxed).to_string());
            symlink(file, &link).unwrap();
            lchown(&link, Some(fs::metadata(file).unwrap().uid()), None).unwrap();
            assert_eq!(fs::read_link(link).unwrap(), file);
        });
        for n in 0..20 {
            let (dir, link) = (format!("new{n}"), format!("new{n}/link"));
            fs::create_dir(writer.at(dir)).unwrap();
            symlink("../t/d0/f0", writer.at(&link)).unwrap();
            let shown = |mount: &Mount| {
                let link = fs::symlink_metadata(mount.at(&link)).unwrap();
                (link.ino(), link.mode(), link.len(), link.modified().unwrap())
            };
            assert_eq!(shown(&writer), shown(&reader));
            assert_eq!(fs::read(reader.at(&link)).unwrap(), b"old");
        }
    });
}

#[test]
fn sharing_chmod_of_a_file_with_extended_attributes_needs_no_round_trip() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        files(&writer).iter().for_each(|file| sys::set_xattr(file, "user.a", b"1").unwrap());
        without_round_trip((&server, &writer), &files(&writer), |file| chmod(file, 0o640));
        for file in files(&reader) {
            assert_eq!(
                (mode(&file), sys::get_xattr(&file, "user.a").unwrap()),
                (0o640, b"1".into())
            );
        }
    });
}

/// Like `echo x >FILE`, which closes the empty file and writes through a duplicate descriptor.
fn redirect(path: &Path, text: &str) {
    let mut duplicate = fs::File::create(path).unwrap().try_clone().unwrap();
    duplicate.write_all(text.as_bytes()).unwrap();
}

#[test]
fn sharing_shell_redirection_needs_no_round_trip_and_is_visible_at_once() {
    static CREATED: AtomicUsize = AtomicUsize::new(0);
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        without_round_trip((&server, &writer), &files(&writer)[..2], |file| {
            let n = CREATED.fetch_add(1, Ordering::Relaxed).to_string();
            redirect(&file.with_file_name(&n), &n);
        });
        for n in 0..100_u32 {
            let (dir, text) = (format!("new{n}"), n.to_string());
            fs::create_dir(writer.at(&dir)).unwrap();
            redirect(&writer.at(&dir).join("f"), &text);
            let times = |mount: &Mount| sys::look(&mount.at(&dir).join("f")).unwrap().times;
            let shown = n.is_multiple_of(2).then(|| times(&writer));
            assert_eq!(fs::read_to_string(reader.at(&dir).join("f")).unwrap(), text);
            if let Some(shown) = shown {
                assert_eq!(shown, times(&reader), "the times of {dir}/f are final");
            }
        }
    });
}

#[test]
fn sharing_file_that_is_open_elsewhere_shows_every_change() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        let (own, open) = (files(&writer), fs::File::open(&files(&reader)[0]).unwrap());
        without_round_trip((&server, &writer), &own[1..], |file| chmod(file, 0o600));
        for bits in 0o601..0o610 {
            chmod(&own[0], bits);
            assert_eq!(open.metadata().unwrap().mode() & 0o777, bits);
        }
    });
}

#[test]
fn sharing_reader_keeps_its_working_directory_and_follows_a_move() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(reader.at("t/d0"));
        let program = shell::Running::start(command);
        // The reader soon looks up its working directory, which recalls those directories.
        without_round_trip((&server, &writer), &files(&writer), |path| chmod(path, 0o700));
        assert_eq!(program.work_dir(), reader.at("t/d0"));
        fs::rename(writer.at("t/d0"), writer.at("t/moved")).unwrap();
        // The rename waits only briefly for the other mount's lookup.
        wait::until_true(LIMIT, "the new path", || program.work_dir() == reader.at("t/moved"));
    });
}

#[test]
fn sharing_write_after_an_early_change_of_times_is_newer() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        take_over(&server, &writer);
        let long_ago = nix::sys::time::TimeVal::new(1_000_000_000, 0);
        for file in files(&writer) {
            fs::write(&file, b"old").unwrap();
            nix::sys::stat::utimes(&file, &long_ago, &long_ago).unwrap();
            fs::write(&file, b"new").unwrap();
        }
        assert!(files(&reader).iter().all(|f| fs::metadata(f).unwrap().mtime() > 1_000_000_000));
    });
}

#[test]
fn sharing_saving_creates_once_and_copying_sends_no_separate_attribute_changes() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = default_shared_tree(w);
        take_over(&server, &writer);
        let total = (DIRS * FILES) as u64;
        // A file that stays open for 10 ms is created separately, and its mode set afterwards.
        let realtime = Realtime::start(&[server.process(), writer.daemon()]);
        let [saving, calls] = ["sed -i s/old/new/ t/*/* && sync .", "cp -a t u && sync ."]
            .map(|script| budget::of(&server, || shell::script(LIMIT, writer.path(), script)).1);
        drop(realtime);
        assert_eq!(["create", "rename"].map(|verb| saving[verb]), [total; 2], "{saving:?}");
        assert!(calls.get("setxattr").is_none_or(|count| *count < total / 2), "{calls:?}");
        for file in files(&reader) {
            let copy = reader.at("u").join(file.strip_prefix(reader.at("t")).unwrap());
            for file in [file, copy] {
                assert_eq!((fs::read(&file).unwrap(), mode(&file)), (b"new".to_vec(), 0o700));
            }
        }
    });
}

#[test]
fn sharing_delegated_files_show_their_changes_after_a_crash_of_the_server() {
    world::run(LIMIT, |w| {
        let (server, writer, reader) = shared_tree(w);
        take_over(&server, &writer);
        files(&writer).iter().for_each(|file| chmod(file, 0o640));
        server.kill_and_restart();
        assert!(files(&reader).iter().all(|file| mode(file) == 0o640));
    });
}
