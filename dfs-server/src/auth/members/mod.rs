//! The member list. A member is a client, user, token or server that may authenticate.
//!
//! The list belongs to the file system and is stored in its metadata, the [`Home`]. Each name server
//! has a copy, one JSON file per member in `security/members`. The leader keeps the list in memory,
//! and writes a change to the home first. Commands without a home can change only the copy, which
//! `merge` reconciles with the home. A record in the copy counts at once if it is the newer one.

mod copy;
mod home;
mod merge;
mod pending;
mod record;
mod restored;
mod users;

pub(crate) use home::{Home, InMetadata, wait_on};
pub(crate) use merge::List;
pub use record::Member;
pub(crate) use restored::RestoreMarker;
pub(crate) use users::UserRevocation;

use super::member_watch::MemberWatch;
use crate::storage::datadir;
use bytes::Bytes;
use copy::CopyDir;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Rights;
use parking_lot::Mutex;
use pending::PendingRevocations;
use record::{InvitationRecord, text};
use restored::NEW_USERS;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The default lifetime of an invitation, in days.
pub const INVITED_DAYS: u32 = 7;
/// Longest name.
const NAME_MAX: usize = 64;
/// How long files that are being removed or replaced by hand get to settle.
const SETTLE: Duration = Duration::from_secs(1);

/// The member list of one directory. Clones share it.
#[derive(Clone, Debug)]
pub struct Members {
    copy: CopyDir,
    pending: PendingRevocations,
    restored: RestoreMarker,
    link: Arc<Mutex<Link>>,
    /// The list as of the last merge or change; `None` without a home.
    known: Arc<Mutex<Option<List>>>,
}

/// The link to the home. It is locked during every change.
#[derive(Debug, Default)]
struct Link {
    home: Option<Box<dyn Home>>,
    /// Whether the last merge was complete.
    is_merged: bool,
    /// Whether a leader of an earlier release may have changed the copy since then.
    expects_unnumbered: bool,
}

impl Members {
    /// The member list in a `security` directory.
    pub fn new(directory: &Path) -> Members {
        Members {
            copy: CopyDir(directory.join("members")),
            pending: PendingRevocations::of(directory),
            restored: RestoreMarker::of(directory),
            link: Arc::default(),
            known: Arc::default(),
        }
    }

    /// Creates the directory.
    pub fn make(&self) -> Result<()> {
        self.copy.create()
    }

    /// Begins to watch for changes.
    pub fn news(&self) -> MemberWatch {
        MemberWatch::of(&self.copy.0)
    }

    /// All members that are not revoked, sorted by name.
    pub fn all(&self) -> Result<Vec<Member>> {
        let all = self.names()?.into_iter().filter_map(|name| self.find(&name).transpose());
        all.filter(|member| !member.as_ref().is_ok_and(|member| member.revoked)).collect()
    }

    fn names(&self) -> Result<BTreeSet<String>> {
        let listed = self.copy.names();
        let Some(known) = &*self.known.lock() else { return listed };
        Ok(known.keys().cloned().chain(listed.unwrap_or_default()).collect())
    }

    /// A member by name. Fails with `NotPermitted` if it is unknown or revoked.
    pub fn get(&self, name: &str) -> Result<Member> {
        let known = self.find(name)?.filter(|member| !member.revoked);
        let nobody = || FsError::new(Code::NotPermitted, format!("unknown member '{name}'"));
        known.ok_or_else(nobody)
    }

    fn find(&self, name: &str) -> Result<Option<Member>> {
        let copy = self.copy.read(name);
        let Some(known) = self.known.lock().as_ref().map(|known| known.get(name).cloned()) else {
            // An earlier release revokes by removing the file.
            let removed = || Ok(self.copy.base()?.and_then(|base| merge::removed(name, &base)));
            return copy?.map_or_else(removed, |member| Ok(Some(member)));
        };
        Ok(Some(match (known, copy) {
            // It may be a foreign file, or one from before the upgrade.
            (None, copy) => return Ok(copy.unwrap_or_default().filter(|it| it.revision > 0)),
            (Some(known), Ok(Some(copy))) => merge::newer(known, copy),
            (Some(known), _) => known,
        }))
    }

