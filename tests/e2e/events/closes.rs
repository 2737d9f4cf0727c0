//! A finished file raises `IN_CLOSE_WRITE` or `IN_MOVED_TO`, and an unfinished one does not.

use super::{LIMIT, STEP, Watch, expect, watcher};
use crate::cluster::Engines;
use dfs_tests::mount::Mount;
use dfs_tests::restarts::Keeper;
use dfs_tests::server::{Server, free_address};
use dfs_tests::world::World;
use dfs_tests::{programs, shell, world};
use nix::fcntl::{AT_FDCWD, AtFlags};
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

/// Each script writes at most one file, because the closes of different files have no order.
const SCRIPTS: [&str; 14] = [
    "echo 1 >w/small",
    ": >w/empty",
    "echo 2 >>w/small",
    "echo 3 >w/small",
    "dd if=/dev/zero of=w/large bs=1M count=3 conv=fsync",
    "cp w/large w/copy",
    // Each command closes a duplicate of the descriptor.
    "{ /bin/echo 1; sync w/log; /bin/echo 2; sync w/log; /bin/echo 3; } >w/log",
    "echo 4 | dd of=w/new conv=fsync; mv w/new w/small",
    "echo 5 | dd of=w/mode conv=fsync; chmod 600 w/mode",
    "sh -c 'exec 3>w/killed; echo 6 >&3; sync w/killed; kill -9 $$' || true",
    "echo 7 | dd of=other/in conv=fsync; mv other/in w",
    "mv w/in other",
    "mkdir other/dir; sync other; mv other/dir w",
    "rm w/copy",
];

/// Creates the directories `w` and `other`, and watches `w` on a new mount.
fn watch_inbox(w: &World, server: &Server, writer: &Mount) -> (Mount, Watch) {
    shell::script(STEP, writer.path(), "mkdir -m 777 w other; sync .");
    let mount = watcher(w, server);
    let watch = Watch::new(&[&mount.at("w")]);
    (mount, watch)
}

/// Creates a file and saves a part of it, which must raise no close.
fn begin_file(watch: &Watch, writer: &Mount, name: &str) -> File {
    let mut file = File::create(writer.at(format!("w/{name}"))).unwrap();
    file.write_all(b"half").unwrap();
    file.sync_all().unwrap();
    expect(watch, writer, "true", &format!("{name} CREATE, {name} MODIFY"));
    file
}

fn compare_with_the_local_disk(options: &'static str, is_watched_by_user: bool) {
    world::run(LIMIT, move |w| {
        let (server, local) = (w.server(), w.subdirectory("local"));
        let b = w.mount_builder(&server, "b").option(options).start();
        shell::script(STEP, b.path(), "mkdir -m 777 w other; sync .");
        shell::script(STEP, &local, "mkdir w other");
        let builder = w.mount_builder(&server, "a").option("events");
        let a = if is_watched_by_user { builder.by_user() } else { builder }.start();
        let watch = Watch::new(&[&a.at("w")]);
        let local_watch = Watch::new(&[&local.join("w")]);
        for script in SCRIPTS {
            let mut events = Vec::new();
            shell::script(STEP, &local, script);
            local_watch.read_into(&mut events);
            expect(&watch, &b, script, &events.join(", "));
        }
    });
}

#[test]
fn events_are_those_of_the_local_disk() {
    compare_with_the_local_disk("mode=close", false);
}

#[test]
fn events_of_a_strict_writer_on_a_user_mount_are_those_of_the_local_disk() {
    compare_with_the_local_disk("mode=strict", true);
}

#[test]
fn regression_file_that_is_renamed_before_its_close_arrives_with_its_data() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        fs::create_dir(b.at("w")).unwrap();
        for (n, from) in ["new", "w/new", "new", "w/new"].into_iter().enumerate() {
            let (mut file, data) = (File::create(b.at(from)).unwrap(), vec![7; 10 << (5 * n)]);
            file.write_all(&data).unwrap();
            fs::rename(b.at(from), b.at(format!("w/{n}"))).unwrap();
            assert!(fs::read(a.at(format!("w/{n}"))).unwrap() == data, "file {n}");
        }
        fs::create_dir_all(b.at("job/sub")).unwrap();
        let mut file = File::create(b.at("job/sub/f")).unwrap();
        file.write_all(b"text").unwrap();
        fs::rename(b.at("job"), b.at("w/job")).unwrap();
        assert_eq!(fs::read(a.at("w/job/sub/f")).unwrap(), b"text");
    });
}

#[test]
fn regression_periodic_commit_and_fsync_are_not_a_close() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let b = w.mount(&server, "b");
        let (a, watch) = watch_inbox(w, &server, &b);
        let first = begin_file(&watch, &b, "f");
        let mut second = File::options().append(true).open(b.at("w/f")).unwrap();
        second.write_all(b" and the rest").unwrap();
        assert_eq!(watch.settle(&b, |seen| !seen.is_empty()), "f MODIFY");
        drop(first);
        expect(&watch, &b, "ln w/f w/link", "link CREATE");
        expect(&watch, &b, "rm w/link", "link DELETE, f ATTRIB");
        drop(second);
        expect(&watch, &b, "true", "f CLOSE_WRITE");
        assert_eq!(fs::read(a.at("w/f")).unwrap(), b"half and the rest");

        let mut options = File::options();
        let mut unnamed =
            options.write(true).custom_flags(nix::libc::O_TMPFILE).open(b.at("w")).unwrap();
        unnamed.write_all(b"text").unwrap();
        let path = format!("/proc/self/fd/{}", unnamed.as_raw_fd());
        let follow = AtFlags::AT_SYMLINK_FOLLOW;
        nix::unistd::linkat(AT_FDCWD, path.as_str(), AT_FDCWD, &b.at("w/named"), follow).unwrap();
        expect(&watch, &b, "true", "named CREATE");
        drop(unnamed);
        expect(&watch, &b, "true", "named CLOSE_WRITE");
    });
}

