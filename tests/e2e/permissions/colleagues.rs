//! Copies of a colleague's files by sync and the command, where no system call is the model.

use super::LIMIT;
use super::team::Team;
use dfs_tests::{shell, world};

const PROJECT: &str = "mkdir p; chgrp lab p; chmod 2775 p; cd p";

#[test]
fn regression_files_that_sync_derives_from_a_restricted_one_stay_restricted() {
    world::run(LIMIT, |w| {
        let seed = format!(
            "{PROJECT}; setfacl -m u:carol:rwx .; mkdir -m 2770 closed
             echo public | tee target other
             echo secret | tee swapped conflict renamed moved deleted saved by-acl closed/f
             chown -R alice:grants *; chmod 660 swapped conflict renamed moved deleted saved by-acl
             chgrp lab target other; setfacl -m u:carol:rw by-acl"
        );
        let team = Team::new(w, &seed);
        team.on_laptop("alice", "mkdir p; dfs sync p --remote /p --once");
        // Carol may not read the other files.
        team.on_laptop("carol", "mkdir p; ! dfs sync p --remote /p --once");
        shell::script(
            LIMIT,
            &team.host.at("p"),
            "echo 1 | tee -a conflict by-acl; rm -r deleted closed",
        );
        team.on_laptop("carol", "echo carol >>p/by-acl; ! dfs sync p --once");
        let edit =
            "cd p; echo alice | tee -a conflict renamed deleted closed/f; mv renamed new-name
                    mv moved target; mv saved saved~; cp saved~ saved
                    mv swapped t; mv other swapped; mv t other; dfs sync . --once";
        team.on_laptop("alice", edit);
        for file in ["conflict.conflict-*", "new-name", "target", "deleted", "saved~", "other"] {
            assert_eq!(team.permissions(&format!("p/{file}")), "2001:3001 660", "{file}");
        }
        assert_eq!(team.permissions("p/closed"), "2001:3001 2770");
        assert_eq!(
            team.permissions("p/by-acl.conflict-*"),
            "2003:3000 660 user::rw- user:2001:rw- user:2003:rw- group::--- group:3001:rw- \
             mask::rw- other::---"
        );
        assert_eq!(team.as_account("bob", team.host.at("p"), "grep -rls secret . || :"), "");
    });
}

#[test]
fn regression_restrictions_survive_moved_directories_replaced_names_and_restores() {
    // Changes on the server and on the laptop, a command after the first run, and where the secret
    // then is.
    const CASES: [(&str, &str, &str, &str); 20] = [
        (":", "mv s new; sed -i s/t/tt/ new", ":", "new"),
        (":", "mv s new; sed -i s/t/tt/ new; sed -i s/tt/t/ new; touch 1 2 3 4", ":", "new"),
        (":", "mv s e/f; sed -i s/t/tt/ e/f", ":", "e/f"),
        (":", "mkdir -p n/m; mv s n/m; sed -i s/t/tt/ n/m/s", ":", "n/m/s"),
        (":", "mv s new; sed -i s/t/tt/ new; echo public >s", ":", "new"),
        (":", "mv a a.old; mkdir a", ":", "a.old/f"),
        (":", "rm -r e; mv a e", ":", "e/f"),
        (":", "mv e e.old; mv a e", ":", "e/f"),
        (":", "mv a t; mv e a; mv t e", ":", "e/f"),
        (":", "mv a new; sed -i s/t/tt/ new/f", ":", "new/f"),
        ("mv a theirs", "mv a new", ":", "new/f"),
        ("rm -r a", "mv a new", ":", "new/f"),
        ("rm -r a; echo x >a", "echo b >>a/f", ":", "a.conflict-*/f"),
        ("rm -r a; mkdir -m 775 a", "echo b >>a/f", ":", "a/f"),
        ("mv a t; mv e a; mv t e", "echo b >>a/f", ":", "a/f.conflict-*"),
        ("rm s; mkdir s", "echo b >>s", ":", "s.conflict-*"),
        ("rm s; echo x >s", "sed -i s/t/tt/ s", ":", "s.conflict-*"),
        ("echo x >>s", ":", "dfs sync . --restore s", "s.restored-1"),
        ("rm s", ":", "dfs sync . --restore s", "s"),
        ("rm -r a", ":", "dfs sync . --restore a", "a/f"),
    ];
    world::run(LIMIT, |w| {
        let tree = "umask 007; mkdir -p $n/a/d $n/e/d; echo x >$n/e/d/g; echo y >$n/a/d/g
                    echo secret | tee $n/a/f $n/s; echo x >$n/e/f
                    chown -R alice $n; chgrp grants $n/a $n/s";
        let seed = format!("{PROJECT}; for n in $(seq 0 {}); do {tree}; done", CASES.len() - 1);
        let team = Team::new(w, &seed);
        for (n, (there, here, after, secret)) in CASES.into_iter().enumerate() {
            let dir = team.host.at(format!("p/{n}"));
            team.on_laptop("alice", &format!("mkdir {n}; dfs sync {n} --remote /p/{n} --once"));
            shell::script(LIMIT, &dir, there);
            let runs = format!("cd {n}; {here}; dfs sync . --once; {after}; dfs sync . --once");
            let log = team.on_laptop("alice", &format!("exec 2>&1; {runs}"));
            let files = "find . -type f ! -path './.dfs-sync/*' | sort | xargs cksum";
            let local = team.on_laptop("alice", &format!("cd {n}; {files}"));
            assert_eq!(local, shell::script(LIMIT, &dir, files), "{there}; {here}");
            let copies = shell::script(LIMIT, &dir, "find . -name '*.conflict-*'");
            assert!(there != ":" || copies.is_empty(), "{here}: {copies}{log}");
            shell::script(LIMIT, &dir, &format!("grep -q secret {secret}"));
            let read = team.as_account("bob", dir, "grep -rls secret . || :");
            assert_eq!(read, "", "{there}; {here}; {after}");
        }
    });
}

