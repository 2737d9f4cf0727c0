//! Server outages: which calls wait, which time out and which are served from the cache (PROTOCOL
//! 2.3, 5.4).

use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, keep_in_memory};
use dfs_tests::server::SHORT_SESSION;
use dfs_tests::{shell, sys, wait, world};
use nix::libc;
use nix::sys::signal::Signal;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(120);
/// Recovery time: a reconnect, plus the server's grace period if other clients are missing.
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// The bound guaranteed by PROTOCOL 5.4.
const INTERRUPTED_WITHIN: Duration = Duration::from_millis(200);
/// After 2 s a call counts as waiting for an unreachable server. The rest is margin.
const NOTICED_WITHIN: Duration = Duration::from_millis(2500);

#[test]
fn gone_hard_mount_waits_and_resumes() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let file = sys::open(&a.at("f"), libc::O_RDWR | libc::O_CREAT).unwrap();
        file.write_all_at(b"before ", 0).unwrap();
        server.kill();
        file.write_all_at(b"after", 7).unwrap();
        let (path, other) = (a.at("made"), b.at("made too"));
        let make = wait::start("mkdir", move || std::fs::create_dir(path).unwrap());
        let make_other = wait::start("mkdir", move || std::fs::create_dir(other).unwrap());
        let save = wait::start("fsync", move || file.sync_all().unwrap());
        make.must_wait(Duration::from_secs(5));
        make_other.must_wait(Duration::ZERO);
        save.must_wait(Duration::ZERO);
        let back = Instant::now();
        server.start();
        make.within(BACK_WITHIN);
        make_other.within(BACK_WITHIN);
        save.within(BACK_WITHIN);
        let took = back.elapsed();
        assert_eq!(std::fs::read(b.at("f")).unwrap(), b"before after");
        assert!(b.at("made").is_dir() && a.at("made too").is_dir());
        w.say(format!("2 mkdir and 1 fsync waited, done {took:.1?} after the server came back"));
    });
}

#[test]
fn gone_hard_mount_resumes_after_the_session_term() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let file = sys::open(&a.at("f"), libc::O_RDWR | libc::O_CREAT).unwrap();
        file.write_all_at(b"unsaved", 0).unwrap();
        let path = a.at("f");
        server.kill();
        wait::pause(SHORT_SESSION * 3 / 2);
        let look = wait::start("stat after the term", move || sys::look(&path).unwrap());
        let save = wait::start("fsync", move || file.sync_all().unwrap());
        save.must_wait(Duration::from_secs(1));
        server.start();
        save.within(BACK_WITHIN);
        look.within(BACK_WITHIN);
        assert_eq!(std::fs::read(b.at("f")).unwrap(), b"unsaved");
        w.say("more than a session term without a server, nothing lost");
    });
}

#[test]
fn gone_soft_mount_fails_in_the_stated_time() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount_builder(&server, "a").option("soft=5").start();
        std::fs::create_dir(a.at("d")).unwrap();
        server.kill();
        let path = a.at("d/new");
        let (error, took) = wait::start("mkdir", move || std::fs::create_dir(path).unwrap_err())
            .timed_within(Duration::from_secs(20));
        assert_eq!(sys::errno(error), libc::EIO);
        assert!(took > Duration::from_secs(3), "EIO after {took:?}");
        assert!(took < Duration::from_secs(9), "EIO after {took:?}");
        server.start();
        let path = a.at("d/newer");
        wait::within(BACK_WITHIN, "mkdir", move || {
            wait::until_true(BACK_WITHIN, "mkdir after the server is back", || {
                std::fs::create_dir(&path).is_ok()
            })
        });
        // A hung server accepts the request but never replies.
        server.process().stop();
        let path = a.at("hung");
        let (error, hung) = wait::start("create", move || std::fs::File::create(path).unwrap_err())
            .timed_within(Duration::from_secs(30));
        server.process().resume();
        assert_eq!(sys::errno(error), libc::EIO);
        assert!(hung < Duration::from_secs(12), "EIO after {hung:?}");
        w.say(format!("soft=5 gave EIO after {took:.1?} and {hung:.1?}, and works again"));
    });
}

