//! Quotas and usage, through mounts and the `dfs` command.

use crate::history::sh;
use dfs_tests::relay::Relay;
use dfs_tests::{sys, wait, world};
use nix::libc::EDQUOT;
use std::fs;
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

fn with_mounts(script: &'static str) {
    world::run(LIMIT, move |w| {
        let (server, _a, _b) = w.two_mounts();
        sh(w, &server, &format!("head -c 3145728 /dev/urandom > random; {script}\ndfs fsck"));
    });
}

#[test]
fn directory_quota_refuses_every_kind_of_growth_and_no_removal() {
    with_mounts(
        r#"
        mkdir -p a/q/below a/outside; cp random a/q/below/one; cp random a/outside/two
        dfs quota set /q --size 4M --inodes 5
        test "$(df --output=size b/q/below | sed 1d | tr -d ' ')" = 4096
        refused 'quota exceeded' dd if=random of=b/q/written conv=fsync
        rm -f b/q/written
        refused 'quota of a parent directory' dfs put random /q/put
        refused 'quota' dfs cp /outside/two /q/copied
        refused 'quota exceeded' mv a/outside a/q/
        refused 'quota exceeded' mv a/outside/two a/q/
        dfs snapshot create / s
        refused 'quota' dfs snapshot restore /outside s --to /q/restored
        test "$(ls b/q)" = below
        touch a/q/1 b/q/2 a/q/3
        refused 'quota exceeded' mkdir b/q/4
        dfs health | grep '^warning *quotas'
        dfs quota set /q --size 1M
        mv a/q/below/one a/q/1; rm a/q/1
        dfs quota set /q --size 4M
        mv b/outside/two b/q/
        dfs quota remove /q
        cp random a/q/three
        refused 'no such quota' dfs quota remove /q"#,
    );
}

#[test]
fn user_and_group_quotas_follow_the_owner() {
    with_mounts(
        r#"
        chmod 1777 a; chmod 644 random
        dfs quota set --user 1000 --size 4M; dfs quota set --group 1001 --inodes 1
        as 1000 cp random a/one
        refused 'quota exceeded' as 1000 dd if=random of=b/two conv=fsync
        rm -f b/two; cp random a/other
        refused 'quota exceeded' chown 1000 b/other
        as 1001 touch a/first
        refused 'quota exceeded' as 1001 touch a/second
        test "$(as 1000 dfs quota list | sed 1d | wc -l)" = 1
        refused administrator as 1000 dfs quota remove --user 1000
        rm a/one; chown 1000 b/other"#,
    );
}

#[test]
fn regression_change_of_the_owner_is_held_to_the_quota_in_a_delegated_directory() {
    with_mounts(
        r#"
        dfs quota set --group 1001 --inodes 2; dfs quota set --user 1000 --size 4M
        mkdir a/d; for n in $(seq 20); do echo > a/d/$n; done
        chgrp 1001 a/d/1 a/d/2
        for n in $(seq 3 20); do refused 'quota exceeded' chgrp 1001 a/d/$n; done
        cp random a/d/one; cp random a/d/two; chown 1000 a/d/one
        refused 'quota exceeded' chown 1000 a/d/two
        chown 1000 random; refused 'quota exceeded' cp -p random a/d/copy; cmp random b/d/copy
        test "$(find b/d -group 1001 -o -user 1000 | wc -l)" = 3"#,
    );
}

#[test]
fn regression_write_follows_the_quotas_that_a_file_has_moved_to() {
    with_mounts(
        r#"
        mkdir -p a/d/below a/q; dfs quota set --group 1001 --size 100K; dfs quota set /q --size 100K
        for file in group moved linked below/inside; do : > a/d/$file; done
        exec 3> a/d/new
        chgrp 1001 a/d/group; mv a/d/moved a/d/below a/q/; ln a/d/linked a/q/; rm a/d/linked
        echo unaffected >&3
        for file in d/group q/moved q/linked q/below/inside; do
            if printf %300000s x > a/$file; then exit 1; fi
        done
        echo good > a/q/config
        refused 'quota exceeded' python3 -c "if True:
            import os
            os.write(os.open('a/d/open', os.O_CREAT | os.O_WRONLY), b'x' * 300000)
            os.rename('a/d/open', 'a/q/config')"
        test "$(cat b/q/config)" = good
        printf %90000s x > a/q/moved; sync a/q/moved
        if printf %50000s x >> a/q/config; then exit 1; fi"#,
    );
}

