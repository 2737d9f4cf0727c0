//! The members of one user: machines, invitations, tokens, principals and external certificates.
//!
//! A KDC or an external CA can authenticate a user who has no record yet. The revocation of a user
//! therefore leaves a revoked record of its own, which stops such a member from being created.

use super::{Member, Members};
use crate::auth::{Audit, machine, now};
use dfs_core::text::escape;
use dfs_core::{FsError, Result, hex};
use dfs_proto::v1::Rights;
use dfs_tls::digest;

/// The name of a user who is given by name or number. The account may have been deleted.
fn canonical(user: &str) -> String {
    machine::find(user).map_or_else(|| user.into(), |account| account.name)
}

/// The record of a user's revocation. Not every user name is a valid member name.
fn revocation_name(user: &str) -> String {
    format!("{}@revoked-user", hex::encode(&digest(user.as_bytes())[..16]))
}

impl Member {
    /// The user that it acts as, or else the one whose ticket or certificate it stands for. May
    /// block on the user database.
    pub(crate) fn account(&self) -> Option<String> {
        match self.rights.user.as_str() {
            "" if self.is_external() => {
                let user = Some(self.mapped_user()).filter(|user| !user.is_empty());
                machine::find(user.or(self.name.split('@').next())?).map(|account| account.name)
            }
            "" => None,
            user => Some(canonical(user)),
        }
    }

    /// Whether it acts as `user`, or that user's ticket authenticates it.
    fn belongs_to(&self, user: &str) -> bool {
        self.mapped_user.as_deref() == Some(user) || self.account().as_deref() == Some(user)
    }

    fn is_expired(&self) -> bool {
        !self.is_external() && self.until() <= now()
    }
}

/// The result of revoking a user.
pub(crate) struct UserRevocation {
    /// The user's name.
    pub user: String,
    /// The members that were revoked.
    pub revoked: Vec<String>,
    /// The first failure. The other members were revoked all the same.
    failure: Option<FsError>,
}

impl UserRevocation {
    /// Audits each revocation on behalf of the administrator `by`. Fails if one has failed.
    pub(in crate::auth) fn audited(self, audit: &Audit, by: &str) -> Result<UserRevocation> {
        for name in &self.revoked {
            audit.note("revoke", by, name);
        }
        let outcome = self.failure.as_ref().map_or(Ok(()), |FsError { code, message }| {
            let count = self.revoked.len();
            let text = format!("revoked {count} members, but others may remain: {message}");
            Err(FsError::new(*code, text))
        });
        audit.outcome("revoke", by, outcome, |()| format!("user {}", self.user))?;
        Ok(self)
    }
}

impl Members {
    pub(in crate::auth) fn is_user_revoked(&self, user: &str) -> Result<bool> {
        Ok(self.find(&revocation_name(&canonical(user)))?.is_some_and(|record| record.revoked))
    }

    /// Revokes all members of a user, including suspended ones. Fails with `NotFound` if there is
    /// neither such an account nor such a member.
    pub(crate) fn revoke_user(&self, user: &str) -> Result<UserRevocation> {
        require!(!user.is_empty(), Invalid, "the name of the user is empty");
        let mut done = UserRevocation { user: canonical(user), revoked: Vec::new(), failure: None };
        let is_new = !self.is_user_revoked(user)?;
        let record = || {
            let rights = Rights { user: done.user.clone(), ..Rights::default() };
            let name = revocation_name(&done.user);
            self.put(&Member { name, rights, revoked: true, ..Member::default() })
        };
        // First, so that no further member appears meanwhile.
        let has_account = machine::find(user).is_some();
        if is_new && has_account {
            done.failure = record().err();
        }
        for name in self.names()? {
            let revoked = self.find(&name).and_then(|found| {
                let member = found.map(|it| it.suspended.clone().map_or(it, |former| *former));
                match member.is_some_and(|it| !it.revoked && it.belongs_to(&done.user)) {
                    true => self.revoke(&name).map(|()| Some(name)),
                    false => Ok(None),
                }
            });
            match revoked {
                Ok(name) => done.revoked.extend(name),
                Err(error) => _ = done.failure.get_or_insert(error),
            }
        }
        let is_known = has_account || !done.revoked.is_empty() || done.failure.is_some();
        require!(is_known, NotFound, "unknown user '{}'", escape(user.as_bytes()));
        Ok(done)
    }

    /// The user of a revoked member, and that user's members that are still valid, if any.
    pub(crate) fn remaining_after(&self, name: &str) -> Result<Option<(String, Vec<String>)>> {
        let Some(user) = self.find(name)?.and_then(|member| member.account()) else {
            return Ok(None);
        };
        let valid = self.all()?.into_iter().filter(|it| !it.is_expired() && it.belongs_to(&user));
        let names = Vec::from_iter(valid.map(|member| member.name));
        Ok((!names.is_empty()).then_some((user, names)))
    }

    /// The machines that may act as any of their users.
    pub(crate) fn hosts(&self) -> Result<Vec<String>> {
        let is_host = |it: &Member| {
            it.rights.user.is_empty() && !it.rights.store && !it.is_name_server && !it.is_expired()
        };
        Ok(self.all()?.into_iter().filter(is_host).map(|member| member.name).collect())
    }
}

#[test]
fn revoked_user_keeps_no_member_and_gets_no_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::new(directory.path());
    members.make().unwrap();
    let of = |user: &str| Rights { user: user.into(), ..Rights::default() };
    for (name, user) in [("laptop", "daemon"), ("numbered", "1"), ("other", "bin"), ("ws", "")] {
        members.invite(&digest(name.as_bytes()), name, of(user), u64::MAX).unwrap();
    }
    members.add_token(&[1; 32], "expired", of("daemon"), 1).unwrap();
    members.add_token(&[2; 32], "suspended", of("daemon"), u64::MAX).unwrap();
    members.write(&members.get("suspended").unwrap().suspension()).unwrap();
    members.expect("d@ONE", of("bin")).unwrap();
    members.put(&members.enter_principal("d@ONE", "daemon").unwrap()).unwrap();

    members.revoke("laptop").unwrap();
    let (user, remaining) = members.remaining_after("laptop").unwrap().unwrap();
    assert_eq!((user.as_str(), remaining.join(" ").as_str()), ("daemon", "d@ONE numbered"));
    let revoked = |user| members.revoke_user(user).map(|done| done.revoked.join(" "));
    assert_eq!(revoked("1").unwrap(), "d@ONE expired numbered suspended");
    assert_eq!(revoked("daemon").unwrap(), "");
    assert!(revoked("no such").is_err() && revoked("").is_err());
    assert!(members.readmit("suspended").is_err());
    assert_eq!(members.all().unwrap().len(), 2);
    assert_eq!(members.hosts().unwrap(), ["ws"]);

    assert!(members.enter("daemon@TWO", "daemon").is_err() && members.enter("1", "1").is_err());
    members.enter("bin@TWO", "bin").unwrap();
    members.expect("daemon@TWO", of("daemon")).unwrap();
    members.enter("daemon@TWO", "daemon").unwrap();
}