/// The `soft` timeout does not apply to a lock wait while the server is responsive.
#[test]
fn soft_mount_waits_for_a_lock_longer_than_for_a_server() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let (a, b) =
            (w.mount(&server, "a"), w.mount_builder(&server, "b").option("soft=3").start());
        std::fs::write(a.at("f"), "x").unwrap();
        let held = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        rustix::fs::flock(&held, rustix::fs::FlockOperation::LockExclusive).unwrap();
        let path = b.at("f");
        let waiting = wait::start("flock", move || {
            let file = sys::open(&path, libc::O_RDWR).unwrap();
            rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)
        });
        // Longer than both the `soft` timeout and the lease renewal interval.
        assert!(waiting.ends_within(Duration::from_secs(12)).is_none(), "it did not wait");
        drop(held);
        waiting.within(LIMIT).unwrap();
        w.say("soft=3 waited 12 s for a lock");
    });
}

#[test]
fn regression_lock_ends_if_a_soft_mount_releases_it_during_an_outage() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server_builder().env(("DFS_TEST_TIMERS", "session=3s")).start();
        let (a, b) =
            (w.mount(&server, "a"), w.mount_builder(&server, "b").option("soft=2").start());
        std::fs::write(a.at("f"), "x").unwrap();
        let held = sys::open(&b.at("f"), libc::O_RDONLY).unwrap();
        sys::try_record_lock(&held, false).unwrap();
        server.process().stop();
        // From then on, requests time out before they are sent.
        wait::until_true(LIMIT / 2, "the mount to give up", || {
            let _failed = std::fs::create_dir(b.at("d"));
            b.log().contains("the session lease ran out")
        });
        sys::record_unlock(&held).unwrap_err();
        server.process().resume();
        // Until then, the server would revoke the lock for any other client.
        wait::until_true(LIMIT / 2, "the mount to return", || std::fs::read(b.at("f")).is_ok());
        let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        wait::until_true(BACK_WITHIN, "the lock to end", || {
            sys::try_record_lock(&file, true).is_ok()
        });
    });
}

/// Returns how long a process blocked in a call on `mount` survives `signal`. Requires
/// [`Realtime`].
fn interrupted(mount: &Mount, signal: Signal, name: &str) -> Duration {
    // A script's background jobs ignore SIGINT, and their children inherit that.
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", "mkdir"]).arg(mount.at(name));
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = shell::Running::start(command);
    wait::pause(Duration::from_millis(500));
    assert!(child.is_running(), "mkdir {name} did not wait");
    let sent = Instant::now();
    child.signal(signal);
    let status = child.end_within(Duration::from_secs(10));
    assert!(!status.success(), "mkdir {name} succeeded");
    sent.elapsed()
}

#[test]
fn gone_signals_end_blocked_calls() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount(&server, "a");
        sys::names(a.path()).unwrap();
        server.kill();
        let realtime = Realtime::start(&[a.daemon()]);
        let mut times = Vec::new();
        for round in 0..3 {
            for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGKILL] {
                times.push(interrupted(&a, signal, &format!("{signal}{round}")));
            }
        }
        drop(realtime);
        times.sort();
        let middle = times[times.len() / 2];
        assert!(
            middle < INTERRUPTED_WITHIN,
            "half of the calls took {middle:?} or more: {times:?}"
        );
        server.start();
        let path = a.at("after");
        wait::within(BACK_WITHIN, "mkdir", move || std::fs::create_dir(path).unwrap());
        w.say(format!("{} blocked calls ended by signals, median {middle:.0?}", times.len()));
    });
}

/// A hung server does not refuse connections, so the client learns of it only by timeout.
#[test]
fn gone_signals_end_calls_accepted_by_a_hung_server() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount(&server, "a");
        std::fs::create_dir(a.at("before")).unwrap();
        let _realtime = Realtime::start(&[a.daemon()]);
        server.process().stop();
        let took = interrupted(&a, Signal::SIGINT, "hung");
        assert!(took < NOTICED_WITHIN, "{took:?}");
        server.process().resume();
        let path = a.at("after");
        wait::within(BACK_WITHIN, "mkdir", move || std::fs::create_dir(path).unwrap());
        w.say(format!("a blocked call ended {took:.0?} after its signal"));
    });
}

