//! Byte-range tokens: what they save, what they order, and where the data goes (PROTOCOL 4.4).

mod striping;

use crate::cluster::Engines;
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, sys, wait};
use nix::libc;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_secs(90);
/// The requests for tokens and file data.
const VERBS: [&str; 7] =
    ["acquire", "release", "getcontent", "commitranges", "newupload", "readrange", "writerange"];

fn strict(w: &World, server: &Server, name: &str, write_back: &str) -> Mount {
    let builder = w.mount_builder(server, name).option("mode=strict");
    builder.option(format!("write_back={write_back}")).start()
}

fn open(mount: &Mount) -> File {
    sys::open(&mount.at("f"), libc::O_RDWR | libc::O_CREAT).unwrap()
}

fn read(file: &File, at: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let len = file.read_at(&mut bytes, at).unwrap();
    bytes[..len].to_vec()
}

/// The sum of the server's metrics whose line begins with `name` and contains `label`.
fn metric(server: &Server, name: &str, label: &str) -> u64 {
    let metrics = server.metrics();
    let lines = metrics.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// The requests in `VERBS` that `work` causes.
fn requests(server: &Server, work: impl FnOnce()) -> Vec<(&'static str, u64)> {
    let count = || VERBS.map(|verb| metric(server, "dfs_rpc_total", &format!("\"{verb}\"")));
    let before = count();
    work();
    let added =
        VERBS.into_iter().zip(count()).zip(before).map(|((verb, now), then)| (verb, now - then));
    added.filter(|(_, count)| *count > 0).collect()
}

#[test]
fn settled_writers_send_one_request_per_write_and_a_reader_sends_none() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mounts: Vec<Mount> =
            (0..4).map(|n| strict(w, &server, &n.to_string(), "off")).collect();
        let files: Vec<File> = mounts.iter().map(open).collect();
        files[3].write_all_at(&[9; 100], 600).unwrap();
        let round = |value: u8| {
            for (file, (at, len)) in files.iter().zip([(300, 200), (800, 300), (200, 50)]) {
                file.write_all_at(&vec![value; len], at).unwrap();
                assert_eq!(read(file, at, len), vec![value; len]);
                assert_eq!(read(&files[3], 600, 100), [9; 100]);
            }
        };
        (0..3).for_each(round);
        assert_eq!(requests(&server, || (3..23).for_each(round)), [("commitranges", 60)]);
        let mut leases = Command::new(programs::ours("dfs"));
        leases.args(["--server", &server.source(), "leases"]);
        let listed = String::from_utf8(shell::output_within(STEP, leases).stdout).unwrap();
        assert!(listed.lines().any(|line| line.starts_with("write 0-")), "{listed}");
        assert_eq!(read(&files[3], 450, 100), [[22; 50], [0; 50]].concat());
    });
}

#[test]
fn reader_at_the_end_of_a_file_sees_it_grow_and_shrink() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) = (strict(w, &server, "a", "on"), strict(w, &server, "b", "off"));
        let (writer, reader) = (open(&a), open(&b));
        writer.write_all_at(b"abc", 0).unwrap();
        assert_eq!(read(&reader, 0, 10), b"abc");
        assert_eq!(requests(&server, || assert_eq!(read(&reader, 0, 10), b"abc")), []);
        // The write is far from the reader's range, but turns the rest of it into a hole.
        writer.write_all_at(b"z", 1 << 30).unwrap();
        assert_eq!(read(&reader, 0, 10), b"abc\0\0\0\0\0\0\0");
        writer.set_len(2).unwrap();
        assert_eq!(read(&reader, 0, 10), b"ab");
        fs::write(w.mount(&server, "c").at("f"), "from a lease").unwrap();
        assert_eq!(read(&reader, 0, 10), b"from a lea");
    });
}

