//! The permissions of the copies that `dfs put`, `get`, `cp` and `sync` create.

use crate::restores::with_mounts;

#[test]
fn regression_copy_by_root_admits_no_user_that_an_acl_excludes() {
    with_mounts(
        r#"
        mkdir -m 750 tree; echo secret > tree/f; chown -R 1002:1001 tree
        # User 1000 may read, and the group may not.
        head=0x0200000001000700ffffffff02000500e8030000; tail=10000500ffffffff20000000ffffffff
        setfattr -n system.posix_acl_access -v ${head}04000000ffffffff$tail tree tree/f
        cp -a tree a/original; touch replaced
        dfs put tree /tree; dfs get /original back; dfs get /original/f replaced
        chmod 750 a/tree/f back/f
        dfs put tree/. /tree; dfs get /original/. back
        for copy in b/tree b/tree/f back back/f replaced; do
            test "$(stat -c %u:%g:%a $copy)" = 1002:1001:700
        done

        # No earlier copy has left an ACL that outlives that of the source.
        setfattr -x system.posix_acl_access tree/f a/original/f
        echo new | tee tree/f > a/original/f; chmod 640 tree/f a/original/f; chmod 755 a/tree back
        sync a/original/f; dfs put tree/. /tree; dfs get /original/. back
        for file in b/tree/f back/f; do
            as 1001 grep new $file; refused 'Permission denied' as 1000 cat $file
        done

        head -c 2000000 /dev/urandom > a/tree/large
        dfs get --bwlimit 100K /tree resumed & eventually test -d resumed
        kill $!; if wait $!; then exit 1; fi
        refused 'Permission denied' as 1003 ls resumed
        dfs get /tree/. resumed
        test "$(stat -c %u:%g:%a resumed)" = 1002:1001:755"#,
    );
}

#[test]
fn regression_copies_of_directories_keep_the_sticky_and_set_group_id_bits() {
    with_mounts(
        r#"
        mkdir tree; mkdir -m 1777 tree/public; mkdir -m 3770 tree/team; chgrp 1001 tree/team
        dfs put tree /tree; dfs get /tree back; dfs cp -r /tree /copy
        for top in b/tree back; do test "$(stat -c %a $top/* | xargs)" = '1777 3770'; done
        # That copy has another group.
        test "$(stat -c %a b/copy/* | xargs)" = '1777 3700'"#,
    );
}

#[test]
fn regression_download_keeps_the_acl_of_the_local_file_that_it_replaces() {
    with_mounts(
        r#"
        mkdir local; echo one > local/synced; echo one > got; chmod 644 local/synced got
        # The owner may write, user 1000 has no access, and all others may read.
        acl=0x0200000001000600ffffffff02000000e803000004000400ffffffff10000400ffffffff20000400ffffffff
        setfattr -n system.posix_acl_access -v $acl local/synced got
        dfs sync local --remote /local --once
        echo two >> a/local/synced; chmod 644 a/local/synced
        dfs sync local --once; dfs get /local/synced got
        for file in local/synced got; do
            as 1001 grep two $file; refused 'Permission denied' as 1000 cat $file
        done"#,
    );
}