/// A killed process closes its files after the signal is delivered. That close must not block.
#[test]
fn gone_killed_writer_exits_immediately() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount(&server, "a");
        let mut writer = Command::new("sh");
        writer.args(["-c", "exec 3>f; head -c 100000 /dev/zero >&3; : > ready; read go"]);
        writer.current_dir(a.path());
        let mut writer = shell::Running::start_with_input(writer);
        wait::until_true(LIMIT, "a written file", || a.at("ready").exists());
        server.process().stop();
        writer.signal(Signal::SIGKILL);
        writer.end_within(Duration::from_secs(5));
        server.process().resume();
        wait::until_true(LIMIT, "the written data", || {
            std::fs::read(a.at("f")).is_ok_and(|read| read.len() == 100_000)
        });
        w.say("a killed writer exits while the server hangs, and its data is saved");
    });
}

/// Lets a shell run into its wait, and asserts that `signal` ends it within `limit`.
fn ends_waiting(mut shell: shell::Running, signal: Signal, limit: Duration) {
    shell.input("go\n");
    wait::pause(Duration::from_secs(1));
    assert!(shell.is_running(), "the shell did not wait for {signal}");
    shell.signal(signal);
    assert_eq!(shell.end_within(limit).signal(), Some(signal as i32));
}

#[test]
fn lease_waits_end_with_a_signal_too() {
    /// Less than the 15 s after which the server revokes the lease of a stopped holder.
    const LEASE_HELD_FOR: Duration = Duration::from_secs(10);
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server_builder().long_session().start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        std::fs::write(a.at("g"), b"x").unwrap();
        // Spawn before opening files here: exec closes the inherited descriptors, which commits.
        let [locker, appender] = ["exec 3<>g; exec flock 3", "echo y >> f"].map(|script| {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("read go; {script}")]).current_dir(b.path());
            shell::Running::start_with_input(command)
        });
        let locked = sys::open(&a.at("g"), libc::O_RDWR).unwrap();
        rustix::fs::flock(&locked, rustix::fs::FlockOperation::LockExclusive).unwrap();
        ends_waiting(locker, Signal::SIGTERM, BACK_WITHIN);
        let held = std::fs::File::create(a.at("f")).unwrap();
        held.write_all_at(b"x", 0).unwrap();
        sys::look(&b.at("f")).unwrap();
        a.daemon().stop();
        ends_waiting(appender, Signal::SIGKILL, LEASE_HELD_FOR);
        a.daemon().resume();
        w.say("signals ended the waits for a lock and a lease that were still held");
    });
}

#[test]
fn gone_cached_paths_are_still_served() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let a = w.mount(&server, "a");
        for name in 0..10 {
            std::fs::write(a.at(format!("f{name}")), vec![7; 50_000]).unwrap();
        }
        let look = move |root: std::path::PathBuf| {
            assert_eq!(sys::names(&root).unwrap().len(), 10);
            for name in 0..10 {
                let path = root.join(format!("f{name}"));
                sys::look(&path).unwrap();
                assert_eq!(std::fs::read(&path).unwrap().len(), 50_000);
            }
            nix::sys::statvfs::statvfs(&root).unwrap();
        };
        look(a.path().to_path_buf());
        server.kill();
        let root = a.path().to_path_buf();
        let ((), took) = wait::start("ls, df, cat", move || look(root)).timed_within(BACK_WITHIN);
        server.start();
        w.say(format!("ls, stat, read of 10 files and df without a server: {took:.0?}"));
    });
}

/// Tools such as `df` and `ls` stat the mount's root. That must not block after lease expiry.
#[test]
fn gone_server_does_not_block_stat_of_the_mount_point() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let a = w.mount(&server, "a");
        server.kill();
        wait::pause(SHORT_SESSION * 3 / 2);
        let (above, path) = (w.dir().to_path_buf(), a.path().display().to_string());
        let look = wait::start("df and ls", move || {
            // This mount table has no other dfs mount, and `-t` skips mounts of other types.
            let shown = shell::script(LIMIT, &above, "df -t fuse.dfs; ls -la --color=always .");
            assert!(shown.contains(&path) && shown.contains("mnt-a"), "{shown}");
        });
        // A call that waits for the server would never return on this hard mount.
        let ((), took) = look.timed_within(BACK_WITHIN);
        server.start();
        w.say(format!("df and ls of the parent directory took {took:.1?}"));
    });
}