#[test]
fn regression_refused_file_fails_no_reader_and_replaces_nothing_from_the_recovery_area() {
    with_mounts(
        r#"
        mkdir a/q; dfs quota set /q --size 1M; echo good > a/q/config
        truncate -s 2000000 a/q/new; printf %2000000s x 1<> a/q/new
        test "$(cat a/q/new | wc -c)" = 2000000; cp a/q/new a/copy; cmp a/q/new b/copy
        echo theirs >> b/q/new
        eventually getfattr -n user.dfs.conflict a/q/new
        echo more >> a/q/new
        refused 'quota exceeded' mv a/q/new a/q/config
        newest() { echo "cache-a/recovered/$(getfattr --only-values -n user.dfs.conflict a/q/new)"; }
        entry=$(newest).txt
        cp "$entry" intact; echo corrupt > "$entry"
        refused 'quota exceeded' mv a/q/new a/q/config
        cp intact "$entry"
        printf %2000000s x 1<> a/q/new; echo theirs >> b/q/new
        has_second() { test "$(newest).txt" != "$entry"; }; eventually has_second
        rm "$(newest)".*
        refused 'quota exceeded' mv a/q/new a/q/config
        test "$(cat b/q/config)" = good
        echo again > a/q/new; mv a/q/new a/q/config"#,
    );
}

#[test]
fn wrong_limits_are_explained_and_change_nothing() {
    with_mounts(
        r#"
        mkdir a/q; touch a/file
        for size in 0 -1 ten 10X 99999999999T; do refused size dfs quota set /q --size=$size; done
        refused 'required' dfs quota set /q
        refused '/missing' dfs quota set /missing --size 1G
        refused 'only directories' dfs quota set /file --size 1G
        refused 'no-such-user' dfs quota set --user no-such-user --size 1G
        test -z "$(dfs quota list | sed 1d)""#,
    );
}

#[test]
fn du_equals_a_walk() {
    with_mounts(
        r#"
        mkdir -p a/t/one/deep a/t/two; cp random a/t/one/deep/f; ln a/t/one/deep/f a/t/one/link
        truncate -s 1G a/t/two/sparse; mv a/t/one/deep a/t/two/; rm a/t/two/deep/f
        for n in $(seq 100); do echo $n > a/t/two/$n; done
        test "$(dfs du /t)" = "$(dfs du --walk /t)""#,
    );
}

/// Creates a file, and returns the error of any step, including `close`.
fn create(path: &Path) -> Result<(), i32> {
    let mut file = fs::File::create(path).map_err(dfs_tests::sys::errno)?;
    file.write_all(&[7; 4096]).map_err(dfs_tests::sys::errno)?;
    nix::unistd::close(file.into_raw_fd()).map_err(|errno| errno as i32)
}

