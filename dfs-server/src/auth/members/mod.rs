//! The member list. A member is a client, user, token or server that may authenticate.
//!
//! The list belongs to the file system and is stored in its metadata, the [`Home`]. Each name server
//! has a copy, one JSON file per member in `security/members`. The leader reads its copy, and writes
//! a change to the home first. Commands on a stopped server can change only the copy, which `merge`
//! reconciles with the home.

mod home;
mod merge;
mod record;

pub(crate) use home::{Home, InMetadata, wait_on};
pub(crate) use merge::List;
pub use record::Member;

use super::member_watch::MemberWatch;
use crate::storage::datadir;
use crate::storage::disk;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Rights;
use merge::Base;
use record::{InvitationRecord, text};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The default lifetime of an invitation, in days.
pub const INVITED_DAYS: u32 = 7;
/// Longest name.
const NAME_MAX: usize = 64;
/// The file with the state of the copy after the last merge.
const BASE: &str = ".merged";

/// The directory of member records.
#[derive(Clone, Debug)]
pub struct Members(PathBuf, Arc<Mutex<Link>>);

/// The link to the home. It is locked during every change.
#[derive(Debug, Default)]
struct Link {
    home: Option<Box<dyn Home>>,
    /// Whether the last merge was complete.
    is_merged: bool,
}

impl Members {
    /// The member list in a `security` directory.
    pub fn new(folder: &Path) -> Members {
        Members(folder.join("members"), Arc::default())
    }

    /// Creates the directory.
    pub fn make(&self) -> Result<()> {
        let made = DirBuilder::new().mode(0o700).create(&self.0);
        made.map_err(|e| disk::failed(format!("create {}", self.0.display()), &e))
    }

    /// Begins to watch for changes.
    pub fn news(&self) -> MemberWatch {
        MemberWatch::of(&self.0)
    }

