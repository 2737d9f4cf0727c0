//! A copy by an ordinary user admits no user that its source excludes.

use super::LIMIT;
use super::team::Team;
use dfs_tests::{shell, world};

const PROJECT: &str = "mkdir p; chgrp lab p; chmod 2775 p; cd p";

/// Creates entries that bob may not read, and one that he may. `$other` is a group without him.
const TREE: &str = "
    mkdir tree; cd tree; mkdir dir-except dir-group; echo public >public
    echo secret | tee only except no-lab group dir-except/f dir-group/f >/dev/null
    chgrp lab only; chmod 600 only; setfacl -m u:carol:r only
    chgrp $other no-lab; setfacl -m g:lab:- no-lab
    setfacl -m u:bob:- except dir-except; chgrp $other group dir-group; chmod o= group dir-group
    cd ..";

#[test]
fn regression_copies_admit_no_user_that_the_group_or_acl_of_their_source_excludes() {
    world::run(LIMIT, |w| {
        let seed = format!(
            "{PROJECT}; other=grants; {TREE}; chown -R alice tree
             mkdir -m 2775 group acl; setfacl -m d:u:bob:rwx acl"
        );
        let team = Team::new(w, &seed);
        // Alice has her own account and groups on this machine.
        let local = w.subdirectory("workstation");
        let home = team.home("alice");
        shell::script(LIMIT, &local, &format!("cp -aT {home:?} .; chown -R alice .; chmod 755 ."));
        let script = format!(
            "export HOME=$PWD {}; other=grants; {TREE}; mkdir -m 2775 group acl; chgrp lab group
             setfacl -m d:u:bob:rwx acl
             for run in 1 2; do for to in group acl; do
                 dfs put tree /p/$to; dfs cp -r /p/tree/. /p/$to/cp; dfs get /p/tree $to
                 test -d up-$to || cp -a tree up-$to; dfs sync up-$to --remote /p/$to/sync --once
                 mkdir -p $to/sync; dfs sync $to/sync --remote /p/tree --once
                 echo put tree/except /p/$to/txn | dfs txn -
             done; done
             stat -c %a up-group/except up-group/group",
            team.environment()
        );
        assert_eq!(team.as_account("alice", local.clone(), &script), "644\n640\n");
        for top in [team.host.at("p"), local] {
            let read = |word| format!("grep -rlsx {word} . || :");
            assert_eq!(team.as_account("bob", top.clone(), &read("secret")), "");
            assert_eq!(team.as_account("bob", top, &read("public")).lines().count(), 7);
        }
    });
}

#[test]
fn copies_within_a_project_stay_shared() {
    world::run(LIMIT, |w| {
        let seed = format!(
            "{PROJECT}; setfacl -m d:u:carol:rwx,d:g::rwx,d:o::- .; mkdir d; echo old >d/f"
        );
        let team = Team::new(w, &seed);
        let script = "dfs cp -r /p/d /p/cp; dfs get /p/d/f f; echo new >f; dfs put f /p/d/f
            dfs put f /p/put; mkdir p; dfs sync p --remote /p --once
            cp -p p/d/f p/synced; (umask 007; echo new >p/new); dfs sync p --once";
        team.on_laptop("bob", script);
        let write = "for file in cp/f cp/new d/f put synced new; do echo more >>$file; done";
        for user in ["alice", "carol"] {
            team.as_account(user, team.host.at("p"), write);
        }
    });
}

#[test]
fn regression_local_copies_of_a_restricted_file_are_uploaded_as_private() {
    world::run(LIMIT, |w| {
        let files = "umask 007; mkdir d; echo secret | tee one two three kept later d/f >/dev/null";
        let seed = format!("{PROJECT}; {files}; chown -R alice *; chgrp -R grants one t* kept d");
        let team = Team::new(w, &seed);
        team.on_laptop("alice", "mkdir p; dfs sync p --remote /p --once");
        shell::script(LIMIT, &team.host.at("p"), "chgrp grants later");
        let script = "cd p; run() { dfs sync . --once >/dev/null; }; run
            cp -p one one.orig; cp later later.orig; cp -p d/f f; cp -a d e
            mv two new; sed -i s/e/e/ new; mv three ..; run; cp -p ../three .
            sed -i s/t/t./ kept; chmod u+x one; (umask 007; echo secret >d/new; echo 1 >plain); run
            cp -p d/new from-new; run; dfs get /p/one ../got; dfs put ../got /p/got";
        team.on_laptop("alice", script);
        assert_eq!(team.as_account("bob", team.host.at("p"), "grep -rls secret . || :"), "");
        assert_eq!(
            ["kept", "one", "d/new", "plain"].map(|file| team.permissions(&format!("p/{file}"))),
            ["2001:3001 660", "2001:3001 760", "2001:3001 660", "2001:3000 660"]
        );
    });
}

#[test]
fn regression_acl_on_a_synced_entry_restricts_its_copy() {
    world::run(LIMIT, |w| {
        let team = Team::new(w, PROJECT);
        let script = "mkdir -p p/d; cd p; echo secret | tee same edited mask d/f >/dev/null
            chmod 600 mask; dfs sync . --remote /p --once >/dev/null
            setfacl -m u:bob:- same edited d; echo secret >>edited; setfacl -m u:carol:r mask
            for run in 1 2; do dfs sync . --once >/dev/null; done; stat -c %a same edited mask d";
        assert_eq!(team.on_laptop("alice", script), "644\n644\n640\n755\n");
        assert_eq!(team.as_account("bob", team.host.at("p"), "grep -rls secret . || :"), "");
    });
}

#[test]
fn regression_download_that_is_put_back_stays_shared_with_its_own_readers() {
    world::run(LIMIT, |w| {
        let seed = format!(
            "{PROJECT}; umask 007; mkdir dir; echo old | tee group guest chosen dir/f >/dev/null
             chown -R alice .; chgrp -R grants group chosen dir; setfacl -m u:carol:rw guest"
        );
        let team = Team::new(w, &seed);
        let permissions = || shell::script(LIMIT, &team.host.at("p"), "getfacl group guest dir/f");
        let before = permissions();
        let script = "dfs get /p .; stat -c %a p/group p/guest p/dir; dfs put p /
            for file in group guest dir/f; do echo new >>p/$file; done; dfs put p /
            dfs put p/group /p/copy
            chmod 700 p/chosen; dfs put p/chosen /p/chosen 2>&1 | grep -c 'now private'";
        assert_eq!(team.on_laptop("alice", script), "600\n600\n2700\n1\n");
        assert_eq!(permissions(), before);
        let check = "stat -c %a copy chosen; getfattr -d copy group; cat group";
        assert_eq!(shell::script(LIMIT, &team.host.at("p"), check), "600\n700\nold\nnew\n");
        // A repeated download notices that the original has become private.
        let closed = "dfs chmod 600 /p/group; dfs get /p/group p/group; dfs put p/group /p/group";
        team.on_laptop("alice", closed);
        assert_eq!(shell::script(LIMIT, &team.host.at("p"), "stat -c %a group"), "600\n");
    });
}