/// Closes one file while `server` is down, and one after `recover` has brought a server back.
fn close_around_an_outage(server: &Server, watch: &Watch, writer: &Mount, recover: impl FnOnce()) {
    let [during, after] = ["during", "after"].map(|name| begin_file(watch, writer, name));
    server.kill();
    drop(during);
    recover();
    let events = watch.settle(writer, |seen| seen.iter().any(|it| it == "during CLOSE_WRITE"));
    assert!(events.contains("during CLOSE_WRITE") && !events.contains("after"), "{events}");
    drop(after);
    watch.until("after CLOSE_WRITE");
}

#[test]
fn close_is_raised_across_a_restart_of_the_server() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let b = w.mount(&server, "b");
        let (_a, watch) = watch_inbox(w, &server, &b);
        close_around_an_outage(&server, &watch, &b, || server.start());
    });
}

#[test]
fn failover_keeps_the_closes() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let first = engines.name_server(w, "first").long_session().start();
        let second = engines.name_server(w, "second").long_session().start_standby();
        let _stores = ["store0", "store1", "store2"].map(|name| engines.store(w, name));
        let both = format!("{},{}", first.source(), second.source());
        let mount = |name| w.mount_builder(&first, name).source(&both);
        let b = mount("b").start();
        shell::script(STEP, b.path(), "mkdir w; sync .");
        let a = mount("a").option("events").start();
        close_around_an_outage(&first, &Watch::new(&[&a.at("w")]), &b, || ());
    });
}

#[test]
fn lapse_of_the_writing_mount_is_a_close() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let mut b = w.mount(&server, "b");
        let (_a, watch) = watch_inbox(w, &server, &b);
        let file = File::create(b.at("w/f")).unwrap();
        file.sync_all().unwrap();
        b.kill_and_detach();
        watch.until("f CLOSE_WRITE");
    });
}

#[test]
fn file_stays_open_across_a_restart_of_the_writing_daemon() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let b = w.mount_builder(&server, "b").option("restart").start();
        let (_a, watch) = watch_inbox(w, &server, &b);
        let (file, keeper) = (begin_file(&watch, &b, "f"), Keeper::of(&b));
        keeper.kill();
        keeper.until_served();
        expect(&watch, &b, "true", "");
        drop(file);
        expect(&watch, &b, "true", "f CLOSE_WRITE");
    });
}

#[test]
fn finished_file_is_announced_once_however_it_arrives() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("curl");
        let http = free_address();
        let server = w.server_builder().arg(format!("--http-listen={http}")).start();
        let b = w.mount(&server, "b");
        let (_a, watch) = watch_inbox(w, &server, &b);
        let prepare = "mkdir tree; echo 1 >small; : >empty; head -c 9M /dev/zero >large";
        shell::script(STEP, w.dir(), prepare);
        let (program, source) = (programs::ours("dfs"), server.source());
        let functions = format!(
            "export HOME=$PWD XDG_STATE_HOME=$PWD; dfs() {{ {program:?} --server {source} \"$@\"; }}
             http() {{ curl -fsS --noproxy '*' -T $1 http://{http}/v1/files/w/$2; }}"
        );
        for (name, script) in [
            ("small", "dfs put small /w/small"),
            ("small", "dfs put large /w/small"),
            ("large", "dfs put large /w/large"),
            ("empty", "dfs put empty /w/empty"),
            ("copy", "dfs cp /w/large /w/copy"),
            ("moved", "dfs put small /other/f; dfs mv /other/f /w/moved"),
            ("link", "echo ln /w/large /w/link | dfs txn -"),
            ("txn", "echo put small /w/txn | dfs txn -"),
            ("txn0", "echo put empty /w/txn0 | dfs txn -"),
            ("copy", "dfs rm /w/copy; dfs trash restore /w/copy"),
            ("http", "http large http"),
            ("http0", "http empty http0"),
            ("synced", "cp small tree/synced; dfs sync --once --direction upload --remote /w tree"),
        ] {
            shell::script(STEP, w.dir(), &format!("{functions}\n{script}"));
            let ends = ["CLOSE_WRITE", "MOVED_TO"].map(|kind| format!("{name} {kind}"));
            let events = watch.settle(&b, |seen| seen.iter().any(|it| ends.contains(it)));
            let own = Vec::from_iter(events.split(", ").filter(|it| !it.ends_with("ATTRIB")));
            let first_end = own.iter().position(|it| ends.iter().any(|end| end == it));
            assert_eq!(first_end.map(|at| at + 1), Some(own.len()), "{script}: {events}");
        }
    });
}