    /// All members that are not revoked, sorted by name.
    pub fn all(&self) -> Result<Vec<Member>> {
        let failed = |e| disk::failed(format!("list {}", self.0.display()), &e);
        let mut members = Vec::new();
        for entry in fs::read_dir(&self.0).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            // Skip temporary and foreign files.
            if let Some(name) = name.to_str().and_then(member_name) {
                match self.get(&name) {
                    Err(error) if error.code == Code::NotPermitted => {}
                    found => members.push(found?),
                }
            }
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    /// A member by name. Fails with `NotPermitted` if it is unknown or revoked.
    pub fn get(&self, name: &str) -> Result<Member> {
        let known = self.find(name)?.filter(|member| !member.revoked);
        let nobody = || FsError::new(Code::NotPermitted, format!("unknown member '{name}'"));
        known.ok_or_else(nobody)
    }

    fn find(&self, name: &str) -> Result<Option<Member>> {
        if !is_name(name) {
            return Ok(None);
        }
        let path = self.0.join(file_name(name));
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|e| disk::failed(format!("read {}", path.display()), &e))?,
        };
        Member::decode(name, &text).map(Some).ok_or_else(|| {
            FsError::new(Code::Io, format!("{} is corrupt: revoke '{name}'", path.display()))
        })
    }

    /// The file name and contents of every record, including revoked ones.
    pub fn records(&self) -> Result<Vec<(String, Bytes)>> {
        let failed = |e| disk::failed(format!("read {}", self.0.display()), &e);
        let mut records = Vec::new();
        for entry in fs::read_dir(&self.0).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().into_string().unwrap_or_default();
            if member_name(&name).is_some() {
                match fs::read(entry.path()) {
                    // Revoked concurrently.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    text => records.push((name, text.map_err(failed)?.into())),
                }
            }
        }
        Ok(records)
    }

    /// Replaces all records with those of a leader of an earlier release.
    pub fn take(&self, records: Vec<(String, Bytes)>) -> Result<()> {
        let had: BTreeMap<_, _> = self.records()?.into_iter().collect();
        let records: BTreeMap<_, _> = records.into_iter().collect();
        for (name, text) in &records {
            if had.get(name) != Some(text) && member_name(name).is_some() {
                datadir::replace(&self.0, name, text)?;
            }
        }
        for name in had.keys().filter(|name| !records.contains_key(*name)) {
            let path = self.0.join(name);
            fs::remove_file(&path)
                .map_err(|e| disk::failed(format!("remove {}", path.display()), &e))?;
        }
        disk::sync_directory(&self.0)
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        self.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps other processes from changing the files, until the result is dropped.
    fn lock_files(&self) -> Result<File> {
        let locked = File::open(&self.0).and_then(|directory| directory.lock().map(|()| directory));
        locked.map_err(|e| disk::failed(format!("lock {}", self.0.display()), &e))
    }

    /// Merges this copy with `home`, to which every change goes first from now on.
    pub(crate) fn attach(&self, home: Box<dyn Home>) -> Result<()> {
        *self.link() = Link { home: Some(home), is_merged: false };
        self.merge()
    }

    /// Merges this copy with its home, unless it is unchanged since the last merge. If only the
    /// home cannot be written, the copy is current and the next call tries again.
    pub(crate) fn merge(&self) -> Result<()> {
        let Link { home: Some(home), is_merged } = &mut *self.link() else { return Ok(()) };
        if *is_merged && self.base()?.is_some_and(|base| self.is_as(&base)) {
            return Ok(());
        }
        *is_merged = false;
        let stored = home.load()?;
        let files = self.lock_files()?;
        let (copy, base) = (self.list()?, self.base()?);
        let merged = merge::merge(&stored, &copy, base.as_ref());
        for (name, member) in &merged {
            if copy.get(name).and_then(Option::as_ref) != Some(member) {
                datadir::replace(&self.0, &file_name(name), &member.encode())?;
            }
        }
        let new_base = merge::base_of(&merged);
        if base.as_ref() != Some(&new_base) {
            datadir::replace(&self.0, BASE, serde_json::json!(new_base).to_string().as_bytes())?;
        }
        drop(files);
        let changed = merged.into_values().filter(|it| stored.get(&it.name) != Some(it));
        let changed = Vec::from_iter(changed);
        match if changed.is_empty() { Ok(()) } else { home.store(&changed) } {
            Ok(()) => *is_merged = true,
            Err(error) => tracing::warn!(%error, "cannot store the member list in the metadata"),
        }
        Ok(())
    }

    /// All records by name; `None` for a corrupt one.
    fn list(&self) -> Result<BTreeMap<String, Option<Member>>> {
        let decode = |(file, text): (String, Bytes)| {
            member_name(&file).map(|name| (name.clone(), Member::decode(&name, &text)))
        };
        Ok(self.records()?.into_iter().filter_map(decode).collect())
    }

    /// `None` before the first merge, or if the file is corrupt.
    fn base(&self) -> Result<Option<Base>> {
        match fs::read(self.0.join(BASE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(disk::failed(format!("read {}", self.0.display()), &error)),
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
        }
    }

    fn is_as(&self, base: &Base) -> bool {
        let positions = |(name, member): (String, Option<Member>)| Some((name, member?.position()));
        self.list().is_ok_and(|list| {
            list.into_iter().map(positions).collect::<Option<Base>>().as_ref() == Some(base)
        })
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
        let link = self.link();
        let is_newest = || {
            let present = self.find(&member.name).ok().flatten();
            present.is_none_or(|it| it.position() < member.position() || it == *member)
        };
        if !is_newest() {
            return Ok(false);
        }
        // Without the lock of the files: the home may be a leader with this directory.
        link.home.iter().try_for_each(|home| home.store(std::slice::from_ref(member)))?;
        let _files = self.lock_files()?;
        if !is_newest() {
            return Ok(false);
        }
        datadir::replace(&self.0, &file_name(&member.name), &member.encode()).map(|()| true)
    }

    /// Revokes a member. Fails with `NotFound`.
    pub fn revoke(&self, name: &str) -> Result<()> {
        let member = match self.find(name) {
            Ok(Some(member)) if member.is_name_server && !member.is_invited() => {
                let text = format!("the name server '{name}' has the key of the CA for good");
                return Err(FsError::new(Code::Invalid, text));
            }
            Ok(Some(member)) if !member.revoked => member,
            Ok(_) => return Err(FsError::new(Code::NotFound, format!("unknown member '{name}'"))),
            // The record is corrupt. The time is above any enrollment that it can have had.
            Err(_) => Member { name: name.into(), enrollment: super::now(), ..Member::default() },
        };
        self.put(&member.tombstone())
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
        // An earlier release takes it for an invitation that nobody can redeem.
        let invitation = Some(InvitationRecord { secret: String::new(), until, key: None });
        let token = Some(text(token));
        self.add(Member { name: name.into(), rights, invitation, token, ..Member::default() })
    }

    /// Records the permissions of an externally authenticated member. Fails like
    /// [`Members::invite`].
    pub fn expect(&self, name: &str, rights: Rights) -> Result<()> {
        let mapped_user = Some(String::new());
        self.add(Member { name: name.into(), rights, mapped_user, ..Member::default() })
    }

    fn add(&self, member: Member) -> Result<()> {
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
            None if is_name(name) => {
                let rights = Rights { user: user.into(), ..Rights::default() };
                Ok(Member { name: name.into(), rights, ..Member::default() }
                    .succeeding(found.as_ref()))
            }
            None => refused("is not a valid member name"),
            Some(member) if member.revoked => {
                refused("was revoked: `dfs-server invite NAME --certified` restores access")
            }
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