#[test]
fn four_clients_in_one_quota_lose_no_closed_file() {
    const INODES: usize = 3000;
    /// What one client may have acknowledged early.
    const EXCESS: usize = 1024;
    world::run(LIMIT, |w| {
        let server = w.server();
        let mounts = ["a", "b", "c", "d"].map(|name| w.mount(&server, name));
        sh(w, &server, &format!("mkdir a/q; dfs quota set /q --inodes {INODES}"));
        let tasks = [0, 1, 2, 3].map(|n| {
            let dir = mounts[n].at(format!("q/{n}"));
            fs::create_dir(&dir).unwrap();
            wait::start("a writer", move || {
                let failed = |n: usize| Some((n, create(&dir.join(n.to_string())).err()?));
                (0..2 * INODES).find_map(failed).expect("the quota applies")
            })
        });
        let ends = tasks.map(|task| task.within(LIMIT));
        let reader = w.mount(&server, "reader");
        for (n, (closed, error)) in ends.into_iter().enumerate() {
            assert_eq!(error, EDQUOT);
            for file in 0..closed {
                assert_eq!(fs::read(reader.at(format!("q/{n}/{file}"))).unwrap(), [7; 4096]);
            }
        }
        let total: usize = ends.iter().map(|(closed, _)| closed + 1).sum();
        assert!((INODES..=INODES + 4 * EXCESS).contains(&total), "{total}");
        sh(w, &server, "rm -r a/q/*; touch b/q/fits; dfs fsck");
    });
}

#[test]
fn regression_write_fails_at_a_full_quota_and_replaces_nothing() {
    with_mounts(
        r#"
        mkdir a/q; echo old > a/q/config; head -c 1046528 random > a/q/filler
        dfs quota set /q --size 1M
        refused 'quota exceeded' bash -c 'printf %5000s new > a/q/new && mv a/q/new a/q/config'
        test "$(cat b/q/config)" = old
        rm a/q/filler; printf %5000s new > b/q/new; mv b/q/new b/q/config; grep new a/q/config"#,
    );
}

#[test]
fn regression_write_to_a_new_file_in_a_delegated_directory_fails_at_the_quota() {
    with_mounts(
        r#"
        dfs mkdir /q; dfs quota set /q --size 66M
        mkdir a/q/d; echo small > a/q/d/small
        refused 'error writing' dd if=/dev/zero of=a/q/d/large bs=1M count=70
        sync a/q/d/large; test "$(stat -c %s b/q/d/large)" = $((65 << 20))"#,
    );
}

