//! Snapshots, time travel, versions and the trash, through mounts and the `dfs` command.

use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, sys, tree, wait};
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

/// * `same A B`: the trees have equal content and attributes.
/// * `refused TEXT COMMAND...`: the command fails with a message that contains the text.
/// * `as UID COMMAND...`: runs the command as another user.
/// * `eventually COMMAND...`: repeats the command until it succeeds, for at least 30 s.
/// * `moment`: prints a time that no point of automatic history straddles.
const FUNCTIONS: &str = r#"
    for mount in mnt-?; do test -L ${mount#mnt-} || ln -s $mount ${mount#mnt-}; done
    describe() { (cd "$1" && find . -printf '%p %y %m %U %G %n %T@ %l\n' | sort); }
    same() { diff -r --no-dereference -x fifo "$1" "$2"; test "$(describe "$1")" = "$(describe "$2")"; }
    refused() {
        text=$1; shift
        if said=$("$@" 2>&1); then return 1; fi
        echo "$said" | grep -qF -- "$text"
    }
    as() {
        id=$1; shift
        # Other users may have no access to the build directory.
        test -e dfs || cp "$(command -v dfs)" .
        HOME=$PWD PATH=$PWD:$PATH setpriv --reuid "$id" --regid "$id" --clear-groups "$@"
    }
    eventually() { for try in $(seq 300); do "$@" && return; sleep 0.1; done; return 1; }
    next_second() { now=$(date +%s); while [ "$(date +%s)" = "$now" ]; do sleep 0.05; done; }
    moment() { next_second; date -u +%FT%TZ; next_second; }
"#;

/// Creates the directory `project` on the local disk, and a copy of it on the mount `a`.
const PROJECT: &str = "
    mkdir -p project/src/deep project/empty
    echo one > project/src/main.c
    head -c 5000000 /dev/urandom > project/src/deep/large
    ln project/src/main.c project/link; ln -s src/main.c project/symlink; mkfifo project/fifo
    chown -R 1000:1001 project/src; chmod 750 project/src/deep
    cp -a project a/
";

/// Runs a script in the world's directory, with `dfs`, the [`FUNCTIONS`], and a link to each mount.
pub fn sh(w: &World, server: &Server, script: &str) -> String {
    let programs = programs::ours("dfs").parent().unwrap().display().to_string();
    let source = server.source();
    let setup =
        format!("export LC_ALL=C PATH=\"{programs}:$PATH\" DFS_SERVER={source}; {FUNCTIONS}");
    shell::script(LIMIT, w.dir(), &format!("{setup} set -x\n{script}"))
}

/// Like [`sh`] after [`PROJECT`], with the mounts `a` and `b`.
fn with_project(script: &'static str) {
    world::run(LIMIT, move |w| {
        let (server, _a, _b) = w.two_mounts();
        sh(w, &server, &format!("{PROJECT}{script}\ndfs fsck"));
    });
}

#[test]
fn snapshot_is_read_only_unlisted_and_has_all_that_was_closed() {
    with_project(
        r#"
        ls b/project
        for n in $(seq 200); do echo $n > a/project/empty/$n; done
        cp -a a/project expected
        dfs snapshot create /project first
        echo two > a/project/src/main.c; rm -r a/project/src/deep a/project/empty/1*
        test "$(ls -A b/project | grep -c snapshots)" = 0
        test "$(ls b/project/.snapshots)" = first
        same expected b/project/.snapshots/first
        same expected/src a/project/src/.snapshots/first
        test "$(dfs cat /project/.snapshots/first/link)" = one
        cd b/project/.snapshots
        refused 'Read-only' touch first/new
        refused 'Read-only' rm first/link
        refused 'Read-only' chmod 600 first/link
        refused 'Read-only' sh -c 'echo >> first/link'
        refused 'Read-only' mkdir second
        cp first/src/deep/large ../copy; cd ../../..
        cmp project/src/deep/large a/project/copy
        dfs snapshot delete /project first
        test -z "$(ls b/project/.snapshots)"
        refused 'No such file' cat b/project/.snapshots/first/link
        dfs snapshot create /project first
        test "$(cat b/project/.snapshots/first/link)" = two"#,
    );
}

#[test]
fn restore_shows_on_other_mounts_and_can_be_undone() {
    with_project(
        r#"
        dfs snapshot create /project good
        echo bad > a/project/link; mv a/project/src/deep a/project/moved; chmod 700 a/project/src
        rmdir a/project/empty; echo file > a/project/empty
        cp -a b/project bad
        dfs snapshot diff /project good > changes
        grep -x 'M /project/src/main.c' changes; grep -x -- '- /project/src/deep/' changes
        grep -x '+ /project/moved/large' changes; test "$(grep -c symlink changes)" = 0
        undo=$(dfs snapshot restore /project good | sed -n 's/^to undo this: //p')
        same project b/project
        $undo
        same bad b/project
        rm -r a/project
        dfs snapshot list / | grep 'good .*/project (removed)'
        dfs snapshot restore /project good
        same project b/project
        test -z "$(dfs snapshot diff /project good)"
        echo two > a/project/link; touch -r project/link a/project/link
        dfs snapshot diff /project good | grep -x 'M /project/link'"#,
    );
}

#[test]
fn trash_restore_reports_taken_names_and_leaves_out_temporary_files() {
    with_project(
        r#"
        touch a/project/first.lock; rm a/project/first.lock; touch a/project/newest
        rm -r a/project; mkdir a/project; echo new > a/project/symlink
        refused '/project/symlink: skipped' dfs trash restore /project
        test "$(ls b/project | xargs)" = 'empty fifo link newest src symlink'
        test "$(cat b/project/symlink)" = new
        refused 'nor is it in your trash' dfs trash list /typo"#,
    );
}

#[test]
fn deleted_project_can_be_browsed_and_restored_without_a_snapshot() {
    with_project(
        r#"
        sync a/; then=$(moment)
        rm -r a/project
        same project "b/.snapshots/@$then/project"
        test "$(dfs cat --at "$then" /project/link)" = one
        dfs ls --at "$then" /project | grep symlink
        dfs get --at "$then" /project/src fetched; diff -r project/src fetched
        test "$(dfs trash list / | sed 1d | awk '{print $NF}')" = /project/
        dfs trash restore /project
        diff -r --no-dereference -x fifo project b/project
        test "$(stat -c '%u %g %a' b/project/src/deep)" = '1000 1001 750'
        test b/project/link -ef b/project/src/main.c
        test -z "$(dfs trash list / | sed 1d)""#,
    );
}

#[test]
fn versions_follow_a_path_that_an_editor_saves_by_rename() {
    with_project(
        r#"
        for text in first second third; do echo $text > a/.new; mv a/.new a/notes; done
        test "$(dfs versions /notes | sed 1d | wc -l)" = 3
        dfs versions /notes --restore "$(dfs versions /notes | awk 'NR == 2 {print $1}')"
        test "$(cat b/notes)" = first
        moment; echo in-place > a/notes; sync a/notes; moment; echo last > a/notes
        id=$(dfs versions /notes | tail -2 | awk 'NR == 1 {print $1}')
        dfs versions /notes --restore "$id" --to /copy
        test "$(cat b/copy b/notes)" = "$(printf 'in-place\nlast')""#,
    );
}

#[test]
fn users_restore_and_purge_only_their_own_files() {
    with_project(
        r#"
        chmod 1777 a
        as 1000 sh -c 'umask 77; mkdir a/mine; echo secret > a/mine/f; echo x > a/g; rm -r a/mine a/g'
        test -z "$(as 1001 dfs trash list / | sed 1d)"
        refused 'nothing of yours' as 1001 dfs trash restore /mine
        as 1001 dfs trash purge /
        as 1000 dfs trash restore /mine/f
        test "$(as 1000 cat b/mine/f)" = secret
        test "$(stat -c '%u %a' b/mine)" = '1000 700'
        as 1000 dfs trash purge /g
        refused 'nothing of yours' dfs trash restore /g
        refused administrator as 1000 dfs history disable --yes
        refused administrator as 1000 dfs trash purge --everywhere /g"#,
    );
}

#[test]
fn administrator_purges_a_file_from_all_history() {
    with_project(
        r#"
        echo password > a/project/key
        dfs snapshot create /project s
        test "$(cat b/project/.snapshots/s/key)" = password
        refused 'remove it first' dfs trash purge --everywhere /project/key
        rm a/project/key
        dfs trash purge --everywhere /project/key
        refused 'no file at this path' dfs versions /project/key
        refused 'No such file' cat b/project/.snapshots/s/key
        test "$(dfs ls /project/.snapshots/s | grep -c key)" = 0
        test "$(cat b/project/.snapshots/s/link)" = one"#,
    );
}

#[test]
fn wrong_names_and_times_are_explained_and_change_nothing() {
    with_project(
        r#"
        dfs snapshot create /project s
        refused 'already exists' dfs snapshot create /project s
        for name in a/b .. @now ''; do refused 'name' dfs snapshot create /project "$name"; done
        refused '/missing' dfs snapshot create /missing s
        refused 'directory' dfs snapshot create /project/link s
        refused "no snapshot 'typo'" dfs snapshot restore /project typo
        refused "no snapshot 's'" dfs snapshot delete /project/src s
        refused 'live path' dfs snapshot restore /project/.snapshots/s s
        refused 'already exists' dfs snapshot restore /project/src s --to /project/empty
        refused 'is not a time' dfs snapshot restore /project @soon
        refused 'is not a time' dfs ls --at '2026-02-30 10:00' /project
        refused 'future' dfs ls --at 2999-01-01 /project
        refused 'reach back' dfs snapshot restore /project '@3d ago'
        refused "no version" dfs versions /project/link --restore 0
        refused '--yes' dfs history disable
        same project b/project
        test "$(ls b/project/.snapshots)" = s"#,
    );
}

#[test]
fn strict_mount_reads_a_snapshot_but_cannot_open_it_for_writing() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let _a = w.mount_builder(&server, "a").option("mode=strict").start();
        let script = "
            echo old > a/f; dfs snapshot create / s; echo new > a/f
            grep -x old a/.snapshots/s/f
            refused Read-only sh -c ': >> a/.snapshots/s/f'";
        sh(w, &server, script);
    });
}

