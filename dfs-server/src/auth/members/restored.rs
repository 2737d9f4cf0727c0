//! The member list of a restored or reactivated file system.
//!
//! Such a list lacks the later revocations, and so may the operator's copy of `security`. The first
//! start therefore suspends all members of both, until an administrator readmits them.

use super::{Member, Members};
use crate::storage::{datadir, disk};
use dfs_core::Result;
use dfs_core::data_dir::BACKUP;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// A revoked record. While it is suspended, no ticket or external certificate creates a member: its
/// user may have been admitted and revoked after the backup.
pub(super) const NEW_USERS: &str = "new-users@dfs";

/// The file [`datadir::RESTORED`]. It lists the credentials that were created after the restore.
#[derive(Clone, Debug)]
pub(crate) struct RestoreMarker(PathBuf);

impl RestoreMarker {
    /// The one that belongs to a `security` directory.
    pub(crate) fn of(directory: &Path) -> RestoreMarker {
        let data = directory.parent().filter(|_| directory.ends_with(datadir::SECURITY));
        RestoreMarker(data.unwrap_or(directory).into())
    }

    /// Its credentials; `None` unless the directory awaits its first start after a restore.
    pub(crate) fn read(&self) -> Result<Option<BTreeSet<String>>> {
        let path = self.0.join(datadir::RESTORED);
        match fs::read(&path) {
            Ok(text) => Ok(Some(String::from_utf8_lossy(&text).lines().map(Into::into).collect())),
            // A backup gets the file only when a server opens it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(self.0.join(BACKUP).is_dir().then(BTreeSet::new))
            }
            Err(error) => Err(disk::failed(format_args!("read {}", path.display()), &error)),
        }
    }

    /// Keeps a new member from being suspended.
    pub(super) fn exempt(&self, member: &Member) -> Result<()> {
        let (Some(known), Some(new)) = (self.read()?, member.credential()) else { return Ok(()) };
        let lines = String::from_iter(known.iter().chain([new]).map(|line| format!("{line}\n")));
        datadir::replace(&self.0, datadir::RESTORED, lines.as_bytes())
    }

    pub(crate) fn remove(&self) -> Result<()> {
        datadir::unmark_restored(&self.0)
    }
}

impl Members {
    /// Suspends all members except those with an `exempt` credential, and returns their names. A
    /// name server that has joined stays, because it has the key of the CA. With `has_external`, it
    /// also suspends [`NEW_USERS`]. The list must be attached to its home.
    pub(crate) fn suspend_all(
        &self,
        exempt: &BTreeSet<String>,
        has_external: bool,
    ) -> Result<Vec<String>> {
        let mut doubtful = self.all()?;
        doubtful.retain(|it| !it.is_name_server || it.is_invited());
        doubtful.retain(|it| it.credential().is_none_or(|digest| !exempt.contains(digest)));
        if (has_external || doubtful.iter().any(Member::is_external))
            && !self.is_suspended(NEW_USERS)
        {
            let new = Member { name: NEW_USERS.into(), revoked: true, ..Member::default() };
            doubtful.push(self.find(NEW_USERS)?.unwrap_or(new));
        }
        let mut link = self.link.lock();
        let Some(home) = &link.home else { fail!(Invalid, "the member list has no metadata") };
        home.store(&Vec::from_iter(doubtful.iter().map(Member::suspension)))?;
        link.is_merged = false;
        drop(link);
        self.merge()?;
        Ok(doubtful.into_iter().map(|member| member.name).collect())
    }
}

#[test]
fn regression_restored_list_admits_only_new_and_readmitted_members() {
    use dfs_proto::v1::Rights;
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().join(datadir::SECURITY);
    fs::create_dir(&directory).unwrap();
    let (home, members) = (super::tests::InMemory::default(), Members::new(&directory));
    let (_original, backed_up) = super::tests::members();
    backed_up.attach(Box::new(home.clone())).unwrap();
    let store = Rights { store: true, ..Rights::default() };
    backed_up.invite(&[1; 32], "store", store, 100).unwrap();
    backed_up.add_token(&[2; 32], "token", Rights::default(), 100).unwrap();
    backed_up.put(&backed_up.enter("ann@ONE", "ann").unwrap()).unwrap();
    for (secret, name) in [(3, "joined"), (4, "standby")] {
        backed_up.invite_name_server(&[secret; 32], name, 100).unwrap();
    }
    let mut joined = backed_up.get("joined").unwrap();
    joined.add_certificate(&dfs_tls::Pin([0; 32]), 100, 0);
    backed_up.put(&joined).unwrap();
    members.make().unwrap();
    members.invite(&[5; 32], "only-in-copy", Rights::default(), 100).unwrap();

    fs::write(data.path().join(datadir::RESTORED), "").unwrap();
    members.invite(&[6; 32], "new", Rights::default(), 100).unwrap();
    members.attach(Box::new(home)).unwrap();
    let exempt = RestoreMarker::of(&directory).read().unwrap().unwrap();
    members.suspend_all(&exempt, false).unwrap();
    let admitted = || Vec::from_iter(members.all().unwrap().into_iter().map(|it| it.name));
    assert_eq!(admitted(), ["joined", "new"]);
    let suspended = ["ann@ONE", NEW_USERS, "only-in-copy", "standby", "store", "token"];
    assert_eq!(members.suspended().unwrap(), suspended);
    assert!(members.enter("ann@ONE", "ann").is_err() && members.enter("bob@ONE", "bob").is_err());
    assert!(members.revoke(NEW_USERS).is_err());

    ["store", NEW_USERS].into_iter().for_each(|name| members.readmit(name).unwrap());
    assert_eq!(admitted(), ["joined", "new", "store"]);
    members.redeem(&[1; 32], &[0; 32], 0).unwrap();
    members.enter("bob@ONE", "bob").unwrap();
    assert!(members.suspend_all(&exempt, true).unwrap().contains(&NEW_USERS.into()));
    assert!(members.enter("bob@ONE", "bob").is_err());
}