#[test]
fn regression_local_change_stays_restricted_before_its_replaced_directory_is_listed() {
    world::run(LIMIT, |w| {
        // The server lists the ignored files first, so sync sees the local changes earlier.
        let seed = format!(
            "{PROJECT}; echo '/[0-9]*' >.dfsignore; seq 10000 | xargs touch; umask 007
             for n in edited renamed deep; do
                 mkdir -p z/$n/d z/open-$n/d; echo secret | tee z/$n/f z/$n/d/f
                 echo x | tee z/open-$n/f z/open-$n/d/f; chown -R alice z; chgrp grants z/$n
             done"
        );
        let team = Team::new(w, &seed);
        team.on_laptop("alice", "mkdir p; dfs sync p --remote /p --once");
        let dir = team.host.at("p/z");
        let swap = "for n in edited renamed deep; do mv $n t; mv open-$n $n; mv t open-$n; done";
        shell::script(LIMIT, &dir, &format!("{swap}; sync ."));
        let edit = "cd p/z; mv renamed/f renamed/g; echo b | tee -a edited/f renamed/g deep/d/f
                    dfs sync .. --once";
        team.on_laptop("alice", edit);
        let copies = "grep -l secret edited/f.conflict-* renamed/g deep/d/f.conflict-* | wc -l";
        assert_eq!(shell::script(LIMIT, &dir, copies), "3\n");
        assert_eq!(team.as_account("bob", dir, "grep -rls secret . || :"), "");
    });
}

#[test]
fn regression_replacement_of_a_synced_entry_follows_the_default_acl() {
    world::run(LIMIT, |w| {
        let team = Team::new(w, &format!("{PROJECT}; setfacl -m d:g::rwx,d:o::- ."));
        let script = "mkdir p; cd p; mkdir d; echo 1 | tee same new saved chosen >/dev/null
            dfs sync . --remote /p --once; mkdir ../old; mv d same new ../old; mkdir d
            echo 1 >same; echo 2 >new; chmod 644 chosen
            mv saved saved~; dfs sync . --once; echo 2 >saved; dfs sync . --once";
        team.on_laptop("bob", script);
        let modes = shell::script(LIMIT, &team.host.at("p"), "stat -c %a d same new saved chosen");
        assert_eq!(modes, "2770\n660\n660\n660\n644\n");
    });
}