#[test]
fn appends_of_several_mounts_are_all_kept() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mounts =
            [("a", "on"), ("b", "off"), ("c", "on")].map(|(n, o)| strict(w, &server, n, o));
        drop(open(&mounts[0]));
        let appenders = [0, 1, 2].map(|n: u8| {
            let path = mounts[usize::from(n)].at("f");
            wait::start(format!("appender {n}"), move || {
                let mut file = sys::open(&path, libc::O_WRONLY | libc::O_APPEND).unwrap();
                (0..100).for_each(|line| file.write_all(&[n, line, b'\n']).unwrap());
            })
        });
        appenders.into_iter().for_each(|appender| appender.within(STEP));
        let all = fs::read(mounts[1].at("f")).unwrap();
        for n in 0..3 {
            let own = all.chunks(3).filter(|line| line[0] == n).map(|line| line[1]);
            assert!(own.eq(0..100), "appender {n}: {all:?}");
        }
    });
}

#[test]
fn write_back_is_flushed_by_recall_fsync_close_and_time_and_survives_a_restart() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (mut a, b) = (strict(w, &server, "a", "on"), strict(w, &server, "b", "off"));
        let (writer, reader) = (open(&a), open(&b));
        let commits = || metric(&server, "dfs_rpc_total", "\"commitranges\"");
        let sent = requests(&server, || {
            (0..100).for_each(|block| writer.write_all_at(&[1; 100], block * 100).unwrap());
        });
        // A slow machine may reach a periodic flush.
        assert!(sent.iter().map(|(_, count)| count).sum::<u64>() < 10, "{sent:?}");
        assert_eq!(writer.metadata().unwrap().len(), 10_000);
        assert_eq!(read(&reader, 9_999, 10), [1]);
        let before = commits();
        writer.write_all_at(&[2], 10_000).unwrap();
        writer.sync_all().unwrap();
        assert_eq!(commits(), before + 1);
        writer.write_all_at(&[3], 10_001).unwrap();
        wait::until_true(STEP, "the periodic flush", || commits() == before + 2);
        writer.write_all_at(&[4], 10_002).unwrap();
        server.kill_and_restart();
        assert_eq!(read(&reader, 10_000, 10), [2, 3, 4]);
        writer.write_all_at(&[5], 10_003).unwrap();
        drop(writer);
        a.kill();
        assert_eq!(reader.metadata().unwrap().len(), 10_004);
    });
}

#[test]
fn buffered_writes_survive_a_failover_and_cached_reads_do_not() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let first = engines.name_server(w, "first").start();
        let second = engines.name_server(w, "second").start_standby();
        let _stores = ["store0", "store1", "store2"].map(|name| engines.store(w, name));
        let mounts = ["a", "b"].map(|name| {
            let builder = w.mount_builder(&first, name).option("mode=strict,write_back=on");
            builder.source(format!("{},{}", first.source(), second.source())).start()
        });
        let [writer, reader] = mounts.each_ref().map(open);
        writer.write_all_at(b"old", 0).unwrap();
        assert_eq!(read(&reader, 0, 3), b"old");
        writer.write_all_at(&vec![7; 200_000], 3).unwrap();
        first.kill();
        writer.write_all_at(b"new", 0).unwrap();
        assert!(read(&reader, 0, 300_000) == [&b"new"[..], &vec![7; 200_000]].concat());
        writer.sync_all().unwrap();
    });
}