    /// The file name and contents of every record, including revoked ones.
    pub fn records(&self) -> Result<Vec<(String, Bytes)>> {
        if self.known.lock().is_none() {
            return self.copy.files();
        }
        let intact = self.names()?.into_iter().filter_map(|name| self.find(&name).ok().flatten());
        let list = List::from_iter(intact.map(|member| (member.name.clone(), member)));
        Ok(list.values().map(encode).chain([copy::base_file(&merge::base_of(&list))]).collect())
    }

    /// Replaces all records with those of a leader of an earlier release.
    pub fn take(&self, mut records: Vec<(String, Bytes)>) -> Result<()> {
        if records.iter().all(|(name, _)| name != copy::BASE) {
            // The base that an earlier leader has sent would otherwise be removed.
            records.extend(self.copy.base()?.as_ref().map(copy::base_file));
        }
        self.copy.replace_all(records)
    }

    /// Makes the next merge adopt the records that an earlier release has written.
    pub(crate) fn expect_unnumbered(&self) {
        self.link.lock().expects_unnumbered = true;
    }

    /// Merges this copy with `home`, to which every change goes first from now on.
    pub(crate) fn attach(&self, home: Box<dyn Home>) -> Result<()> {
        let mut link = self.link.lock();
        (link.home, link.is_merged) = (Some(home), false);
        drop(link);
        self.merge()
    }

    /// Merges this copy with its home, unless it is unchanged since the last merge. If either cannot
    /// be written, the result applies all the same, and the next call tries again.
    pub(crate) fn merge(&self) -> Result<()> {
        let Link { home: Some(home), is_merged, expects_unnumbered } = &mut *self.link.lock()
        else {
            return Ok(());
        };
        if *is_merged && self.pending.list()?.is_empty() {
            let (list, base) = (self.copy.list().ok(), self.copy.base()?);
            let is_current =
                |base: &_| self.known.lock().as_ref().map(merge::base_of).as_ref() == Some(base);
            match list.zip(base) {
                Some((list, base)) if merge::is_unchanged(&list, &base) && is_current(&base) => {
                    return Ok(());
                }
                Some((list, base)) if base.keys().all(|name| list.contains_key(name)) => {}
                // A missing file is a revocation by an earlier release, unless all are about to go.
                _ => std::thread::sleep(SETTLE),
            }
        }
        self.copy.create_if_missing()?;
        *is_merged = false;
        let stored = home.load()?;
        let files = self.copy.lock()?;
        let (copy, base) = (self.copy.list()?, self.copy.base()?);
        let adopts = *expects_unnumbered;
        let pending = self.pending.list()?;
        let mut merged = merge::merge(&stored, &copy, base.as_ref(), &pending, adopts);
        if adopts && base.is_none() {
            // An earlier release may have led with this copy, and revoked any member.
            merge::suspend_missing(&mut merged, &copy, &merge::base_of(&stored), &pending);
        }
        merge::add_revocations(&mut merged, &pending, adopts.then_some(&copy));
        warn_of_changed_files(&stored, &copy, &merged, &pending);
        *self.known.lock() = Some(merged.clone());
        let is_outdated = |it: &&Member| copy.get(&it.name).and_then(Option::as_ref) != Some(it);
        let copied = merged.values().filter(is_outdated).try_for_each(|it| self.copy.write(it));
        let new_base = Some(merge::base_of(&merged)).filter(|new| base.as_ref() != Some(new));
        let copied = copied.and_then(|()| new_base.map_or(Ok(()), |it| self.copy.set_base(&it)));
        drop(files);
        let changed = merged.values().filter(|it| stored.get(&it.name) != Some(it));
        let changed = Vec::from_iter(changed.cloned());
        let is_stored = changed.is_empty() && !adopts;
        let stored = if is_stored { Ok(()) } else { home.store(&changed) };
        let stored =
            stored.and_then(|()| self.copy.lock().and_then(|_files| self.pending.remove(&pending)));
        match stored.and(copied) {
            Ok(()) => (*is_merged, *expects_unnumbered) = (true, false),
            Err(error) => tracing::warn!(%error, "cannot store the merged member list"),
        }
        Ok(())
    }