#[test]
fn real_entry_named_snapshots_wins() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().arg("--no-history").start();
        let _mounts = [w.mount(&server, "a"), w.mount(&server, "b")];
        let script = r#"
            mkdir -p a/old/.snapshots; echo mine > a/old/.snapshots/f; echo data > a/f
            refused 'dfs history enable' dfs snapshot create / s
            test ! -e b/.snapshots
            dfs history enable; dfs snapshot create / s
            test "$(ls b/old/.snapshots)" = f
            test "$(cat b/.snapshots/s/old/.snapshots/f)" = mine
            dfs fsck
            mkdir -p copy/.snapshots/x; echo new > copy/.snapshots/x/f
            dfs put copy /copy
            test "$(cat b/copy/.snapshots/x/f)" = new"#;
        sh(w, &server, script);
    });
}

#[test]
fn history_survives_a_crash_and_a_backup() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let (server, _a, b) = w.two_mounts_with_short_sessions();
        sh(w, &server, &format!("{PROJECT} dfs snapshot create / s; rm -r a/project; sync a/"));
        let open = fs::File::open(b.at(".snapshots/s/project/src/deep/large")).unwrap();
        server.kill_and_restart();
        open.read_exact_at(&mut [0; 10], 4_900_000).unwrap();
        drop(open);
        sh(w, &server, "same project b/.snapshots/s/project; dfs backup bk; dfs restore bk new");
        let restored = w.server_builder().data(&w.dir().join("new")).start();
        let _c = w.mount(&restored, "c");
        let script = "same project c/.snapshots/s/project; dfs trash restore /project; dfs scrub";
        sh(w, &restored, script);
        tree::compare(&w.dir().join("project/src"), &w.dir().join("c/project/src"));
    });
}