#[test]
fn regression_copied_mode_enables_no_acl_entry_that_the_mask_has_disabled() {
    with_mounts(
        r#"
        # User 1000 may read, but the mask is empty.
        acl=0x0200000001000600ffffffff02000400e803000004000400ffffffff10000000ffffffff20000000ffffffff
        mkdir local; echo one | tee f a/original local/up local/down; chgrp 1001 f a/original local/*
        chmod 600 local/*; dfs sync local --remote /local --once
        chmod 640 f a/original local/up a/local/down
        copy() { sync a/original; dfs put f /put; dfs get /original got; dfs cp /original /copied; }
        close() { setfattr -n system.posix_acl_access -v $acl "$@"; sync "$@"; }
        check() {
            for file; do
                test "$(stat -c %a $file)" = 640; as 1001 cat $file
                refused 'Permission denied' as 1000 cat $file
            done
        }
        copy; chgrp 1001 a/copied a/local/up a/local/down
        close a/put got a/copied; copy; check b/put got b/copied
        echo two | tee -a f a/original
        close a/put got a/copied; copy; check b/put got b/copied
        close a/local/up local/down; dfs sync local --once; check b/local/up local/down

        mkdir inheriting; setfattr -n system.posix_acl_default -v $acl inheriting
        dfs get /original inheriting; check inheriting/original"#,
    );
}

#[test]
fn regression_closed_directory_stays_private_in_a_copy_that_is_still_open() {
    with_mounts(
        r#"
        mkdir -p tree/sub a/original/tree/sub; echo old | tee tree/old a/original/tree/old
        copy() { sync a/original/tree; dfs put tree /; dfs get /original/tree got; dfs cp -r /original/tree /cp; }
        mkdir got a/cp; copy
        for top in tree a/original/tree; do
            chmod 700 $top; mkdir $top/dir; echo secret | tee $top/new $top/sub/new $top/dir/new
        done
        copy 2> warnings; test "$(grep -c 'tree: more open than its source' warnings)" = 3
        for top in b/tree got/tree b/cp/tree; do
            test "$(cd $top; stat -c %a . sub dir old new sub/new | xargs)" = '755 755 700 600 600 600'
            test "$(ls -A $top | xargs)" = 'dir new old sub'
            for file in new sub/new dir/new; do
                grep secret $top/$file; refused 'Permission denied' as 1000 cat $top/$file
            done
        done

        dfs put tree/. /tree; as 1000 cat b/tree/new"#,
    );
}

#[test]
fn regression_download_has_the_group_and_the_acl_of_its_own_place() {
    with_mounts(
        r#"
        # User 1000 may read new files in the top directory, whose group they inherit.
        acl=0x0200000001000700ffffffff02000500e803000004000500ffffffff10000500ffffffff20000500ffffffff
        mkdir -p local/plain a/local/plain; chgrp 1001 local; chmod g+s local
        setfattr -n system.posix_acl_default -v $acl local
        dfs sync local --remote /local --once
        for n in $(seq 20); do echo secret > a/local/plain/$n; done
        head -c 100000 /dev/zero > a/local/plain/large; chmod 640 a/local/plain/*; sync a/local/plain
        dfs sync local --once
        for file in local/plain/1 local/plain/large; do
            for user in 1000 1001; do refused 'Permission denied' as $user cat $file; done
        done

        as 1002 mkdir -m 777 a/own; as 1002 sh -c 'echo new > a/own/f; chmod 640 a/own/f; sync a/own/f'
        mkdir shared; echo older > shared/f; chown -R 1002:1002 shared; chgrp 1001 shared; chmod g+s shared
        as 1002 dfs get /own/f shared/f
        test "$(cat shared/f) $(stat -c %g shared/f)" = 'new 1002'
        chgrp 1003 shared/f; as 1002 sh -c 'echo newer > a/own/f; sync a/own/f'
        as 1002 dfs get /own/f shared/f 2> warning
        grep 'cannot keep group 1003, so it now has group 1001' warning
        test "$(stat -c %a shared/f)" = 600"#,
    );
}

#[test]
fn regression_copy_by_root_is_closed_to_the_former_owner_and_group_of_its_source() {
    with_mounts(
        r#"
        mkdir got
        for change in :1002 1002; do
            name=tree$change; mkdir -m 750 $name a/original-$name
            chown 1000:1001 $name a/original-$name
            copy() { sync a/original-$name; dfs put $name /; dfs get /original-$name got; }
            copy; chown $change $name a/original-$name
            echo secret | tee $name/f a/original-$name/f; copy
            test "$(stat -c %a b/$name/f got/original-$name/f | xargs)" = '600 600'
        done"#,
    );
}