#[test]
fn regression_outdated_attributes_of_the_mount_point_grant_no_access() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        let as_user = |script: &str| {
            let (dir, script) = (w.dir().to_owned(), format!("setpriv --reuid=4321 {script} 2>&1"));
            wait::start("a user", move || shell::describe(&shell::try_script(LIMIT, &dir, &script)))
        };
        shell::script(LIMIT, b.path(), "echo secret >f; setfattr -n user.a -v secret .; sync . f");
        let scripts = ["cat mnt-a/f", "ls mnt-a", "getfattr -n user.a mnt-a", "env -C mnt-a true"];
        for script in scripts {
            assert!(!as_user(script).within(LIMIT).contains("denied"), "{script}");
        }
        shell::script(LIMIT, b.path(), "chmod 700 .; sync .");
        server.kill();
        let waiting = scripts.map(as_user);
        let (dir, script) = (w.dir().to_owned(), "cat mnt-a/f; ls mnt-a");
        let root = wait::start("root", move || shell::script(LIMIT, &dir, script));
        assert!(as_user("df mnt-a").within(LIMIT).contains("Mounted on"));
        assert!(as_user("sh -c ': <mnt-a'").within(LIMIT).contains("temporarily unavailable"));
        server.start();
        assert_eq!(root.within(LIMIT), "secret\nf\n");
        for printed in waiting.map(|it| it.within(LIMIT)) {
            assert!(printed.contains("Permission denied"), "{printed}");
        }
        drop(a);
    });
}

#[test]
fn regression_handled_signal_does_not_fail_an_exclusive_creation() {
    const SCRIPT: &str = "import os, signal, sys; signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1); os.open(sys.argv[1], os.O_CREAT | os.O_EXCL)
signal.setitimer(signal.ITIMER_REAL, 0)";
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let mut command = Command::new(dfs_fixtures::require_program("python3"));
        command.args(["-Ic", SCRIPT]).arg(a.at("f"));
        assert!(a.path().is_dir() && !a.at("f").exists() && !b.at("f").exists());
        server.process().stop();
        let creator = wait::start("the program", move || shell::output_within(LIMIT, command));
        creator.must_wait(NOTICED_WITHIN * 2);
        server.process().resume();
        let output = creator.within(LIMIT);
        assert!(output.status.success(), "{}", shell::describe(&output));
        assert!(b.at("f").exists());
    });
}

#[test]
fn regression_stores_of_a_process_that_is_killed_during_their_write_back_are_saved() {
    const SCRIPT: &str =
        "import mmap, sys; file = open('f', 'r+b'); open('../opened', 'w'); input()
pages = mmap.mmap(file.fileno(), 0); pages[:3] = b'new'; open('../stored', 'w'); input()
pages.flush()";
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        shell::script(LIMIT, b.path(), "echo old >f; sync f");
        let mut command = Command::new(dfs_fixtures::require_program("python3"));
        command.args(["-Ic", SCRIPT]).current_dir(a.path());
        let mut program = shell::Running::start_with_input(command);
        wait::until_true(LIMIT, "the open", || w.dir().join("opened").exists());
        // The write-back then needs the lease.
        shell::script(LIMIT, b.path(), "echo more >>f; sync f");
        program.input("\n");
        wait::until_true(LIMIT, "the store", || w.dir().join("stored").exists());
        server.process().stop();
        program.input("\n");
        wait::pause(Duration::from_secs(1));
        program.signal(Signal::SIGKILL);
        wait::pause(NOTICED_WITHIN);
        server.process().resume();
        program.end_within(LIMIT);
        let is_saved = || std::fs::read(b.at("f")).unwrap() == b"new\nmore\n";
        wait::until_true(BACK_WITHIN, "the store is saved", is_saved);
    });
}

/// A revalidation that fails because the server is down must not invalidate kernel dentries.
#[test]
fn regression_gone_server_leaves_working_directories_on_soft_mounts() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount_builder(&server, "a").option("soft=2").start();
        let work_dir = a.at("d/in");
        std::fs::create_dir_all(&work_dir).unwrap();
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(&work_dir);
        let program = shell::Running::start(command);
        server.kill();
        let path = work_dir.clone();
        wait::within(LIMIT, "an error", move || {
            wait::until_true(LIMIT, "an error", || {
                std::fs::metadata(&path).is_err_and(|e| sys::errno(e) == libc::EIO)
            });
        });
        assert_eq!(program.work_dir(), work_dir);
        server.start();
        wait::until_true(BACK_WITHIN, "the server", || std::fs::metadata(&work_dir).is_ok());
        assert_eq!(program.work_dir(), work_dir);
        std::fs::write(work_dir.join("f"), "text").unwrap();
    });
}
