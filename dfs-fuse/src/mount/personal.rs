//! Decides whether a mount is personal, and which local user it serves
//! (`docs/internals/design/personal-mounts.md`).

use super::mounting;
use crate::command::cli::MountArgs;
use crate::exit::{Failure, Result};
use crate::options::{last_value, value};
use crate::process::task_status;
use crate::requests::callers;
use dfs_client::vfs::Vfs;
use dfs_core::access::Credentials;
use fuser::{Config, MountOption, SessionACL};
use nix::unistd::{Uid, User};

/// The local user that `uid=` and `gid=` name. Fails if this process cannot mount for that user.
pub(crate) fn person(args: &MountArgs) -> Result<Option<Credentials>> {
    person_of(&args.option_text, callers::own())
}

fn person_of(list: &str, own: Credentials) -> Result<Option<Credentials>> {
    let id = |key, parse: fn(&str) -> std::result::Result<u32, String>| {
        let parsed = last_value(list, key).map(parse).transpose();
        parsed.map_err(|why| Failure::usage(format!("option '{key}' {why}")))
    };
    match (id("uid", value::user)?, id("gid", value::group)?) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Failure::usage("option 'gid' needs the option 'uid'")),
        (Some(uid), gid) if uid == own.uid => {
            Ok(Some(Credentials { gid: gid.unwrap_or(own.gid), ..own }))
        }
        (Some(uid), gid) if own.uid == 0 => {
            let primary = || Some(User::from_uid(Uid::from_raw(uid)).ok()??.gid.as_raw());
            Ok(Some(Credentials::new(uid, gid.or_else(primary).unwrap_or(uid), Vec::new())))
        }
        (Some(_), _) => Err(Failure::usage("option 'uid': only root can mount for another user")),
    }
}

/// Makes a new mount personal if it acts as one user of the server and serves one local user.
pub(crate) fn choose(args: &MountArgs, vfs: &Vfs) -> Result<()> {
    let (has_person, has_account) =
        (person(args)?.is_some(), vfs.client().session.acts_as().is_some());
    let has_one_user = has_person || mounting::config(args).acl == SessionACL::Owner;
    match (has_account, has_one_user) {
        (false, _) if has_person => {
            return Err(Failure::mount(
                "option 'uid' needs a login that acts as one user (`dfs-server invite NAME --as \
                 USER`), and excludes 'multiuser'",
            ));
        }
        (true, true) if knows_all_ids() => vfs.check_permissions(),
        (true, false) => tracing::info!(
            "the account's files appear as those of the mounting user; 'uid=' selects another"
        ),
        _ => {}
    }
    Ok(())
}

/// In another user namespace, the kernel refuses to change a file whose group is not mapped.
fn knows_all_ids() -> bool {
    let ranges = task_status::known_ids(std::process::id(), "gid");
    ranges.is_none_or(|ranges| ranges.iter().any(|range| range.len() == u64::from(u32::MAX)))
}

/// The session configuration for the mount of `vfs`.
pub(crate) fn config(args: &MountArgs, vfs: &Vfs) -> Config {
    let mut config = mounting::config(args);
    if vfs.checks_permissions() {
        config.mount_options.retain(|option| *option != MountOption::DefaultPermissions);
    }
    if vfs.only_user().is_some() {
        config.acl = SessionACL::All;
    }
    if is_for_a_user(&args.option_text) || vfs.client().session.acts_as().is_some() {
        // The account chooses the modes of its files, which appear as root's if root has mounted
        // without `uid=`. On a personal mount, the kernel opens devices without a check.
        let privileged =
            [MountOption::Dev, MountOption::Suid, MountOption::NoDev, MountOption::NoSuid];
        config.mount_options.retain(|option| !privileged.contains(option));
        config.mount_options.extend([MountOption::NoDev, MountOption::NoSuid]);
    }
    config
}

/// Whether an option list has `uid=`.
pub(super) fn is_for_a_user(list: &str) -> bool {
    last_value(list, "uid").is_some()
}

/// Makes the driver refuse other local users than the person, unless the kernel does.
pub(crate) fn restrict(args: &MountArgs, vfs: &Vfs, person: &Credentials) {
    if person.uid != callers::own().uid || mounting::config(args).acl == SessionACL::All {
        vfs.serve_only(person.uid);
    }
}

#[test]
fn options_name_a_person_for_whom_the_mounting_user_may_mount() {
    let (root, user) = (Credentials::root(), Credentials::new(54321, 7, Vec::new()));
    for (list, own, expected) in [
        ("rw", &root, Ok(None)),
        ("uid=1,uid=54321,gid=9", &root, Ok(Some((54321, 9)))),
        ("uid=54321", &root, Ok(Some((54321, 54321)))),
        ("uid=root,gid=root", &root, Ok(Some((0, 0)))),
        ("uid=54321", &user, Ok(Some((54321, 7)))),
        ("uid=0", &user, Err("only root")),
        ("gid=9", &root, Err("needs the option 'uid'")),
        ("uid=", &root, Err("is not a user")),
        ("uid=4294967295", &root, Err("is not a user")),
    ] {
        match (person_of(list, own.clone()), expected) {
            (Ok(person), Ok(ids)) => assert_eq!(person.map(|it| (it.uid, it.gid)), ids, "{list}"),
            (Err(failure), Err(text)) => assert!(failure.message.contains(text), "{failure}"),
            (found, _) => panic!("{list}: {found:?}"),
        }
    }
}
