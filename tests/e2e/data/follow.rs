//! Open readers follow new versions, or stay on theirs with `reads=snapshot` (PROTOCOL 4.3).

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::realtime::keep_in_memory;
use dfs_tests::{shell, sys, wait, world};
use nix::libc;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// With a long session, no cache timeout can show a new version within this time.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);
/// An appender commits after 1 s, other writers after 5 s.
const APPENDED_WITHIN: Duration = Duration::from_secs(3);
const LINES: usize = 5;

#[test]
fn follow_tail_prints_a_line_soon_after_it_is_published() {
    world::run(Duration::from_secs(180), |w| {
        keep_in_memory(w);
        let server = w.server_builder().long_session().start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        std::fs::write(a.at("log"), b"first\n").unwrap();
        let printed = w.dir().join("printed");
        let mut command = Command::new("tail");
        // FUSE has no inotify from other machines: tail must poll, as on NFS.
        command.args(["-n", "+1", "---disable-inotify", "-s", "0.1", "-f"]).arg(b.at("log"));
        command.stdin(Stdio::null()).stdout(std::fs::File::create(&printed).unwrap());
        let mut tail = shell::Running::start(command);
        let shows = |line: &str| std::fs::read_to_string(&printed).unwrap().contains(line);
        wait::until_true(SHOWN_WITHIN, "tail to start", || shows("first"));
        let mut slowest = Duration::ZERO;
        let mut publish = |line: String, how: &str, written: Instant, limit: Duration| {
            wait::until_true(limit, &format!("{line} published by {how}"), || shows(&line));
            slowest = slowest.max(written.elapsed());
        };
        for number in 0..LINES {
            let mut file = sys::open(&a.at("log"), libc::O_WRONLY | libc::O_APPEND).unwrap();
            writeln!(file, "close {number}").unwrap();
            drop(file);
            publish(format!("close {number}\n"), "close", Instant::now(), SHOWN_WITHIN);
        }
        let mut file = sys::open(&a.at("log"), libc::O_WRONLY | libc::O_APPEND).unwrap();
        for number in 0..LINES {
            writeln!(file, "fsync {number}").unwrap();
            file.sync_all().unwrap();
            publish(format!("fsync {number}\n"), "fsync", Instant::now(), SHOWN_WITHIN);
        }
        for number in 0..LINES {
            writeln!(file, "open {number}").unwrap();
            publish(
                format!("open {number}\n"),
                "the append timer",
                Instant::now(),
                APPENDED_WITHIN,
            );
        }
        assert!(tail.is_running());
        drop(tail);
        w.say(format!("{} lines shown by tail -f, slowest {slowest:.0?}", 3 * LINES));
    });
}

#[test]
fn follow_reader_moves_and_snapshot_reader_stays() {
    world::run(Duration::from_secs(120), |w| {
        let server = w.server_builder().long_session().start();
        let writer = w.mount(&server, "a");
        let follow = w.mount(&server, "b");
        let snapshot = w.mount_builder(&server, "c").option("reads=snapshot").start();
        let old = vec![b'o'; 300_000];
        let new = vec![b'n'; 300_000];
        std::fs::write(writer.at("f"), &old).unwrap();
        let following = std::fs::File::open(follow.at("f")).unwrap();
        let staying = std::fs::File::open(snapshot.at("f")).unwrap();
        let read = |file: &std::fs::File| {
            let mut bytes = vec![0; 300_000];
            file.read_exact_at(&mut bytes, 0).unwrap();
            bytes
        };
        assert!(read(&following) == old && read(&staying) == old);
        std::fs::write(writer.at("f"), &new).unwrap();
        wait::until_true(SHOWN_WITHIN, "follow", || read(&following) == new);
        for _ in 0..50 {
            assert!(read(&staying) == old, "a snapshot moved");
        }
        assert!(std::fs::read(snapshot.at("f")).unwrap() == new, "a new open on the same mount");
        assert!(read(&staying) == old, "a snapshot moved at another open");
        w.say("one reader followed, one stayed on its version over 51 reads");
    });
}

#[test]
fn snapshot_reader_keeps_a_version_it_has_not_read_yet() {
    world::run(Duration::from_secs(180), |w| {
        let server = w.server();
        let writer = w.mount(&server, "a");
        let snapshot = w.mount_builder(&server, "b").option("reads=snapshot").start();
        let length = 24 << 20;
        std::fs::write(writer.at("f"), vec![b'o'; length]).unwrap();
        let staying = std::fs::File::open(snapshot.at("f")).unwrap();
        for round in 0..3u8 {
            std::fs::write(writer.at("f"), vec![b'0' + round; length]).unwrap();
        }
        let mut bytes = vec![0; length];
        staying.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == vec![b'o'; length], "bytes of another version");
        w.say("24 MiB of a version that was replaced three times before it was read");
    });
}