    /// Whether the last merge could not store its result.
    pub(crate) fn has_failed_merge(&self) -> bool {
        let link = self.link.lock();
        link.home.is_some() && !link.is_merged
    }

    /// Writes the next revision of a member's record. Fails with `Busy` if the record has changed
    /// since it was read.
    pub fn put(&self, member: &Member) -> Result<()> {
        let text = || format!("'{}' was changed meanwhile: try again", member.name);
        let next = Member { revision: member.revision + 1, ..member.clone() };
        self.write(&next)?.then_some(()).ok_or_else(|| FsError::new(Code::Busy, text()))
    }

    /// Writes those records of another name server that are newer than the present ones.
    pub(crate) fn accept(&self, records: Vec<(String, Bytes)>) -> Result<()> {
        decode_all(records).values().try_for_each(|member| self.write(member).map(drop))
    }

    /// Writes a record to the home and to its file. Returns false if it is not the newest.
    fn write(&self, member: &Member) -> Result<bool> {
        let link = self.link.lock();
        let is_newest = |present: Result<Option<Member>>| {
            let present = present.ok().flatten();
            present.is_none_or(|it| it.position() < member.position() || it == *member)
        };
        if !is_newest(self.find(&member.name)) {
            return Ok(false);
        }
        // Without the lock of the files: the home may be a leader with this directory.
        if let Some(home) = &link.home {
            home.store(std::slice::from_ref(member))?;
            self.known.lock().get_or_insert_default().insert(member.name.clone(), member.clone());
        }
        let copied = self.copy.lock().and_then(|_files| {
            if !is_newest(self.copy.read(&member.name)) {
                return Ok(false);
            }
            if member.revoked && link.home.is_none() {
                self.pending.add(member)?;
            }
            self.copy.write(member)?;
            // Only a change that the home has not seen differs from the base.
            if let Some(mut base) = self.copy.base()?.filter(|_| link.home.is_some()) {
                base.insert(member.name.clone(), member.position());
                self.copy.set_base(&base)?;
            }
            Ok(true)
        });
        copied.or_else(|error| {
            tracing::warn!(%error, "cannot update the copy of the member list");
            if link.home.is_some() { Ok(true) } else { Err(error) }
        })
    }

    /// Revokes a member. Fails with `NotFound`.
    pub fn revoke(&self, name: &str) -> Result<()> {
        require!(name != NEW_USERS, Invalid, "'{name}' is not a member: leave it suspended");
        let member = match self.find(name) {
            Ok(Some(member)) if member.is_name_server && !member.is_invited() => {
                let text = format!("the name server '{name}' has the key of the CA for good");
                return Err(FsError::new(Code::Invalid, text));
            }
            Ok(Some(member)) if !member.revoked || member.suspended.is_some() => member,
            Ok(found) => {
                let state = match found {
                    Some(_) => ": it is already revoked",
                    None if self.known.lock().is_some() => "",
                    None => ": if `security/members` was replaced, a running server restores it",
                };
                return Err(FsError::new(
                    Code::NotFound,
                    format!("unknown member '{name}'{state}"),
                ));
            }
            // The record is corrupt. The time is above any enrollment that it can have had.
            Err(_) => Member { name: name.into(), enrollment: super::now(), ..Member::default() },
        };
        self.put(&member.tombstone())
    }

    /// The names of the members that were suspended, by a restore or for a missing file.
    pub(super) fn suspended(&self) -> Result<Vec<String>> {
        Ok(self.names()?.into_iter().filter(|name| self.is_suspended(name)).collect())
    }

