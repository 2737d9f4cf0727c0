//! Space returns on a small disk, and one user cannot take it from the others.

use crate::history::sh;
use dfs_tests::server::{Server, free_address};
use dfs_tests::world::{self, World};
use dfs_tests::{admin, shell, sizes, wait};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(900);
const DISK_MIB: u64 = 128;

fn on_small_disk(w: &World) -> Server {
    let data = w.small_disk("disk", DISK_MIB).join("data");
    w.server_builder().data(&data).args(["--root-mode", "777"]).start()
}

/// Runs a script on a single server and with a file store. `$http` is the address of the HTTP API.
fn with_and_without_store(script: &'static str) {
    on_each_server(script, false);
}

/// The same, and `with_mount` the mount `a`, whose process is `$daemon`.
fn on_each_server(script: &'static str, with_mount: bool) {
    for has_store in [false, true] {
        world::run(LIMIT, move |w| {
            let (disk, http) = (w.small_disk("disk", DISK_MIB), free_address());
            let builder =
                w.server_builder().args(["--root-mode=777", &format!("--http-listen={http}")]);
            let server = match has_store {
                true => builder.arg("--role=name").start(),
                false => builder.data(&disk.join("data")).start(),
            };
            let _store = has_store.then(|| crate::cluster::store(w, &server, "disk/data"));
            let mount = with_mount.then(|| w.mount(&server, "a"));
            let daemon = mount.as_ref().map_or(String::new(), |it| it.daemon().pid().to_string());
            sh(w, &server, &format!("daemon={daemon} http={http}{script}"));
        });
    }
}