/// The zeros after EOF in the last cached page must not be returned once the file has grown.
#[test]
fn regression_reader_of_a_growing_file_never_sees_zeros_past_its_old_end() {
    const VERSIONS: usize = 400;
    world::run(Duration::from_secs(200), |w| {
        let (_server, a, b) = w.two_mounts();
        let mut log = File::options().create(true).append(true).open(a.at("log")).unwrap();
        log.write_all(b"x").unwrap();
        log.sync_all().unwrap();
        let reader = File::open(b.at("log")).unwrap();
        let writer = wait::start("append", move || {
            for _ in 0..VERSIONS {
                log.write_all(&[b'x'; 100]).unwrap();
                log.sync_all().unwrap();
            }
        });
        let (mut looks, mut bytes) = (0, Vec::new());
        while bytes.len() <= VERSIONS * 100 {
            bytes = vec![0; reader.metadata().unwrap().len() as usize];
            let length = reader.read_at(&mut bytes, 0).unwrap();
            assert!(bytes[..length] == vec![b'x'; length], "{length} of {}", bytes.len());
            looks += 1;
        }
        writer.within(Duration::from_secs(60));
        w.say(format!("{looks} reads of {VERSIONS} versions"));
    });
}

/// Models `cp log log.1; : > log` on a different host from the log's writer.
#[test]
fn regression_open_shows_all_that_was_appended_elsewhere() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("log"), "").unwrap();
        std::fs::read(b.at("log")).unwrap();
        let mut log = sys::open(&a.at("log"), libc::O_WRONLY | libc::O_APPEND).unwrap();
        let mut emptied = Duration::ZERO;
        for round in 0..20 {
            let lines: String = (0..50).map(|line| format!("{round} {line}\n")).collect();
            for line in lines.split_inclusive('\n') {
                log.write_all(line.as_bytes()).unwrap();
            }
            assert_eq!(std::fs::read_to_string(b.at("log")).unwrap(), lines);
            let begun = Instant::now();
            File::create(b.at("log")).unwrap();
            emptied = emptied.max(begun.elapsed());
        }
        w.say(format!("copied and truncated 20 times; truncation took {emptied:.0?} at most"));
    });
}

#[test]
fn regression_snapshot_reader_can_share_a_mapping() {
    world::run(Duration::from_secs(60), |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let b = w.mount_builder(&server, "b").option("reads=snapshot").start();
        std::fs::write(a.at("f"), [1; 10_000]).unwrap();
        let reader = File::open(b.at("f")).unwrap();
        let mapping = Mapping::new(&reader, 10_000, Sharing::Shared, true).unwrap();
        assert_eq!(mapping.get(0, 5000), [1; 5000]);
        std::fs::write(a.at("f"), [2; 10_000]).unwrap();
        let mut bytes = [0; 100];
        reader.read_exact_at(&mut bytes, 9_000).unwrap();
        assert_eq!((bytes, mapping.get(9_000, 100)), ([1; 100], vec![1; 100]));
        assert_eq!(std::fs::read(b.at("f")).unwrap(), [2; 10_000]);
    });
}

/// The kernel may write back a mapping's dirty pages through any handle of the file.
#[test]
fn regression_mmap_stores_through_an_append_handle_keep_their_offset() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), [1; 10_000]).unwrap();
        let mut file = sys::open(&a.at("f"), libc::O_RDWR | libc::O_APPEND).unwrap();
        let mut mapping = Mapping::new(&file, 10_000, Sharing::Shared, false).unwrap();
        mapping.put(5_000, &[2; 100]);
        file.write_all(&[3; 100]).unwrap();
        mapping.sync().unwrap();
        drop((mapping, file));
        let bytes = std::fs::read(b.at("f")).unwrap();
        let want = [vec![1; 5_000], vec![2; 100], vec![1; 4_900], vec![3; 100]].concat();
        assert!(bytes == want, "{} bytes", bytes.len());
    });
}

#[test]
fn regression_writes_follow_a_change_of_the_append_flag() {
    world::run(Duration::from_secs(60), |w| {
        let (server, a, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "c").option("mode=strict").start();
        for (mount, name) in [(&a, "f"), (&strict, "g")] {
            std::fs::write(b.at(name), "old").unwrap();
            let open = |flags| sys::open(&mount.at(name), libc::O_RDWR | flags).unwrap();
            let cleared = open(libc::O_APPEND);
            fcntl_setfl(&cleared, OFlags::empty()).unwrap();
            cleared.write_all_at(b"N", 1).unwrap();
            drop(cleared);
            let mut set = open(0);
            fcntl_setfl(&set, OFlags::APPEND).unwrap();
            let mut other = sys::open(&b.at(name), libc::O_WRONLY | libc::O_APPEND).unwrap();
            other.write_all(b"12").unwrap();
            set.write_all(b"3").unwrap();
            drop((set, other));
            assert_eq!([mount, &b].map(|it| std::fs::read(it.at(name)).unwrap()), [b"oNd123"; 2]);
        }
    });
}