#[test]
fn lost_data_fails_checks_for_snapshots_and_is_a_warning_for_the_trash() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 200000 /dev/urandom > random; echo small > small
            dfs mkdir /d; dfs put random /d/f; dfs put random /outside
            dfs snapshot create /d s
            dfs put small /d/f; dfs put small /outside; dfs put random /removed; dfs rm /removed
            until dfs scrub | grep '^4 files'; do sleep 0.1; done
            rm data/objects/??/??/*
            refused '/d/f: in a snapshot: bytes 0 to 200000 are lost' dfs scrub
            refused '1 object of 1 file is lost' dfs health
            refused 'no intact copy' dfs backup first
            dfs snapshot delete /d s
            dfs scrub; dfs health; dfs backup second; dfs backup --verify second
            dfs scrub 2>&1 | grep 'warning: /removed: in the trash'
            dfs backup --verify second 2>&1 | grep 'warning: /removed: in the trash'";
        sh(w, &w.server(), script);
    });
}

/// Writes far more than a disk of 256 MiB holds, while little of it is live.
pub const CHURN: &str = r#"
    head -c 30000000 /dev/urandom > random
    dd if=random of=a/kept bs=1M conv=fsync; dfs snapshot create / s; rm a/kept
    for n in $(seq 8); do
        dd if=random of=a/rewritten bs=1M conv=fsync
        dd if=random of=a/removed$n bs=1M conv=fsync; rm a/removed$n
    done
    cmp random b/.snapshots/s/kept; cmp random b/rewritten
    refused 'nothing of yours' dfs trash restore /removed1
    dfs trash restore /removed8; cmp random b/removed8
"#;

#[test]
fn history_gives_way_on_a_full_disk_and_snapshots_do_not() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().data(&w.small_disk("disk", 256).join("data")).start();
        let _mounts = [w.mount(&server, "a"), w.mount(&server, "b")];
        sh(w, &server, CHURN);
        let fill = "
            head -c 20000000 random > part
            refused 'no space' sh -ec 'for n in $(seq 13); do dfs put part /fill$n; done'
            cmp random b/.snapshots/s/kept
            dfs snapshot delete / s
            dfs put part /fits";
        sh(w, &server, fill);
    });
}

#[test]
fn space_returns_after_a_purge() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().env(("DFS_TEST_TIMERS", "collection=300ms")).start();
        let _a = w.mount(&server, "a");
        let script = "
            dd if=/dev/urandom of=a/large bs=1M count=20 conv=fsync; moment; rm a/large; sync a/
            dfs df | grep 'trash 20'
            dfs trash purge /large";
        sh(w, &server, script);
        let is_freed = || sys::disk_usage(&server.data().join("objects")) < 5 << 20;
        wait::until_true(LIMIT / 2, "the deletion of the objects", is_freed);
    });
}

#[test]
fn corrupt_file_is_replaced_from_a_backup_as_the_manual_describes() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().data(&w.dir().join("data")).start();
        let script = "
            head -c 1M /dev/urandom > intact; dfs put intact /report; dfs backup backup
            object=$(find data/objects/?? -type f -size +999k)
            dd if=/dev/zero of=$object count=1 conv=notrunc; refused /report dfs scrub
            dfs restore backup report --path /report
            dfs mv /report /report.corrupt; dfs put report /report; dfs cat /report | cmp - intact
            dfs rm /report.corrupt; dfs trash purge --everywhere /report.corrupt
            eventually test ! -e $object
            dfs scrub; dfs backup another; dfs cat /report | cmp - intact";
        sh(w, &server, script);
    });
}

#[test]
fn regression_corrupt_data_of_the_trash_is_reported_and_repaired_in_a_backup() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 1M /dev/urandom > f; dfs mkdir /d; dfs put f /d/f; dfs rm -r /d
            is_freed() { dfs scrub | grep '^1 files.*nothing is wrong$'; }
            eventually is_freed; dfs backup backup
            corrupt() { dd if=/dev/zero of=$(find $1/objects/?? -type f) count=1 conv=notrunc; }
            finding='/d/f: in the trash or an earlier version: bytes 0 to'
            corrupt backup; refused \"$finding\" dfs backup --verify backup
            dfs backup --repair backup; dfs backup --verify backup
            corrupt data; dfs scrub 2> warnings; grep \"$finding\" warnings; dfs health
            dfs fsck --data --repair --json 2> warnings; grep \"$finding\" warnings
            dfs trash purge /d; eventually is_freed";
        sh(w, &w.server(), script);
    });
}

#[test]
fn regression_scrub_repairs_the_replicas_of_the_trash() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().args(["--role=name", "--replicas=2"]).start();
        let _stores = ["one", "two"].map(|name| crate::cluster::store(w, &server, name));
        let script = "
            head -c 200K /dev/urandom > f; dfs put f /; dfs rm /f
            is_freed() { dfs scrub | grep '^1 files'; }
            data() { find $1/objects/?? -type f -size +100k; }
            eventually is_freed; cmp $(data one) $(data two)
            dd if=/dev/zero of=$(data one) count=1 conv=notrunc
            dfs scrub 2>&1 | grep '/f: in the trash.*rewritten from'
            cmp $(data one) $(data two)";
        sh(w, &server, script);
    });
}