    pub(super) fn is_suspended(&self, name: &str) -> bool {
        self.before_suspension(name).is_ok()
    }

    /// Admits a suspended member again, with the credentials that it had. Fails with `NotFound`.
    pub(super) fn readmit(&self, name: &str) -> Result<()> {
        let former = self.before_suspension(name)?;
        self.put(&Member { enrollment: former.enrollment + 1, ..former })
    }

    fn before_suspension(&self, name: &str) -> Result<Member> {
        let former = self.find(name)?.and_then(|member| member.suspended).map(|it| *it);
        former.ok_or_else(|| FsError::new(Code::NotFound, format!("'{name}' is not suspended")))
    }

    /// Records an invitation for a name server. Fails like [`Members::invite`].
    pub(crate) fn invite_name_server(
        &self,
        secret: &[u8; 32],
        name: &str,
        until: u64,
    ) -> Result<()> {
        let invitation = Some(InvitationRecord { secret: text(secret), until, key: None });
        self.add(Member {
            name: name.into(),
            is_name_server: true,
            invitation,
            ..Member::default()
        })
    }

    /// Records an invitation. Fails with `Exists` if the name is in use, or `Invalid`.
    pub fn invite(&self, secret: &[u8; 32], name: &str, rights: Rights, until: u64) -> Result<()> {
        let invitation = Some(InvitationRecord { secret: text(secret), until, key: None });
        self.add(Member { name: name.into(), rights, invitation, ..Member::default() })
    }

    /// Records an HTTP token by its SHA-256. Fails like [`Members::invite`].
    pub fn add_token(
        &self,
        token: &[u8; 32],
        name: &str,
        rights: Rights,
        until: u64,
    ) -> Result<()> {
        self.add(Member::of_token(token, name, rights, until))
    }

    /// Records the permissions of an externally authenticated member. Fails like
    /// [`Members::invite`].
    pub fn expect(&self, name: &str, rights: Rights) -> Result<()> {
        let mapped_user = Some(String::new());
        self.add(Member { name: name.into(), rights, mapped_user, ..Member::default() })
    }

    pub(super) fn add(&self, member: Member) -> Result<()> {
        let Member { name, rights, .. } = &member;
        if !is_name(name) {
            let text =
                format!("invalid name '{name}': use up to {NAME_MAX} letters, digits and . _ @ -");
            return Err(FsError::new(Code::Invalid, text));
        }
        if std::str::from_utf8(&rights.path).is_err() {
            return Err(FsError::new(Code::Invalid, "the path is not valid UTF-8"));
        }
        // An unused invitation may be replaced.
        let former = self.find(name)?;
        if former.as_ref().is_some_and(|member| !member.revoked && !member.is_invited()) {
            let text =
                format!("'{name}' is already a member: revoke it first, or choose another name");
            return Err(FsError::new(Code::Exists, text));
        }
        self.restored.exempt(&member)?;
        self.put(&member.succeeding(former.as_ref()))
    }

    /// As [`Members::enter`] for a principal that `auth_to_local` maps to `user`. The member follows
    /// a change of the mapping unless it was given another user.
    pub fn enter_principal(&self, principal: &str, user: &str) -> Result<Member> {
        let mut member = self.enter(principal, user)?;
        if !member.rights.user.is_empty() && member.rights.user == member.mapped_user() {
            member.rights.user = user.into();
        }
        member.mapped_user = Some(user.into());
        Ok(member)
    }