#[test]
fn regression_killed_sync_leaves_swapped_files_with_their_permissions() {
    world::run(LIMIT, |w| {
        let files = "for n in $(seq 12); do echo secret$n >s$n; echo public$n >p$n; done";
        let seed = format!("{PROJECT}; umask 007; {files}; chown alice *; chgrp grants s*");
        let team = Team::new(w, &seed);
        // The result must be the same wherever the kills interrupt it.
        let script = "mkdir p; cd p; dfs sync . --remote /p --once
            for n in $(seq 12); do mv s$n t; mv p$n s$n; mv t p$n; done
            for time in $(seq 0.1 0.05 0.6); do timeout -s KILL $time dfs sync . --once || :; done
            dfs sync . --once";
        team.on_laptop("alice", script);
        let all =
            "for word in secret public; do stat -c '%g %a' $(grep -l $word *) | sort -u; done";
        assert_eq!(shell::script(LIMIT, &team.host.at("p"), all), "3001 660\n3000 660\n");
    });
}

#[test]
fn regression_mode_and_time_of_a_colleagues_file_are_skipped_with_one_notice() {
    world::run(LIMIT, |w| {
        let seed =
            format!("{PROJECT}; echo old | tee a b put copy txn; chown alice *; chmod 664 *");
        let team = Team::new(w, &seed);
        let script = "
            mkdir p; dfs sync p --remote /p --once
            notices() {
                \"$@\" 2>errors >/dev/null; echo $(grep -c 'only its owner' errors)/$(wc -l <errors)
            }
            echo new | tee p/a p/b f >/dev/null; touch -d 2020-01-01 p/a p/b f; chmod 775 p/b f
            notices dfs sync p --once; notices dfs sync p --once; dfs sync p --dry-run
            stat -c %a p/b; date -r p/a +%Y
            notices dfs put f /p/put; notices dfs put f /p/put
            dfs put f /p/own; notices dfs cp /p/own /p/copy
            echo put f /p/txn | notices dfs txn -
            chmod 600 f; echo private >f
            if dfs put f /p/put || echo put f /p/txn | dfs txn -; then exit 1; fi";
        let output = team.on_laptop("bob", script);
        assert_eq!(output, "1/1\n0/0\n775\n2020\n1/1\n1/1\n1/1\n1/1\n");
        for file in ["p/a", "p/b", "p/put", "p/copy", "p/txn"] {
            assert_eq!(team.permissions(file), "2001:3000 664", "{file}");
            assert_eq!(std::fs::read_to_string(team.host.at(file)).unwrap(), "new\n", "{file}");
        }
        shell::script(LIMIT, team.host.path(), "chmod 660 p/b");
        assert_eq!(team.on_laptop("bob", "dfs sync p --once >/dev/null; stat -c %a p/b"), "660\n");
    });
}

#[test]
fn regression_repeated_copies_keep_what_a_default_acl_has_decided() {
    world::run(LIMIT, |w| {
        let team = Team::new(w, &format!("{PROJECT}; setfacl -m d:g::rwx,d:o::- ."));
        let script = "
            mkdir -p up/d both; touch up/d/f put; cd both; touch 1 2 3 4 5 6; chmod 600 6; cd ..
            for run in 1 2; do
                dfs sync up --remote /p/up --direction upload --once
                dfs sync both --remote /p/both --once >/dev/null; dfs put put /p/put
            done
            stat -c %a up/d up/d/f both/1 both/6";
        assert_eq!(team.on_laptop("bob", script), "755\n644\n660\n600\n");
        let modes = "stat -c %a up up/d up/d/f both/1 both/6 put";
        let modes = shell::script(LIMIT, &team.host.at("p"), modes);
        assert_eq!(modes, "2770\n2770\n660\n660\n600\n640\n");
    });
}

#[test]
fn copy_that_drops_acls_or_hard_links_says_so_once() {
    world::run(LIMIT, |w| {
        let tree =
            "mkdir tree; cd tree; touch a b c; setfacl -m u:carol:r a b; ln c d; ln c e; cd ..";
        let team = Team::new(w, &format!("{PROJECT}; {tree}"));
        let script = format!(
            "{tree}; mkdir down
             for copy in 'put tree /p/put' 'get /p/tree got' 'cp -r /p/tree /p/copy' \
                 'sync tree --remote /p/up --once' 'sync down --remote /p/tree --once'; do
                 dfs $copy 2>notices
                 echo $(grep -c 'its ACL' notices) $(grep -c 'hard links' notices) $(wc -l <notices)
             done"
        );
        assert_eq!(team.on_laptop("bob", &script), "1 1 2\n".repeat(5));
    });
}
