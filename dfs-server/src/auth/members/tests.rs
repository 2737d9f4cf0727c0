use super::*;
use dfs_tls::Pin;
use std::fs;

pub(super) fn members() -> (tempfile::TempDir, Members) {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::new(directory.path());
    members.make().unwrap();
    (directory, members)
}

#[test]
fn invitation_is_valid_for_one_key_until_it_expires() {
    let (_directory, members) = members();
    let rights = Rights { user: "alice".into(), path: "/a b".into(), ..Rights::default() };
    members.invite(&[1; 32], "laptop", rights.clone(), 100).unwrap();
    let code =
        |secret, key, now| members.redeem(&[secret; 32], &[key; 32], now).map_err(|e| e.code);
    assert_eq!(code(2, 7, 50), Err(Code::NotPermitted));
    assert_eq!(code(1, 7, 100), Err(Code::NotPermitted));
    let mut member = code(1, 7, 99).unwrap();
    assert_eq!(member.rights, rights);
    member.add_certificate(&Pin([5; 32]), 1000, 99);
    members.put(&member).unwrap();
    assert_eq!(
        members.all().unwrap(),
        [Member { revision: member.revision + 1, ..member.clone() }]
    );
    assert!(code(1, 7, 99).is_ok(), "a retry after a lost reply");
    assert_eq!(code(1, 8, 99), Err(Code::NotPermitted));
    let again = members.invite(&[2; 32], "laptop", Rights::default(), 100);
    assert_eq!(again.unwrap_err().code, Code::Exists);
    members.revoke("laptop").unwrap();
    assert_eq!(members.revoke("laptop").unwrap_err().code, Code::NotFound);
    assert_eq!(members.get("laptop").unwrap_err().code, Code::NotPermitted);
    let renewed = Member { revision: 9, ..member };
    assert_eq!(members.put(&renewed).unwrap_err().code, Code::Busy, "a renewal that raced with it");
}

#[test]
fn member_may_use_its_last_certificates() {
    let invitation = Some(InvitationRecord { secret: String::new(), until: 0, key: None });
    let mut member = Member { invitation, ..Member::default() };
    for number in 0..6 {
        member.add_certificate(&Pin([number; 32]), 100 + u64::from(number), 10);
    }
    let has = |number, now| member.until_when(&Pin([number; 32]), now).is_some();
    assert_eq!((has(1, 50), has(2, 50), has(5, 50), has(2, 102)), (false, true, true, false));
}

#[test]
fn external_login_is_refused_for_invited_or_revoked_members() {
    let (_directory, members) = members();
    members.put(&members.enter("alice@ONE", "alice").unwrap()).unwrap();
    assert_eq!(members.enter("alice@ONE", "alice").unwrap().rights.user, "alice");
    let rights = Rights { admin: true, ..Rights::default() };
    members.invite(&[1; 32], "bob@ONE", rights.clone(), 100).unwrap();
    let refused = |name| members.enter(name, "bob").unwrap_err().code;
    assert_eq!(refused("bob@ONE"), Code::NotPermitted);
    // A revoked member cannot log in again.
    members.revoke("alice@ONE").unwrap();
    assert_eq!(members.revoke("alice@ONE").unwrap_err().code, Code::NotFound);
    assert_eq!((members.all().unwrap().len(), refused("alice@ONE")), (1, Code::NotPermitted));
    members.expect("alice@ONE", rights.clone()).unwrap();
    assert_eq!(members.enter("alice@ONE", "alice").unwrap().rights, rights);
}

#[test]
fn members_are_replicated_from_another_server() {
    let ((_one, leading), (_other, following)) = (members(), members());
    leading.invite(&[1; 32], "laptop", Rights::default(), 100).unwrap();
    leading.expect("alice@ONE", Rights::default()).unwrap();
    leading.revoke("alice@ONE").unwrap();
    following.invite(&[2; 32], "old", Rights::default(), 100).unwrap();
    following.take(leading.records().unwrap()).unwrap();
    assert_eq!(following.all().unwrap(), leading.all().unwrap());
    assert!(following.enter("alice@ONE", "alice").is_err(), "revocation is replicated");
    following.take(vec![("../x".into(), Bytes::new())]).unwrap();
    assert_eq!(following.records().unwrap(), []);
}

