//! Files and directories that are removed while a mount has them open.

use crate::history::sh;
use dfs_tests::world;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

#[test]
fn regression_removed_file_stays_open_for_a_mount_that_misses_restarts() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let a = w.mount(&server, "a");
        let open = "
            head -c 20M /dev/urandom > f; dfs put f /; mkfifo go
            timeout 200 sh -c ': > opened; cat go; cmp f; echo $? > status' < a/f > log 2>&1 &
            eventually test -e opened; dfs rm /f; dfs trash purge /f";
        sh(w, &server, open);
        a.daemon().stop();
        // At the second start, the session is already recorded as absent.
        for _ in 0..2 {
            server.kill();
            server.start();
            let outlast = "
                dfs mkdir /unused; dfs rm -r /unused
                is_freed() { dfs fsck | grep '^[12] files'; }
                eventually is_freed";
            sh(w, &server, outlast);
        }
        a.daemon().resume();
        sh(w, &server, "echo > go; eventually test -s status; cat log; grep -x 0 status");
    });
}

#[test]
fn regression_removed_file_is_freed_although_it_once_changed_while_it_was_open() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        let script = "
            echo data > f; dfs put f /f
            exec 3< a/f; dfs chmod 600 /f; exec 3<&-
            # These end the promise that the mount may have renewed meanwhile.
            for mode in 640 644 664; do dfs chmod $mode /f; done
            is_freed() { dfs fsck | grep '^1 files'; }
            dfs rm /f; eventually is_freed";
        sh(w, &server, script);
    });
}

#[test]
fn regression_data_overwritten_in_a_removed_file_stays_only_where_the_file_had_a_name() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        let script = "
            seq 50000 > kept; seq -f secret%g 20000 > purged; dfs put kept purged /
            dfs snapshot create / before; exec 3<> a/kept 4<> a/purged; rm a/kept a/purged
            dfs trash purge /kept; dfs trash purge --everywhere /purged; dfs snapshot create / after
            for fd in 3 4; do dd if=/dev/urandom bs=400K count=1 conv=fsync >&$fd; done
            grep -rq secret1 data/objects; exec 3>&- 4>&-
            is_freed() { test $(find data/objects/?? -type f | wc -l) = 1; }
            eventually is_freed; cmp kept a/.snapshots/before/kept; dfs scrub";
        sh(w, &server, script);
    });
}

#[test]
fn removed_directory_is_freed_only_after_its_close() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        let script = r#"
            has_inodes() { dfs fsck | grep "^$1 files"; }
            dfs mkdir /open /unused; exec 3< a/open; dfs rm -r /open /unused
            eventually has_inodes '[12]'; test "$(stat -L -c %h /dev/fd/3)" = 0; has_inodes 2
            exec 3<&-; eventually has_inodes 1"#;
        sh(w, &server, script);
    });
}

#[test]
fn file_that_is_removed_after_a_missed_restart_keeps_its_saved_and_unsaved_data() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let a = w.mount(&server, "a");
        let open = r#"
            seq 50000 > f; dfs put f /; mkfifo go
            timeout 200 python3 -c "if True:
                import os, signal
                fd = os.open('a/f', os.O_RDWR); os.write(fd, b'only copy')
                os.kill($daemon, signal.SIGSTOP); open('opened', 'w'); open('go').read()
                os.fsync(fd)" > log 2>&1 &
            eventually test -e opened"#;
        sh(w, &server, &format!("daemon={}{open}", a.daemon().pid()));
        server.kill();
        server.start();
        sh(
            w,
            &server,
            "dfs rm /f; is_freed() { dfs fsck | grep '^1 files'; }; eventually is_freed",
        );
        a.daemon().resume();
        let check = "
            echo > go; eventually grep OSError log; eventually grep -r 'only copy' cache-a/recovered
            dfs trash restore /f; cmp f a/f";
        sh(w, &server, check);
    });
}
