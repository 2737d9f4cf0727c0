//! The requests that files above 64 KiB wait for (`docs/internals/design/window.md`).

use crate::budgets::draw_numbers;
use crate::cluster;
use crate::history::sh;
use dfs_tests::budget::{self, Calls};
use dfs_tests::realtime::Realtime;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{realtime, sys, wait, world};
use nix::libc::{O_RDONLY, O_WRONLY};
use rand::Rng;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

fn random(w: &World, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    w.random(len as u64).fill_bytes(&mut bytes);
    bytes
}

fn count(calls: &Calls, verb: &str) -> u64 {
    calls.get(verb).copied().unwrap_or(0)
}

/// The bytes of objects that the server has read or written.
fn object_bytes(server: &Server, op: &str) -> usize {
    let (text, name) = (server.metrics(), format!("dfs_object_io_bytes_total{{op=\"{op}\"}} "));
    text.lines().find_map(|line| line.strip_prefix(&name)).map_or(0, |it| it.parse().unwrap())
}

/// Once the link is measured, a new file of this length costs one request.
fn assert_one_request_per_file(len: usize) {
    world::run(LIMIT, move |w| {
        realtime::keep_in_memory(w);
        if len > MIB {
            // A busy machine needs over 20 ms for the writes, and over 250 ms for the request.
            w.lengthen_deadlines();
        }
        let (server, a, b) = w.two_mounts();
        draw_numbers(&server, &a);
        let (data, name) = (random(w, len), |n: u64| format!("drawing/{n}"));
        let write = |n: u64| {
            // Without it, the kernel may wait for a lookup.
            assert!(!a.at(name(n)).exists());
            let before = object_bytes(&server, "write");
            let ((), calls) = budget::of(&server, || fs::write(a.at(name(n)), &data).unwrap());
            assert!(object_bytes(&server, "write") >= before + data.len(), "it is an object");
            calls
        };
        assert_eq!(count(&write(0), "object_create"), 1);
        // On a busy machine, the first files may measure a slow link.
        let is_single = |calls: Calls| count(&calls, "commit") == 1 && budget::total(&calls) == 1;
        let last = (1..200).find(|n| is_single(write(*n))).expect("each took several requests");
        (0..=last).for_each(|n| assert!(fs::read(b.at(name(n))).unwrap() == data));
    });
}

#[test]
fn commit_of_a_medium_file_carries_its_data_once_the_link_is_measured() {
    assert_one_request_per_file(65 * KIB);
}

#[test]
fn commit_carries_more_data_than_may_stay_inline() {
    assert_one_request_per_file(MIB + 65 * KIB);
}

#[test]
fn large_upload_by_the_command_sends_its_data_in_concurrent_calls() {
    world::run(LIMIT, |w| {
        let server = w.server();
        fs::write(w.dir().join("large"), random(w, 32 * MIB)).unwrap();
        let (_, calls) = budget::of(&server, || sh(w, &server, "dfs put large /f"));
        assert!(count(&calls, "transfers.send_part") >= 32, "{calls:?}");
        sh(w, &server, "dfs cat /f | cmp - large");
    });
}

#[test]
fn random_read_fetches_one_checksum_block() {
    world::run(LIMIT, |w| {
        let ((server, a, b), data) = (w.two_mounts(), random(w, 8 * MIB));
        fs::write(a.at("f"), &data).unwrap();
        let (file, before) = (File::open(b.at("f")).unwrap(), object_bytes(&server, "read"));
        for off in [7, 2, 5, 3].map(|mib| mib * MIB + 8 * KIB) {
            let mut page = [0; 4 * KIB];
            file.read_exact_at(&mut page, off as u64).unwrap();
            assert!(page == data[off..][..4 * KIB]);
        }
        assert_eq!(object_bytes(&server, "read") - before, 4 * 64 * KIB);
    });
}

#[test]
fn strict_reader_fetches_ahead_and_sees_every_write() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let [a, b] =
            ["a", "b"].map(|name| w.mount_builder(&server, name).option("mode=strict").start());
        let mut data = random(w, 16 * MIB);
        fs::write(a.at("f"), &data).unwrap();
        let reader = sys::open(&b.at("f"), O_RDONLY).unwrap();
        let read = |data: &[u8], off: usize| {
            let mut part = vec![0; 64 * KIB];
            reader.read_exact_at(&mut part, off as u64).unwrap();
            assert!(part == data[off..][..64 * KIB], "at {off}");
        };
        let first_half = || (0..8 * MIB).step_by(64 * KIB).for_each(|off| read(&data, off));
        let ((), calls) = budget::of(&server, first_half);
        assert!(count(&calls, "getcontent") <= 16, "{calls:?} for 128 reads");
        // Each write hits bytes that are being fetched, or have been.
        let writers = [&a, &b].map(|mount| sys::open(&mount.at("f"), O_WRONLY).unwrap());
        for (n, off) in (8 * MIB..15 * MIB).step_by(64 * KIB).enumerate() {
            read(&data, off);
            let at = off + [64, 192, 960][n % 3] * KIB;
            data[at] = !data[at];
            writers[n % 2].write_all_at(&data[at..=at], at as u64).unwrap();
        }
    });
}

#[test]
fn objects_of_a_later_file_do_not_wait_for_the_name_server() {
    world::run(LIMIT, |w| {
        realtime::prepare_early_changes(w);
        administer(&w.dir().join("data"), "secure");
        let names = w.server_builder().long_session().arg("--role=name");
        let names = names.args(["--num-file-servers=1", "--replicas=1"]).start();
        let store = cluster::store(w, &names, "store");
        let [a, b] = ["a", "b"].map(|name| {
            let line = administer(names.data(), &format!("invite {name} --host --root"));
            w.mount_builder(&names, name).option(format!("invite={line}")).start()
        });
        let data = random(w, 200 * KIB);
        draw_numbers(&names, &a);
        fs::write(a.at("drawing/first"), &data).unwrap();
        // Without it, the kernel would wait for a lookup.
        assert!(!a.at("drawing/second").exists());

        let (before, path, own) = (cluster::objects(&store), a.at("drawing/second"), data.clone());
        // If the file stayed open for too long, its object would wait for the name server.
        let realtime = Realtime::start(&[a.daemon()]);
        names.process().stop();
        let writing = wait::start("the second file", move || fs::write(path, own).unwrap());
        wait::until_true(LIMIT / 3, "its object", || cluster::objects(&store) > before);
        drop(realtime);
        names.process().resume();
        writing.within(LIMIT);

        // A restarted server has forgotten the spare upload.
        names.kill_and_restart();
        for name in ["third", "fourth"] {
            fs::write(a.at(format!("drawing/{name}")), &data).unwrap();
        }
        for name in ["first", "second", "third", "fourth"] {
            assert!(fs::read(b.at(format!("drawing/{name}"))).unwrap() == data, "{name}");
        }
    });
}