#[test]
fn regression_churn_of_mixed_sizes_never_fills_the_disk() {
    /// The data of one call of `round`, most of which is stored in the metadata.
    const ROUND_MIB: u64 = 32;
    world::run(sizes::limit(LIMIT), |w| {
        let server = on_small_disk(w);
        let _a = w.mount(&server, "a");
        let files = "
            mkdir small mixed; head -c 32M /dev/urandom > large
            head -c 6M large | split -b 60000 - small/
            for size in 0 100 5K 70K 1M 7M; do head -c $size large > mixed/$size; done";
        sh(w, &server, files);
        let round = "
            for n in 1 2 3 4; do dfs put small /small; dfs rm -r /small; done
            cp -r mixed a/; sync a/mixed/*; rm -r a/mixed";
        let mut memory = Vec::new();
        for _ in 0..sizes::churned_disks() * DISK_MIB / ROUND_MIB {
            sh(w, &server, round);
            memory.push(server.process().resident_bytes() >> 20);
        }
        sh(w, &server, "dfs put large /large; cmp large a/large; dfs fsck");
        w.say(format!("MiB of memory after each round: {memory:?}"));
        let (early, late) = memory.split_at(memory.len() / 2);
        let peak = |half: &[u64]| *half.iter().max().unwrap();
        // The caches are still filling during a quick run.
        let limit = if sizes::full() { peak(early) + 48 } else { 512 };
        assert!(peak(late) <= limit, "{memory:?}");
    });
}

#[test]
fn regression_upload_beyond_a_quota_leaves_the_trash_of_others() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 20M /dev/urandom > part; cat part part part part part part > large
            chmod 644 large
            dfs put part /removed; dfs rm /removed; dfs quota set --user 1000 --size 1M
            refused quota as 1000 dfs put large /large
            echo 'put large /large' > changes; refused quota as 1000 dfs txn changes
            dfs trash restore /removed";
        sh(w, &on_small_disk(w), script);
    });
}

#[test]
fn regression_upload_that_cannot_fit_beside_the_files_leaves_the_trash() {
    let script = "
        mkdir synced; head -c 20M /dev/urandom > part; cat part part > live
        cat live live part > synced/large; cp part sparse; truncate -s 200M sparse
        dfs put live /live; dfs put sparse /removed; dfs rm /removed; dfs mkdir /synced
        is_reported() { dfs df --json | grep -Eq 'available_bytes.: *[1-6][0-9]{7}[^0-9]'; }
        eventually is_reported
        refused 'no space' dfs put synced/large /large
        echo 'put synced/large /large' > changes; refused 'no space' dfs txn changes
        refused 'no space' dfs sync --once synced --remote /synced
        dfs trash restore /removed; dfs cat /removed | cmp - sparse
        dfs rm /removed /live; head -c 70M synced/large > fits; dfs put fits /fits";
    with_and_without_store(script);
}

#[test]
fn regression_full_name_server_gives_up_only_the_small_files_in_the_trash() {
    world::run(LIMIT, |w| {
        let data = w.small_disk("disk", 64).join("data");
        let names = w.server_builder().data(&data).arg("--role=name").start();
        let _store = crate::cluster::store(w, &names, "store");
        let script = "
            mkdir dir small; head -c 6M /dev/urandom > dir/large; split -b 60000 dir/large small/
            echo small > dir/small; dfs put dir /dir; dfs rm -r /dir
            # The server releases its ballast, so the disk must be filled twice.
            is_full() {
                fallocate -l $(($(df -k --output=avail disk | tail -1) - 256))K disk/filler$try
                refused 'no space' dfs mkdir /$try
            }
            eventually is_full; rm disk/filler*
            dfs trash restore /dir; dfs get /dir got; diff -r dir got; dfs rm -r /dir
            for n in $(seq 12); do dfs put small /small; dfs rm -r /small; done
            dfs trash restore /dir; dfs cat /dir/large | cmp - dir/large
            eventually dfs health; dfs fsck";
        sh(w, &names, script);
    });
}

#[test]
fn regression_shared_data_and_replaced_files_do_not_count_as_free_space() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 10M /dev/urandom > part; cat part part part > half; cat half half > one
            (echo; cat one) > other; dfs put part /removed; dfs rm /removed
            printf 'put one /a\\nput one /b\\n' > changes; refused 'no space' dfs txn changes
            dfs put one /f; refused 'no space' dfs put other /f
            echo changed | dd of=one conv=notrunc; dfs put one /f
            dfs cp /f /copy; dfs rm /copy; refused 'no space' dfs put other /new
            dfs snapshot create / s; dfs rm /f; refused 'no space' dfs put other /new
            dfs trash restore /removed
            dfs snapshot delete / s; dfs put other /new
            dfs rm /new; dfs trash purge /new; dfs put one /new; dfs cat /new | cmp - one";
        sh(w, &on_small_disk(w), script);
    });
}

#[test]
fn regression_upload_that_would_be_refused_at_its_commit_leaves_the_trash() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 10M /dev/urandom > part; cat part part part part part part > large
            chmod 644 large; dfs put large /removed; dfs rm /removed
            dfs mkdir /closed /q; dfs chmod 755 /closed; dfs quota set /q --size 55M
            refused quota dfs put large /q/f
            dfs mkdir /one /one/dir; dfs quota set /one --inodes 1; refused quota dfs put large /one/f
            echo 'put large /closed/f' > changes; refused denied as 1000 dfs txn changes
            (echo 'if-exists /missing'; cat changes) > guarded; refused /missing dfs txn guarded
            (cat changes; echo 'mv /closed /q/dir') > moving; refused quota dfs txn moving
            dfs trash restore /removed; dfs rm /removed
            dfs txn changes; dfs cat /closed/f | cmp - large";
        sh(w, &on_small_disk(w), script);
    });
}

#[test]
fn regression_full_name_server_keeps_the_history_that_cannot_make_room() {
    world::run(LIMIT, |w| {
        let data = w.small_disk("disk", 64).join("data");
        let names = w.server_builder().data(&data).arg("--role=name").start();
        let (_store, _a) = (crate::cluster::store(w, &names, "store"), w.mount(&names, "a"));
        let script = "
            mkdir small; head -c 6M /dev/urandom > large; split -b 60000 large small/
            for n in 1 2 3; do dfs put small /live$n; done
            dfs mkdir /dir; dfs snapshot create /dir empty; dfs put large /dir/undone
            dfs snapshot restore /dir empty; dfs snapshot list /dir > snapshots
            dfs put large /linked; ln a/linked a/dir/link; rm a/dir/link a/linked
            dfs put small/aa /removed; dfs rm /removed
            is_full() {
                fallocate -l $(($(df -k --output=avail disk | tail -1) - 256))K disk/filler$try
                refused 'no space' dfs mkdir /$try
            }
            eventually is_full; rm disk/filler*; dfs trash restore /removed
            for n in $(seq 12); do dfs put small /new$n || break; done
            dfs snapshot list /dir | diff - snapshots; dfs trash list /dir | grep link";
        sh(w, &names, script);
    });
}

#[test]
fn regression_uploads_that_do_not_fit_together_leave_the_trash() {
    let script = r#"
        head -c 10M /dev/urandom > part; cat part part part part part part part > large
        dfs put part /removed; dfs rm /removed
        (cat part; eventually test -e go; tail -c 60M large) | curl -fsS -T - \
            -H Transfer-Encoding: -H "Content-Length: $((70 << 20))" $http/v1/files/one &
        has_begun() { test $(du -sm disk/data/objects | cut -f1) -ge 14; }
        eventually has_begun; refused 'no space' dfs put large /other
        dfs put part /fits; touch go; wait $!
        dfs cat /one | cmp - large; dfs trash restore /removed
        dfs rm /one; curl -fsS -T large $http/v1/files/other"#;
    with_and_without_store(script);
}

#[test]
fn regression_purged_space_is_used_before_the_trash_gives_way() {
    let script = "
        head -c 10M /dev/urandom > part; cat part part part part part part part > large
        dfs put part /removed; dfs rm /removed; dfs put large /a
        dfs rm /a; dfs trash purge /a; dfs put large /b
        dfs rm /b; dfs trash purge /b; cat large | curl -fsS -T - $http/v1/files/c
        dfs df --json | grep -Eq 'available_bytes.: *[2-9][0-9]{7}'
        dfs trash restore /removed";
    with_and_without_store(script);
}

#[test]
fn regression_only_the_oldest_trash_gives_way_to_a_mount() {
    let script = "
        head -c 10M /dev/urandom > part; head -c 70M /dev/urandom > large; head -c 50M large > old
        dfs put old part /; dfs rm /old; dfs rm /part
        dd if=large of=a/large bs=1M conv=fsync; dfs cat /large | cmp - large
        dfs trash restore /part; cmp part a/part";
    on_each_server(script, true);
}

#[test]
fn regression_trash_stays_while_a_frozen_mount_delays_a_purge() {
    let script = "
        head -c 10M /dev/urandom > part; cat part part part part part part part > large
        dfs mkdir /d; dfs chmod 777 /d; dfs put part large /d; dfs rm /d/part
        kill -STOP $daemon; trap 'kill -CONT $daemon' EXIT
        dfs rm /d/large; dfs trash purge /d/large
        upload() { cat large | curl -fsS -T - $http/v1/files/d/new; }
        upload || { kill -CONT $daemon; upload; }
        dfs trash restore /d/part; dfs cat /d/new | cmp - large";
    on_each_server(script, true);
}

#[test]
fn regression_replacement_reserves_space_beside_its_old_version() {
    let script = "
        head -c 70M /dev/urandom > large; head -c 30M large > old; tail -c 30M large > new
        head -c 5M large > part; dfs put part old /; dfs rm /part
        touch -d yesterday new; dfs put --bwlimit 4M new /old &
        has_begun() { test $(du -sm disk/data/objects | cut -f1) -ge 39; }
        eventually has_begun; kill -STOP $!; trap 'kill -CONT $! || :' EXIT
        refused 'no space' dfs put large /large; kill -CONT $!; wait $!
        dfs cat /old | cmp - new; dfs trash restore /part";
    with_and_without_store(script);
}

#[test]
fn regression_only_the_oldest_trash_gives_way_to_the_store_of_a_single_server() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = on_small_disk(w);
        let fill = "
            head -c 50M /dev/urandom > old; head -c 10M old > new
            dfs put old new /; dfs rm /old; dfs rm /new";
        sh(w, &server, fill);
        admin::write_to_store(&server, "/large", vec![1; 70 << 20]);
        sh(w, &server, "dfs trash restore /new");
    });
}

/// Runs a script with the mounts `a`, whose process is `$daemon` and soon lapses, and `b`.
fn with_short_sessions(script: &'static str) {
    world::run(LIMIT, move |w| {
        let (data, http) = (w.small_disk("disk", DISK_MIB).join("data"), free_address());
        let args = ["--root-mode=777", &format!("--http-listen={http}")];
        let server = w.server_builder().data(&data).short_session().args(args).start();
        let (a, _b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        let daemon = a.daemon().pid();
        let setup = format!("daemon={daemon} http={http}; trap 'kill -CONT $daemon' EXIT");
        sh(w, &server, &format!("{setup}{script}"));
    });
}

#[test]
fn regression_full_disk_costs_neither_the_open_file_of_a_lapsed_mount_nor_the_trash() {
    let script = "
        head -c 70M /dev/urandom > large; head -c 5M large > part
        dfs put part large /; dfs rm /part
        mkfifo go; (exec 4< go 3< a/large; : > opened; read line <&4; cmp large <&3) &
        exec 4> go
        eventually test -e opened; kill -STOP $daemon; dfs rm /large; dfs trash purge /large
        refused 'No space' fallocate -l 70M b/allocated
        refused 'unreachable mount' dfs put large /new
        cat large | curl -sS -T - $http/v1/files/new | grep 'unreachable mount'
        kill -CONT $daemon; echo >&4; wait $!; dfs trash restore /part
        eventually dfs put large /new";
    with_short_sessions(script);
}

#[test]
fn regression_trash_keeps_the_files_that_mounts_hold_and_gives_up_the_others() {
    let script = "
        mkdir dir; head -c 70M /dev/urandom > large; head -c 10M large > dir/listed
        head -c 5M large > open; dfs put dir open large /
        exec 3< b/open; ls -l a/dir; kill -STOP $daemon; dfs rm /open; dfs rm -r /dir; dfs rm /large
        dfs put large /new; cmp large b/new
        dfs trash restore /dir; diff -r dir b/dir; dfs trash restore /open; cmp open b/open";
    with_short_sessions(script);
}

#[test]
fn regression_server_with_a_small_store_of_its_own_relays_uploads_to_the_others() {
    world::run(LIMIT, |w| {
        let (data, http) = (w.small_disk("disk", 64).join("data"), free_address());
        let args = ["--root-mode=777", "--num-file-servers=3", &format!("--http-listen={http}")];
        let server = w.server_builder().data(&data).args(args).start();
        let _stores = ["one", "two"].map(|name| crate::cluster::store(w, &server, name));
        let script = format!(
            "head -c 70M /dev/urandom > large; head -c 2M large > part; dfs put part /; dfs rm /part
            curl -fsS -T large {http}/v1/files/large; dfs cat /large | cmp - large
            dfs trash restore /part; dfs fsck"
        );
        sh(w, &server, &script);
    });
}

#[test]
fn regression_refused_change_does_not_wait_for_removed_files_that_cannot_make_room() {
    world::run(LIMIT, |w| {
        let server = on_small_disk(w);
        let _a = w.mount(&server, "a");
        let script = "
            seq 20 | split -l 1 - a/f; sync a/f*
            is_full() {
                fallocate -l $(($(df -k --output=avail disk | tail -1) - 2048))K disk/filler$try
                refused 'no space' dfs mkdir /$try
            }
            eventually is_full
            # Each wait would take at least 2 s.
            timeout 40 sh -ec 'for file in a/f*; do rm $file; ! dfs mkdir /new || exit; done'";
        sh(w, &server, script);
    });
}

#[test]
fn regression_mount_waits_for_a_full_store_that_is_down() {
    world::run(LIMIT, |w| {
        let (names, _) = (w.server_builder().arg("--role=name").start(), w.small_disk("disk", 64));
        let store = crate::cluster::store(w, &names, "disk/data");
        let fill = "
            head -c 30M /dev/urandom > old; head -c 12M old > new; dfs put old /
            fallocate -l $(($(df -m --output=avail disk | tail -1) - 6))M disk/filler
            is_full() { dfs df --json | grep -Eq 'available_bytes.: *[0-9]{1,7}[^0-9]'; }
            eventually is_full";
        sh(w, &names, fill);
        let (a, dir) = (w.mount(&names, "a"), w.dir().to_owned());
        store.kill();
        sh(w, &names, "dfs rm /old");
        let write = format!("dd if=new of={:?} bs=1M conv=fsync", a.at("new"));
        let writer = wait::start("a write", move || shell::script(LIMIT, &dir, &write));
        writer.must_wait(Duration::from_secs(3));
        store.start();
        writer.within(LIMIT);
        sh(w, &names, "dfs cat /new | cmp - new");
    });
}

#[test]
fn regression_refused_write_keeps_no_space_and_is_saved_once_it_fits() {
    let script = "
        head -c 70M /dev/urandom > large; head -c 20M large > part; dfs put large /live
        refused 'No space' dd if=large of=a/refused bs=1M conv=fsync
        dfs put part /part; dfs rm /live; sync a/refused
        dfs cat /refused | cmp - large; cmp part a/part";
    on_each_server(script, true);
}

#[test]
fn regression_fallocate_counts_the_trash_as_free_and_keeps_it() {
    let script = "
        head -c 70M /dev/urandom > large; dfs put large /old
        refused 'No space' fallocate -l 90M a/new; dfs rm /old
        fallocate -l 90M a/new; dfs trash restore /old";
    on_each_server(script, true);
}

#[test]
fn regression_refused_file_is_not_uploaded_after_its_removal() {
    let script = "
        head -c 70M /dev/urandom > large; dfs put large /old
        refused 'No space' dd if=large of=a/refused bs=1M conv=fsync
        rm a/refused; sync a/; dfs rm /old
        is_dropped() { test $(du -sm cache-a/data | cut -f1) -lt 9; }
        eventually is_dropped; dfs trash restore /old";
    on_each_server(script, true);
}

#[test]
fn regression_request_that_cannot_fit_keeps_the_data_of_an_interrupted_upload() {
    let script = "
        head -c 100M /dev/urandom > large; head -c 40M large > part; dfs put part /live
        touch -d yesterday part; dfs put --bwlimit 8M part /interrupted &
        stores() { test $(du -sm disk/data/objects | cut -f1) -ge $1; }
        eventually stores 60; kill -KILL $!
        refused 'no space' dfs put large /large; refused 'No space' fallocate -l 85M a/new
        stores 52; truncate -s 66M large; dfs put large /large; cmp large a/large";
    on_each_server(script, true);
}

#[test]
fn regression_interrupted_upload_of_an_older_version_leaves_room_for_the_new_one() {
    let script = "
        head -c 100M /dev/urandom > large; head -c 2M large > part; dfs put part /; dfs rm /part
        touch -d yesterday large; dfs put --bwlimit 12M large /large &
        has_begun() { test $(du -sm disk/data/objects | cut -f1) -ge 36; }
        eventually has_begun; kill -KILL $!; head -c 100M /dev/urandom > large
        dfs put large /large; dfs cat /large | cmp - large; dfs trash restore /part";
    with_and_without_store(script);
}

#[test]
fn regression_repeated_upload_waits_for_the_end_of_the_killed_one() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 70M /dev/urandom > large; touch -d yesterday large
            dfs put --bwlimit 4M large /large & first=$!
            has_begun() { test $(du -sm disk/data/objects | cut -f1) -ge 4; }
            eventually has_begun
            # The server learns of the kill only after the next attempt has begun.
            timeout 1 tail --pid $first -f /dev/null || kill -KILL $first &
            dfs put large /large; dfs cat /large | cmp - large";
        sh(w, &on_small_disk(w), script);
    });
}

#[test]
fn regression_trash_counts_what_was_written_after_the_removal_and_gives_up_only_enough() {
    world::run(LIMIT, |w| {
        let server = on_small_disk(w);
        let _a = w.mount(&server, "a");
        let script = "
            head -c 70M /dev/urandom > large; head -c 2M large > part
            exec 3> a/temp; sync a/temp; rm a/temp; dd if=large bs=1M conv=fsync >&3; exec 3>&-
            dfs put part /; dfs rm /part
            is_counted() { dfs trash list /temp | grep -F '70.0 MiB'; }
            eventually is_counted; dfs put large /; dfs trash restore /part
            dfs df | grep 'trash 0 B'";
        sh(w, &server, script);
    });
}

#[test]
fn regression_oversized_write_costs_only_the_history_of_its_user() {
    let script = "
        head -c 140M /dev/urandom > large; head -c 1M large > part; head -c 9M large > own
        chmod 644 large part own
        as 1000 dfs put part /theirs; as 1000 dfs rm /theirs
        as 1000 dfs put part /shared; as 1000 dfs chmod 666 /shared
        as 1001 dfs put own /own; as 1001 dfs rm /own
        refused 'No space' as 1001 dd if=large of=a/shared bs=1M conv=fsync
        refused 'nothing of yours' as 1001 dfs trash restore /own
        as 1000 dfs trash list / | grep /theirs; : > a/shared";
    on_each_server(script, true);
}