    /// The record of an externally authenticated member; a new one acts as `user`. Fails with
    /// `NotPermitted`.
    pub fn enter(&self, name: &str, user: &str) -> Result<Member> {
        let refused = |why: &str| Err(FsError::new(Code::NotPermitted, format!("'{name}' {why}")));
        let found = self.find(name)?;
        // Revoking an invitation frees its name.
        match found.clone().filter(|member| !member.revoked || member.is_external()) {
            None if self.is_user_revoked(user)? => refused(
                "belongs to a revoked user: `dfs-server invite NAME --certified --as USER` \
                 restores access",
            ),
            None if self.is_suspended(NEW_USERS) => {
                refused(&format!("is new, and needs `dfs-server readmit {NEW_USERS}`"))
            }
            None if is_name(name) => {
                let rights = Rights { user: user.into(), ..Rights::default() };
                Ok(Member { name: name.into(), rights, ..Member::default() }
                    .succeeding(found.as_ref()))
            }
            None => refused("is not a valid member name"),
            Some(it) if it.suspended.is_some() => refused("is suspended: see `dfs-server readmit`"),
            Some(member) if member.revoked => refused(
                "was revoked: `dfs-server invite NAME --certified --as USER` restores access",
            ),
            Some(member) if !member.is_external() => {
                refused("was invited and must use the certificate from that invitation")
            }
            Some(member) => Ok(member),
        }
    }

    /// Finds the member with this invitation secret and binds the invitation to `key`. Fails with
    /// `NotPermitted`.
    pub fn redeem(&self, secret: &[u8; 32], key: &[u8; 32], now: u64) -> Result<Member> {
        let (secret, key) = (text(secret), text(key));
        for mut member in self.all()? {
            let Some(invited) = &mut member.invitation else { continue };
            if invited.secret != secret {
                continue;
            }
            let refused =
                |why| Err(FsError::new(Code::NotPermitted, format!("this invitation {why}")));
            if invited.until <= now {
                return refused("has expired: ask for a new one");
            }
            if invited.key.get_or_insert_with(|| key.clone()) != &key {
                return refused("was used already: ask for a new one");
            }
            return Ok(member);
        }
        Err(FsError::new(Code::NotPermitted, "the invitation is unknown to this server"))
    }
}

/// Names the members whose files were written or removed by anything but this release.
fn warn_of_changed_files(
    stored: &List,
    copy: &BTreeMap<String, Option<Member>>,
    merged: &List,
    pending: &List,
) {
    for name in merge::not_admitted(copy, merged) {
        tracing::warn!(name, "not admitted: an earlier release wrote this member's file");
    }
    let lacks_file = |it: &&Member| !it.revoked && !copy.contains_key(&it.name);
    for Member { name, .. } in stored.values().filter(lacks_file) {
        if !merged[name].revoked {
            tracing::info!(name, "restored this member's file from the metadata");
        } else if !pending.contains_key(name) {
            tracing::warn!(
                name,
                "suspended, because its file is missing; see `dfs-server readmit`"
            );
        }
    }
}

/// The file of a member. No name contains `+`.
fn file_name(name: &str) -> String {
    name.replace('/', "+")
}

/// The member name for a file name, if it is valid.
fn member_name(file: &str) -> Option<String> {
    Some(file.replace('+', "/")).filter(|name| is_name(name) && !file.contains('/'))
}

/// A name is the subject of a certificate. Only a Kerberos principal may contain `/`.
fn is_name(name: &str) -> bool {
    let others: &[u8] = if name.contains('@') { b"._@-/" } else { b"._-" };
    let good = |byte: u8| byte.is_ascii_alphanumeric() || others.contains(&byte);
    (1..=NAME_MAX).contains(&name.len())
        && name.bytes().all(good)
        && name.as_bytes()[0].is_ascii_alphanumeric()
        && !name.ends_with(datadir::NEW)
        && name != copy::BASE
}

/// The intact ones of these records, which are given by file name.
pub(super) fn decode_all(records: impl IntoIterator<Item = (String, Bytes)>) -> List {
    let decode = |(file, text): (String, Bytes)| Member::decode(&member_name(&file)?, &text);
    records.into_iter().filter_map(decode).map(|member| (member.name.clone(), member)).collect()
}

/// The file name and the contents of a record.
pub(super) fn encode(member: &Member) -> (String, Bytes) {
    (file_name(&member.name), member.encode())
}

#[cfg(test)]
mod tests;
