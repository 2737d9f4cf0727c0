//! Upgrades of snapshots, the trash and quotas. The previous release must be aa3fa6a or later.

use super::services::STEP;
use super::upgrade::{Cluster, LIMIT, TIMERS, previous_release};
use crate::history::sh;
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::wait;
use dfs_tests::world::{self, World};

/// Prints the JSON listings of the previous release's command, which an upgrade must not change.
const LISTINGS: &str = r#"
    listings() {
        for list in 'snapshot list /project' 'trash list /removed' 'quota list' 'du /limited'; do
            "$OLD/dfs" $list --json
        done
    }
"#;

/// Afterwards only the snapshot refers to the objects of `project`, and only the trash to those of
/// `removed`. `expected` is a local copy of both.
const POPULATE: &str = r#"
    PATH=$OLD:$PATH
    mkdir -p expected/project/deep expected/removed $M/limited $M/scheduled; mkdir -m 1777 $M/shared
    for file in project/rewritten project/deep/large removed/large random; do
        head -c 3145728 /dev/urandom > expected/$file
    done
    echo small | tee expected/project/small > expected/removed/small
    ln -s small expected/project/symlink; chown -R 1000:1001 expected/project/deep
    cp -a expected/project expected/removed $M/; sync $M/project/rewritten $M/*/deep/large $M/*/large
    stat -c %i $M/project/rewritten $M/project/deep/large $M/removed/large > inodes
    cp -a $M/project expected/snapshot
    dfs snapshot create /project before
    rm -r $M/project/deep $M/project/rewritten; echo later > $M/project/rewritten
    dfs trash purge /project
    rm -r $M/removed
    dfs snapshot schedule /scheduled --daily 3
    dfs history set --trash-days 30
    dfs quota set /limited --size 4M --inodes 3
    dfs quota set --user 1000 --size 4M
    dfs quota set --group 1002 --inodes 1
    dd if=expected/random of=$M/limited/full conv=fsync
    dd if=expected/random of=$M/shared/owned conv=fsync; chown 1000:1002 $M/shared/owned
    listings > listed
    for fact in '"before"' '"/removed"' '"/limited"' 3145728; do grep -F $fact listed; done
"#;

/// Leaves the snapshot, the trash entry and the usage of the quotas unchanged.
const CHECK: &str = r#"
    listings | diff listed -
    same expected/snapshot $M/project/.snapshots/before
    test "$(cat $M/project/rewritten)" = later
    dfs snapshot list /scheduled | grep -x 'schedule of /scheduled: 3 daily'
    dfs history | grep 'for 30 days'
    dfs trash list / | grep ' /removed'
    refused quota dfs put expected/random /limited/more
    refused 'quota exceeded' as 1002 touch $M/shared/second
    refused 'quota exceeded' as 1000 dd of=$M/shared/other conv=fsync < expected/random
    rm -f $M/shared/other
"#;

/// Uses what the previous release recorded, and then releases all of it.
const USE: &str = r#"
    dfs trash restore /removed
    diff -r expected/removed $M/removed
    # The restored files count towards the quota of user 1000.
    rm $M/shared/owned
    dfs snapshot restore /project before --to /restored
    diff -r --no-dereference expected/project $M/restored
    rm $M/limited/full
    dd if=expected/random of=$M/limited/again conv=fsync
    refused 'quota exceeded' mkdir $M/limited/1 $M/limited/2 $M/limited/3
    dfs fsck; dfs scrub
    dfs snapshot delete /project before
    rm -r $M/removed $M/restored; dfs history disable --yes
"#;

/// Runs a script in which `$M` is the mount and `$OLD` the directory of the previous release.
fn run(w: &World, server: &Server, mount: &Mount, script: &str) {
    let (mount, old) = (mount.path().display(), previous_release());
    sh(w, server, &format!("M='{mount}' OLD='{}'{LISTINGS}{script}", old.display()));
}

fn check(w: &World, server: &Server, mount: &Mount) {
    run(w, server, mount, CHECK);
}

/// Requires that the retained data survives a collection, and is freed once nothing retains it.
fn use_and_free(w: &World, server: &Server, mount: &Mount, stores: &[&Server]) {
    let directories = stores.iter().map(|store| format!("'{}/objects' ", store.data().display()));
    let directories: String = directories.collect();
    let find = format!("for inode in $(cat inodes); do find {directories} -name $inode.'*'; done");
    let retained = || sh(w, server, &find).lines().count();
    sh(w, server, "dfs gc --purge-quarantine");
    assert!(retained() >= 3 * stores.len(), "each store has the objects of three files");
    check(w, server, mount);
    run(w, server, mount, USE);
    wait::until_true(STEP * 3, "the deletion of the retained objects", || retained() == 0);
    sh(w, server, "dfs fsck; dfs health");
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn single_server_keeps_snapshots_trash_and_quotas() {
    world::run(LIMIT, |w| {
        let old = previous_release();
        let server = w.server_builder().programs(&old).start();
        let old_mount = w.mount_builder(&server, "old").programs(&old).start();
        run(w, &server, &old_mount, POPULATE);
        run(w, &server, &old_mount, "$OLD/dfs backup backup");

        server.kill();
        let server = w.server_builder().env(TIMERS).at(server.address()).start();
        check(w, &server, &old_mount);
        use_and_free(w, &server, &w.mount(&server, "new"), &[&server]);

        sh(w, &server, "dfs restore backup from-backup");
        let restored = w.server_builder().data(&w.dir().join("from-backup")).env(TIMERS).start();
        check(w, &restored, &w.mount(&restored, "restored"));
    });
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn cluster_keeps_snapshots_trash_and_quotas_at_every_stage() {
    world::run(LIMIT, |w| {
        let mut cluster = Cluster::start(w, &[], check);
        let is_healthy = || {
            let script =
                format!("'{}/dfs' health >&2 && echo yes || true", previous_release().display());
            sh(w, &cluster.names[0], &script) == "yes\n"
        };
        wait::until_true(STEP, "a healthy cluster", is_healthy);
        run(w, &cluster.names[0], &cluster.mount, POPULATE);
        cluster.upgrade();
        let leader = &cluster.names[0];
        use_and_free(w, leader, &w.mount(leader, "new"), &cluster.stores.each_ref());
    });
}