#[test]
fn regression_overwrite_fails_above_a_quota_that_was_just_set() {
    with_mounts(
        r#"
        mkdir a/q; echo old > a/q/config; echo old > a/q/log; head -c 1048576 random > a/q/filler
        exec 3>> a/q/log; sync a/q/*; cat b/q/filler a/q/filler > /dev/null
        dfs quota set /q --size 1M
        # This waits for an invalidation, which follows the notice of the quota.
        chmod 600 b/q/filler
        if printf %5000s x >&3; then exit 1; fi
        refused 'quota exceeded' bash -c 'echo new > a/q/config'"#,
    );
}

#[test]
fn regression_write_fails_above_a_quota_that_was_set_during_a_partition() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        sh(w, &server, "dfs mkdir /q; echo old > log; dfs put log /q/log");
        let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        // A process that starts later would have to close the file.
        let script = "until test -e cut; do sleep 0.1; done; dfs quota set /q --size 64K";
        std::thread::scope(|scope| {
            let admin = scope.spawn(|| sh(w, &server, &format!(": > started; {script}")));
            wait::until_true(LIMIT, "the shell", || w.dir().join("started").exists());
            let mut file = fs::File::options().write(true).open(a.at("q/log")).unwrap();
            relay.cut();
            fs::write(w.dir().join("cut"), "").unwrap();
            admin.join().unwrap();
            wait::until_true(LIMIT, "the lapse", || a.log().contains("the session lease ran out"));
            relay.silence();
            fs::create_dir(a.at("reconnected")).unwrap();
            assert_eq!(file.write_all(&[1; 100_000]).map_err(sys::errno), Err(EDQUOT));
        });
    });
}

#[test]
fn snapshots_beyond_a_quota_are_shown_and_can_be_limited() {
    with_mounts(
        r#"
        chmod 644 random; mkdir a/home; chown 1000 a/home; dfs quota set /home --size 4M
        for n in 1 2 3; do as 1000 dfs put random /home/$n; as 1000 dfs snapshot create /home s$n; rm a/home/$n; done
        as 1000 dfs history | grep 'retain 9.0 MiB, quota 4.0 MiB'
        test "$(as 1001 dfs history | grep -c retain)" = 0
        eventually sh -c "dfs health | grep '^warning *snapshots.*user 1000'"
        dfs history set --snapshot-limit on
        refused 'retain more than the quota' as 1000 dfs snapshot create /home s4"#,
    );
}

#[test]
fn regression_files_without_a_name_share_the_room_of_their_quota() {
    with_mounts(
        r#"
        mkdir a/q; dfs quota set /q --size 4M
        save() { dd if=random bs=3M conv=fsync >&$1; }
        exec 3> a/q/one 4> b/q/two; rm a/q/one b/q/two
        save 3; refused 'quota exceeded' save 4
        cp random b/q/named; rm b/q/named
        exec 3>&-; eventually sync /dev/fd/4; cmp random /dev/fd/4"#,
    );
}

#[test]
fn regression_write_to_a_temporary_file_fails_at_the_quota_and_its_close_makes_room() {
    with_mounts(
        r#"
        mkdir a/q; dfs quota set /q --size 4M
        python3 -c "if True:
            import errno, os
            def removed():
                fd = os.open('a/q/f', os.O_CREAT | os.O_RDWR); os.unlink('a/q/f'); return fd
            for create in [removed, lambda: os.open('a/q', os.O_TMPFILE | os.O_RDWR)] * 3:
                fd = create(); os.write(fd, b'x' * (4 << 20)); os.fsync(fd)
                try: os.write(fd, b'x' * 4096); exit('the write succeeded')
                except OSError as error: assert error.errno == errno.EDQUOT
                os.close(fd)""#,
    );
}

#[test]
fn regression_removed_file_keeps_its_quota_after_its_directory_is_gone() {
    with_mounts(
        r#"
        mkdir -p a/q/dir; dfs quota set /q --size 1M; exec 3> a/q/dir/f; rm -r a/q/dir
        is_freed() { dfs fsck | grep '^3 files'; }; eventually is_freed
        save() { dd if=random bs=3M conv=fsync >&3; }; refused 'quota exceeded' save"#,
    );
}

#[test]
fn regression_buffered_or_mapped_data_beyond_a_quota_is_not_published() {
    let script = r#"
        dfs mkdir /q; echo good > good; dfs put good /q/
        dfs quota set /q --size 1M
        python3 -c "if True:
            import errno, mmap, os
            def refused(call, *args, code=errno.EDQUOT, **named):
                try: call(*args, **named)
                except OSError as error: assert error.errno == code, error
                else: exit(f'{call} succeeded on {mount}')
            data, fds = b'x' * (2 << 20), os.open('/proc/self/fd', os.O_RDONLY)
            def filled(name, flag):
                fd = os.open(f'{mount}/q/{name}', os.O_RDWR | flag); os.ftruncate(fd, len(data))
                if mount == 'c': return fd, os.write(fd, data)
                pages = mmap.mmap(fd, 0); pages[:] = data; return fd, pages
            for mount in 'abc':
                fd, pages = filled('', os.O_TMPFILE)
                refused(os.link, str(fd), f'{mount}/q/linked', src_dir_fd=fds)
                fd, pages = filled(mount, os.O_CREAT)
                refused(os.rename, f'{mount}/q/{mount}', f'{mount}/q/good')
                # The kernel reports a failed write of its pages as EIO.
                refused(os.close, fd, code=errno.EIO if mount == 'b' else errno.EDQUOT)"
        dfs cat /q/good | cmp good; dfs quota remove /q"#;
    world::run(LIMIT, move |w| {
        let server = w.server();
        let modes = [("a", "close"), ("b", "strict"), ("c", "strict,write_back=on")];
        let _mounts = modes.map(|(name, mode)| {
            w.mount_builder(&server, name).option(format!("mode={mode}")).start()
        });
        sh(w, &server, script);
    });
}

#[test]
fn regression_refused_data_of_closed_files_in_strict_mode_reaches_the_recovery_area() {
    let write = r#"
        dfs mkdir /q; echo good > a/q/good; dfs quota set /q --size 1M
        head -c 3M /dev/urandom > random; truncate -s 3M a/q/mapped a/q/buffered
        python3 -c "if True:
            import mmap, os
            data = open('random', 'rb').read()
            pages = mmap.mmap(os.open('a/q/mapped', os.O_RDWR), 0); os.closerange(3, 99)
            os.write(os.open('a/q/buffered', os.O_WRONLY), data)
            pages[:] = data; os._exit(0)"
        for file in mapped buffered; do refused 'quota exceeded' mv a/q/$file a/q/good; done"#;
    let recover = r#"
        dfs quota remove /q
        for file in mapped buffered; do
            refused 'quota exceeded' mv a/q/$file a/q/good
            entry="--cache cache-a $(getfattr --only-values -n user.dfs.conflict a/q/$file)"
            dfs recovered apply --force $entry; dfs recovered drop $entry
            mv a/q/$file a/q/good; dfs cat /q/good | cmp random
        done"#;
    world::run(LIMIT, move |w| {
        let server = w.server();
        for script in [write, recover] {
            let mut a = w.mount_builder(&server, "a").option("mode=strict,write_back=on").start();
            sh(w, &server, script);
            a.unmount();
        }
    });
}

/// Leaves buffered writes of `a/q/new` that `close` has refused.
const REFUSED_AT_CLOSE: &str = "
    dfs mkdir /q; echo good > a/q/good; dfs quota set /q --size 1M; head -c 3M /dev/urandom > random
    refused 'quota exceeded' dd if=random of=a/q/new bs=1M";
const WRITE_BACK: &str = "mode=strict,write_back=on";

#[test]
fn regression_refused_buffered_writes_survive_a_killed_mount() {
    let recover = "
        dfs quota remove /q; refused 'quota exceeded' mv a/q/new a/q/good
        entry=$(getfattr --only-values -n user.dfs.conflict a/q/new)
        dfs recovered apply --cache cache-a $entry; dfs cat /q/new | cmp random";
    world::run(LIMIT, move |w| {
        let server = w.server();
        let mut a = w.mount_builder(&server, "a").option(WRITE_BACK).start();
        sh(w, &server, REFUSED_AT_CLOSE);
        a.kill_and_detach();
        a.again();
        sh(w, &server, recover);
    });
}

#[test]
fn regression_refused_buffered_writes_allow_a_rewrite_and_leave_no_copy_once_committed() {
    let script = "
        entries() { test $(find cache-a -path '*/recovered/*.txt' | wc -l) = $1; }
        echo small > a/q/new; mv a/q/new a/q/good; dfs cat /q/good | grep -qx small
        refused 'quota exceeded' dd if=random of=a/q/new bs=1M; entries 2
        dfs quota remove /q; mv a/q/new a/q/good; dfs cat /q/good | cmp random; entries 1";
    world::run(LIMIT, move |w| {
        let server = w.server();
        let _a = w.mount_builder(&server, "a").option(WRITE_BACK).start();
        sh(w, &server, REFUSED_AT_CLOSE);
        sh(w, &server, script);
    });
}

#[test]
fn regression_unmount_reports_refused_writes_that_a_full_cache_disk_cannot_keep() {
    world::run(LIMIT, |w| {
        let (server, disk) = (w.server(), w.small_disk("disk", 96));
        let builder = w.mount_builder(&server, "a").cache(&disk.join("c")).option("cache_size=64m");
        let mut a = builder.option(WRITE_BACK).start();
        sh(
            w,
            &server,
            "refused 'No space' dd if=/dev/zero of=disk/f bs=1M; truncate -s -1M disk/f",
        );
        sh(w, &server, REFUSED_AT_CLOSE);
        a.unmount();
        assert!(a.log().contains("not everything is saved: /q/new"), "{}", a.log());
    });
}