#[test]
fn member_names_must_be_safe_file_names() {
    let (_directory, members) = members();
    for bad in ["", ".", "..", "a/b", "-x", ".x", "a b", "ä", &"a".repeat(65)] {
        let invited = members.invite(&[1; 32], bad, Rights::default(), 1);
        assert_eq!(invited.unwrap_err().code, Code::Invalid, "{bad}");
        assert_eq!(members.get(bad).unwrap_err().code, Code::NotPermitted, "{bad}");
    }
    members.invite(&[1; 32], "alice@laptop-2.lan", Rights::default(), 1).unwrap();
}

#[test]
fn principal_with_an_instance_is_a_member() {
    let (_directory, members) = members();
    members.put(&members.enter_principal("alice/admin@ONE", "alice").unwrap()).unwrap();
    let (_other, following) = self::members();
    following.take(members.records().unwrap()).unwrap();
    assert_eq!(following.all().unwrap()[0].name, "alice/admin@ONE");
    members.revoke("alice/admin@ONE").unwrap();
    assert!(members.enter_principal("alice/admin@ONE", "alice").is_err());
}

#[test]
fn principal_follows_its_mapping_unless_it_was_given_a_user() {
    let (_directory, members) = members();
    let user = |name, mapped| {
        let member = members.enter_principal(name, mapped).unwrap();
        members.put(&member).unwrap();
        member.rights.user
    };
    assert_eq!([user("a@ONE", "a"), user("a@ONE", "b"), user("a@ONE", "c")], ["a", "b", "c"]);
    members.expect("d@ONE", Rights { user: "d".into(), ..Rights::default() }).unwrap();
    assert_eq!([user("d@ONE", "e"), user("d@ONE", "f")], ["d", "d"]);
}

#[derive(Clone, Debug, Default)]
pub(super) struct InMemory(Arc<Mutex<List>>);

impl Home for InMemory {
    fn load(&self) -> Result<List> {
        Ok(self.0.lock().clone())
    }

    fn store(&self, members: &[Member]) -> Result<()> {
        self.0.lock().extend(members.iter().map(|it| (it.name.clone(), it.clone())));
        Ok(())
    }
}

#[test]
fn regression_leader_goes_by_its_home_whatever_happens_to_the_copy() {
    let (directory, members) = members();
    let dir = directory.path().join("members");
    members.attach(Box::new(InMemory::default())).unwrap();
    for name in ["kept", "lost", "late"] {
        members.invite(&[1; 32], name, Rights::default(), 100).unwrap();
    }
    let names = || Vec::from_iter(members.all().unwrap().into_iter().map(|member| member.name));
    let old = fs::read(dir.join("lost")).unwrap();
    members.revoke("lost").unwrap();
    fs::write(dir.join("lost"), old).unwrap();
    assert_eq!(names(), ["kept", "late"]);
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(names(), ["kept", "late"]);
    members.revoke("late").unwrap();
    assert_eq!(names(), ["kept"]);
    members.merge().unwrap();
    assert_eq!(Members::new(directory.path()).all().unwrap(), members.all().unwrap());
}

#[test]
fn copy_that_has_seen_a_revocation_does_not_cancel_the_next_invitation() {
    let ((_one, leader), (_other, standby), home) = (members(), members(), InMemory::default());
    leader.attach(Box::new(home.clone())).unwrap();
    leader.invite(&[1; 32], "laptop", Rights::default(), 100).unwrap();
    standby.attach(Box::new(home.clone())).unwrap();
    standby.revoke("laptop").unwrap();
    leader.attach(Box::new(home.clone())).unwrap();
    leader.invite(&[2; 32], "laptop", Rights::default(), 100).unwrap();
    standby.attach(Box::new(home)).unwrap();
    assert!(standby.get("laptop").is_ok());
}

#[test]
fn regression_revocation_by_an_earlier_release_counts_after_its_upgrade() {
    let ((_one, leader), (directory, earlier), home) = (members(), members(), InMemory::default());
    leader.attach(Box::new(home.clone())).unwrap();
    for name in ["kept", "lost"] {
        leader.invite(&[1; 32], name, Rights::default(), 100).unwrap();
    }
    earlier.take(leader.records().unwrap()).unwrap();
    leader.invite(&[2; 32], "later", Rights::default(), 100).unwrap();
    fs::remove_file(directory.path().join("members/lost")).unwrap();
    fs::create_dir(directory.path().join("members/stray")).unwrap();
    fs::write(directory.path().join("members/README"), "").unwrap();
    earlier.attach(Box::new(home)).unwrap();
    let names = earlier.all().unwrap().into_iter().map(|member| member.name);
    assert_eq!(Vec::from_iter(names), ["kept", "later"]);
}