#[test]
fn tokens_of_a_stopped_client_expire_and_are_fenced() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let (a, b) = (strict(w, &server, "a", "on"), strict(w, &server, "b", "off"));
        let (stopped, other) = (open(&a), open(&b));
        other.write_all_at(b"old old", 0).unwrap();
        let (reader, second) = (File::open(a.at("f")).unwrap(), open(&a));
        assert_eq!(read(&reader, 4, 3), b"old");
        stopped.write_all_at(b"aaa", 0).unwrap();
        a.daemon().stop();
        other.write_all_at(b"new new", 0).unwrap();
        a.daemon().resume();
        assert_eq!(read(&reader, 4, 3), b"new", "the cache ends with the session lease");
        // The close of an inherited descriptor must not consume the error.
        drop(stopped.try_clone().unwrap());
        assert_eq!(stopped.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
        // Nor must a read.
        assert_eq!(second.read_at(&mut [0], 0).unwrap_err().raw_os_error(), Some(libc::EIO));
        assert_eq!(second.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
        for file in [&stopped, &second, &other] {
            assert_eq!(read(file, 0, 10), b"new new");
        }
        let recover = "
            entry=$(basename cache-a/recovered/*.txt .txt)
            refused 'has changed' dfs recovered apply --cache cache-a $entry
            dfs recovered apply --force --cache cache-a $entry; grep -qx 'aaa new' b/f";
        crate::history::sh(w, &server, recover);
    });
}

#[test]
fn regression_file_that_lost_its_token_replaces_no_other_after_a_remount() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let (mut a, b) = (strict(w, &server, "a", "on"), strict(w, &server, "b", "off"));
        fs::write(b.at("good"), "complete").unwrap();
        let (stopped, other) = (open(&a), open(&b));
        stopped.write_all_at(b"new version", 0).unwrap();
        a.daemon().stop();
        assert_eq!(read(&other, 0, 20), b"");
        a.daemon().resume();
        assert_eq!(stopped.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
        drop((stopped, other));
        a.kill_and_detach();
        a.again();
        let script = "
            refused 'Input/output error' mv a/f a/good; grep -qx complete b/good
            entry=$(basename cache-a/recovered/*.txt .txt)
            dfs recovered apply --force --cache cache-a $entry
            dfs recovered drop --cache cache-a $entry
            mv a/f a/good; grep -qx 'new version' b/good";
        crate::history::sh(w, &server, script);
    });
}

#[test]
fn write_back_is_kept_and_reported_while_the_disk_is_full() {
    world::run(LIMIT, |w| {
        let disk = w.small_disk("disk", 48);
        fs::write(disk.join("ballast"), vec![1; 24 << 20]).unwrap();
        let server = w.server_builder().data(&disk.join("data")).start();
        let mount = strict(w, &server, "a", "on");
        let (file, block) = (open(&mount), vec![7; 1 << 20]);
        let mut blocks = 0;
        while file.write_all_at(&block, blocks << 20).is_ok() {
            blocks += 1;
        }
        assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        fs::remove_file(disk.join("ballast")).unwrap();
        wait::until_true(STEP, "the flush succeeds", || file.sync_all().is_ok());
        let stored = fs::read(w.mount(&server, "b").at("f")).unwrap();
        assert!(stored == block.repeat(blocks as usize), "{} of {blocks} MiB", stored.len() >> 20);
    });
}

#[test]
fn regression_other_clients_see_the_size_and_time_of_buffered_writes() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) = (strict(w, &server, "a", "on"), strict(w, &server, "b", "on"));
        let (writer, mut other, plain) = (open(&a), open(&b), w.mount(&server, "c"));
        for size in 1..4 {
            writer.write_all_at(b"x", size - 1).unwrap();
            assert_eq!(other.seek(SeekFrom::End(0)).unwrap(), size);
        }
        writer.write_all_at(b"y", 3).unwrap();
        assert_eq!(fs::read(plain.at("f")).unwrap(), b"xxxy");
        writer.write_all_at(b"z", 4).unwrap();
        let written = writer.metadata().unwrap().modified().unwrap();
        assert!(fs::metadata(plain.at("f")).unwrap().modified().unwrap() <= written);
    });
}

#[test]
fn regression_sync_mount_buffers_nothing() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let builder = w.mount_builder(&server, "a").option("mode=strict").option("write_back=on");
        let mount = builder.option("sync").start();
        let file = open(&mount);
        let sent = requests(&server, || (0..3).for_each(|at| file.write_all_at(b"x", at).unwrap()));
        assert!(sent.contains(&("commitranges", 3)), "{sent:?}");
    });
}

#[test]
fn regression_sendfile_sees_a_remote_write() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) = (strict(w, &server, "a", "off"), strict(w, &server, "b", "off"));
        let writer = open(&a);
        writer.write_all_at(b"one", 0).unwrap();
        let (reader, copy) = (open(&b), w.dir().join("copy"));
        for text in [b"two", b"six"] {
            writer.write_all_at(text, 0).unwrap();
            let target = File::create(&copy).unwrap();
            let sent = rustix::fs::sendfile(&target, &reader, Some(&mut 0), 3).unwrap();
            assert_eq!((sent, fs::read(&copy).unwrap()), (3, text.to_vec()));
        }
    });
}
