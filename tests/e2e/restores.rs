//! History where it meets renames, permissions and programs that are reading it.

use crate::history::sh;
use dfs_core::access::{Acl, Entry, Tag};
use dfs_tests::{sys, world};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

pub(crate) fn with_mounts(script: &'static str) {
    world::run(LIMIT, move |w| {
        let (server, _a, _b) = w.two_mounts();
        sh(w, &server, &format!("chmod 777 a; {script}\ndfs fsck"));
    });
}

#[test]
fn regression_restore_renames_back_and_writes_into_no_other_file() {
    with_mounts(
        r#"
        mkdir -p a/p/dir; echo moved > a/p/dir/f; (umask 77; echo private > a/p/key)
        inode=$(stat -c %i b/p/dir/f)
        dfs snapshot create /p s
        mv a/p/dir a/p/renamed
        rm a/p/key; echo public > a/public; ln a/public a/p/key
        dfs snapshot restore /p s
        test "$(stat -c %i b/p/dir/f)" = "$inode"
        test "$(cat b/public b/p/key | xargs)" = 'public private'
        refused 'Permission denied' as 1000 cat b/p/key"#,
    );
}

#[test]
fn regression_undo_reports_purged_files_and_keeps_what_has_their_names() {
    with_mounts(
        r#"
        mkdir a/p; echo old > a/p/replaced; dfs snapshot create /p s
        rm a/p/replaced; echo secret > a/p/replaced; echo secret > a/p/added
        undo=$(dfs snapshot restore /p s | sed -n 's/^to undo this: //p')
        dfs trash purge /p
        if $undo > out 2> errors; then exit 1; fi
        grep '2 entries were purged' out; grep '/p/replaced.*purged' errors
        test "$(cat b/p/*)" = old"#,
    );
}

#[test]
fn regression_file_stays_in_the_trash_of_its_owner_when_another_user_restores_it() {
    with_mounts(
        r#"
        as 1000 sh -c 'echo mine > a/f'; as 1001 rm -f a/f
        as 1001 dfs trash restore /f --to /copy; as 1001 rm a/copy; as 1001 dfs trash purge /
        as 1000 dfs trash restore /f
        test "$(cat b/f) $(stat -c %u b/f)" = 'mine 1000'"#,
    );
}

#[test]
fn regression_purge_reaches_a_file_that_was_restored_elsewhere_and_reports_other_names() {
    with_mounts(
        r#"
        echo secret > a/f; echo linked > a/one; mkdir a/d; ln a/one a/d/two
        before=$(moment)
        rm a/f; dfs trash restore /f --to /g; rm a/g; dfs trash purge /g
        dfs cat --at $before /f
        dfs trash purge /f | grep '1 purged'; refused 'no such' dfs cat --at $before /f
        rm a/one a/d/two; dfs trash purge /one | grep '^1 files keep their data'"#,
    );
}

#[test]
fn regression_restore_reports_the_owners_that_it_cannot_restore() {
    with_mounts(
        r#"
        as 1000 mkdir -m 777 a/p; as 1001 sh -c 'echo theirs > a/p/f'; as 1000 touch a/p/own
        as 1000 dfs snapshot create /p s; as 1000 rm -f a/p/f a/p/own
        as 1000 dfs snapshot restore /p s | grep '^1 entries now belong to you'"#,
    );
}

#[test]
fn regression_purge_hides_its_file_from_mounts_and_spares_other_readers() {
    with_mounts(
        r#"
        mkdir a/d; echo secret > a/d/key; echo other > a/d/other; sync a/d; then=$(moment)
        rm a/d/key; cd "b/.snapshots/@$then/d"
        grep secret key; exec 3< other
        (cd "$0"; dfs trash purge /d/key)
        refused 'No such file' cat key
        test "$(ls)" = other; grep other <&3; exec 3<&-; cd "$0""#,
    );
}

#[test]
fn regression_closing_a_directory_hides_its_past() {
    with_mounts(
        r#"
        mkdir a/d; echo text > a/d/f; dfs snapshot create / s
        as 1000 cat b/.snapshots/s/d/f
        dfs chmod go-rwx /d
        refused 'Permission denied' as 1000 cat b/.snapshots/s/d/f
        refused 'permission denied' as 1000 dfs cat /.snapshots/s/d/f
        dfs chown -R 1000:1001 /d
        test "$(stat -c '%u:%g %a' b/d b/d/f | xargs)" = '1000:1001 700 1000:1001 644'
        as 1000 cat b/.snapshots/s/d/f"#,
    );
}

#[test]
fn regression_relative_time_is_one_tree_while_it_is_in_use() {
    with_mounts(
        r#"
        mkdir a/d; echo old > a/d/f; sync a/d; moment
        exec 3< 'b/.snapshots/@1s ago/d/f'
        echo new > a/d/f; sync a/d/f; moment
        grep old 'b/.snapshots/@1s ago/d/f'; exec 3<&-
        dfs get -r '/.snapshots/@1s ago/d' copy; grep new copy/f
        dfs ls --at today / 2>&1 | grep -v 'not a time'"#,
    );
}

#[test]
fn diff_shows_a_change_of_only_the_acl() {
    world::run(LIMIT, |w| {
        let (server, a, _b) = w.two_mounts();
        let grant = |uid| {
            let tags = [Tag::UserObj, Tag::User(uid), Tag::GroupObj, Tag::Mask, Tag::Other];
            let acl = Acl::new(tags.map(|tag| Entry { tag, perm: 4 }).into()).unwrap();
            sys::set_xattr(&a.at("f"), "system.posix_acl_access", &acl.encode()).unwrap();
        };
        std::fs::write(a.at("f"), "text").unwrap();
        grant(1000);
        sh(w, &server, "dfs snapshot create / s");
        grant(1001);
        assert_eq!(sh(w, &server, "dfs snapshot diff / s"), "M /f\n");
    });
}

#[test]
fn regression_restore_does_not_overwrite_an_upload_that_its_undo_lacks() {
    with_mounts(
        r#"
        head -c 1M /dev/urandom > new; echo old > small
        dfs mkdir /p; dfs put small /p/f; dfs snapshot create /p s; echo edited > small; dfs put small /p/f
        dfs put --bwlimit 200K new /p/f & upload=$!
        eventually sh -c 'dfs leases | grep /p/f'
        said=$(dfs snapshot restore /p s) && $(echo "$said" | sed -n 's/^to undo this: //p')
        wait $upload; cmp new b/p/f"#,
    );
}

#[test]
fn regression_shared_mount_hides_the_cached_past_of_what_is_private_now() {
    with_mounts(
        r#"
        as 1000 sh -c 'cd a; mkdir -m 700 private; mkdir dir
            for file in mode moved removed replaced public dir/f; do echo secret > $file; done'
        sync a/; dfs snapshot create / s; then=$(moment)
        for mount in a b; do as 1001 grep -r secret $mount/.snapshots/@$then/[dmr]*; done
        as 1000 sh -c 'cd a; mv moved dir private/; rm removed
            echo new > new; mv new replaced; chmod 600 mode replaced'
        for mount in a b; do
            old=$mount/.snapshots/@$then
            for file in mode moved removed replaced dir/f; do
                refused 'Permission denied' as 1001 cat $old/$file
                as 1000 grep secret $old/$file; as 1001 grep secret $mount/.snapshots/s/$file
            done
            refused 'Permission denied' as 1001 ls $old/dir; as 1001 grep secret $old/public
        done"#,
    );
}