#[test]
fn regression_older_copy_with_its_own_base_is_brought_up_to_date() {
    let (directory, members) = members();
    members.attach(Box::new(InMemory::default())).unwrap();
    let dir = directory.path().join("members");
    let base = fs::read(dir.join(copy::BASE)).unwrap();
    members.invite(&[1; 32], "new", Rights::default(), 100).unwrap();
    fs::remove_file(dir.join("new")).unwrap();
    fs::write(dir.join(copy::BASE), base).unwrap();
    members.merge().unwrap();
    assert!(Members::new(directory.path()).get("new").is_ok());
}

/// The members that remain after these files were removed while the server was stopped.
fn members_without(files: &[&str]) -> Vec<String> {
    let ((directory, members), home) = (members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    for name in ["a", "b"] {
        members.invite(&[1; 32], name, Rights::default(), 100).unwrap();
    }
    for file in files {
        fs::remove_file(directory.path().join("members").join(file)).unwrap();
    }
    let members = Members::new(directory.path());
    members.invite(&[2; 32], "new", Rights::default(), 100).unwrap();
    members.attach(Box::new(home)).unwrap();
    members.all().unwrap().into_iter().map(|member| member.name).collect()
}

#[test]
fn regression_earlier_command_can_revoke_all_members() {
    assert_eq!(members_without(&["a", "b"]), ["new"]);
}

#[test]
fn regression_emptied_copy_revokes_no_member() {
    assert!(!copy::BASE.starts_with('.'), "`rm *` must remove it");
    assert_eq!(members_without(&["a", "b", copy::BASE]), ["a", "b", "new"]);
}

#[test]
fn regression_invitation_does_not_cancel_the_revocation_by_an_earlier_command() {
    let ((directory, members), home) = (members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    members.invite(&[1; 32], "a", Rights { root: true, ..Rights::default() }, 100).unwrap();
    members.put(&members.redeem(&[1; 32], &[7; 32], 50).unwrap()).unwrap();
    fs::remove_file(directory.path().join("members/a")).unwrap();
    Members::new(directory.path()).invite(&[2; 32], "a", Rights::default(), 100).unwrap();
    members.attach(Box::new(home)).unwrap();
    assert!(!members.redeem(&[2; 32], &[8; 32], 50).unwrap().rights.root);
}

#[test]
fn regression_older_copy_with_a_revocation_spares_the_next_member_of_that_name() {
    let ((directory, members), home) = (members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    members.invite(&[1; 32], "a", Rights::default(), 100).unwrap();
    Members::new(directory.path()).revoke("a").unwrap();
    let files = ["a", copy::BASE].map(|name| directory.path().join("members").join(name));
    let older = files.clone().map(|file| fs::read(file).unwrap());
    members.merge().unwrap();
    members.invite(&[2; 32], "a", Rights::default(), 100).unwrap();
    files.iter().zip(older).for_each(|(file, text)| fs::write(file, text).unwrap());
    members.attach(Box::new(home)).unwrap();
    assert!(members.get("a").is_ok());
}

/// Writes the file of a member as an earlier release does.
fn write_unnumbered(members: &Members, name: &str, token: &str) {
    let member = Member { name: name.into(), token: Some(token.into()), ..Member::default() };
    members.copy.write(&member).unwrap();
}

#[test]
fn regression_file_from_before_the_upgrade_admits_no_member() {
    let ((directory, members), home) = (members(), InMemory::default());
    write_unnumbered(&members, "replaced", "second");
    members.expect_unnumbered();
    members.attach(Box::new(home.clone())).unwrap();
    for (name, is_restarted) in [("revoked", false), ("revoked-too", true)] {
        write_unnumbered(&members, name, "old");
        write_unnumbered(&members, "replaced", "first");
        let check = |members: &Members| {
            assert!(members.get(name).is_err());
            assert_eq!(members.get("replaced").unwrap().token.unwrap(), "second");
        };
        check(&members);
        let members = if is_restarted { Members::new(directory.path()) } else { members.clone() };
        members.attach(Box::new(home.clone())).unwrap();
        check(&members);
    }
}

#[test]
fn members_that_an_earlier_release_has_added_are_adopted() {
    let ((_one, members), (_other, earlier), home) = (members(), members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    write_unnumbered(&members, "as-leader", "first");
    members.expect_unnumbered();
    members.attach(Box::new(home.clone())).unwrap();
    write_unnumbered(&earlier, "by-leader", "second");
    write_unnumbered(&earlier, "as-leader", "first");
    members.take(earlier.records().unwrap()).unwrap();
    members.expect_unnumbered();
    members.attach(Box::new(home)).unwrap();
    let names = members.all().unwrap().into_iter().map(|member| member.name);
    assert_eq!(Vec::from_iter(names), ["as-leader", "by-leader"]);
}

#[test]
fn regression_restored_copy_of_a_mixed_cluster_admits_no_member() {
    let ((_one, members), (_other, earlier), home) = (members(), members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    // A standby of an earlier release takes over and invites a member, which it later revokes.
    earlier.take(members.records().unwrap()).unwrap();
    write_unnumbered(&earlier, "revoked", "old");
    earlier.attach(Box::new(home)).unwrap();
    assert!(earlier.get("revoked").is_err());
}

#[test]
fn regression_earlier_command_that_invites_a_revoked_name_again_has_revoked_it() {
    for invitation in [Some(InvitationRecord { secret: "new".into(), until: 9, key: None }), None] {
        let ((_directory, members), home) = (members(), InMemory::default());
        members.attach(Box::new(home.clone())).unwrap();
        members.invite(&[1; 32], "x", Rights { root: true, ..Rights::default() }, 100).unwrap();
        members.copy.write(&Member { name: "x".into(), invitation, ..Member::default() }).unwrap();
        members.attach(Box::new(home.clone())).unwrap();
        assert!(members.get("x").is_err() && home.load().unwrap()["x"].revoked);
    }
}

#[test]
fn regression_revocation_on_a_stopped_server_outlasts_the_copy() {
    let (data, home) = (tempfile::tempdir().unwrap(), InMemory::default());
    let directory = data.path().join("security");
    fs::create_dir(&directory).unwrap();
    let start = || {
        let members = Members::new(&directory);
        members.attach(Box::new(home.clone())).unwrap();
        members
    };
    for name in ["lost", "back"] {
        start().invite(&[1; 32], name, Rights::default(), 100).unwrap();
    }
    let command = Members::new(&directory);
    command.revoke("back").unwrap();
    command.invite(&[2; 32], "back", Rights::default(), 100).unwrap();
    assert!(start().get("back").is_ok());
    command.revoke("lost").unwrap();
    fs::remove_dir_all(directory.join("members")).unwrap();
    let names = start().all().unwrap().into_iter().map(|member| member.name);
    assert_eq!(Vec::from_iter(names), ["back"]);
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 1, "a stored revocation stays pending");
}

#[test]
fn regression_older_copy_undoes_no_revocation_around_the_upgrade() {
    let (data, home) = (tempfile::tempdir().unwrap(), InMemory::default());
    let directory = data.path().join("security");
    fs::create_dir_all(directory.join("members")).unwrap();
    let members = Members::new(&directory);
    for (name, token_afterwards) in [("restored", "first"), ("invited-again", "second")] {
        write_unnumbered(&members, name, "first");
        members.revoke(name).unwrap();
        write_unnumbered(&members, name, token_afterwards);
    }
    members.expect_unnumbered();
    members.attach(Box::new(home)).unwrap();
    assert!(members.get("restored").is_err() && members.get("invited-again").is_ok());
    assert!(members.pending.list().unwrap().is_empty());

    // The only member was revoked before the upgrade, so the stored list is empty.
    fs::remove_dir_all(directory.join("members")).unwrap();
    let restarted = Members::new(&directory);
    restarted.make().unwrap();
    write_unnumbered(&restarted, "only", "first");
    restarted.attach(Box::new(InMemory::default())).unwrap();
    assert!(restarted.get("only").is_err());
}

#[test]
fn regression_members_whose_files_were_lost_after_an_earlier_release_can_be_readmitted() {
    let ((directory, members), home) = (members(), InMemory::default());
    members.attach(Box::new(home.clone())).unwrap();
    for name in ["kept", "stolen"] {
        members.add_token(&[1; 32], name, Rights::default(), 100).unwrap();
    }
    fs::remove_dir_all(directory.path().join("members")).unwrap();
    members.expect_unnumbered();
    members.attach(Box::new(home.clone())).unwrap();
    assert_eq!(members.all().unwrap(), []);

    let command = Members::new(directory.path());
    assert_eq!(command.suspended().unwrap(), ["kept", "stolen"]);
    command.revoke("stolen").unwrap();
    command.readmit("kept").unwrap();
    members.attach(Box::new(home)).unwrap();
    assert!(members.get("kept").unwrap().has_token(&[1; 32]));
    for name in ["kept", "stolen", "unknown"] {
        assert_eq!(members.readmit(name).unwrap_err().code, Code::NotFound);
    }
    assert!(members.get("stolen").is_err());
}
