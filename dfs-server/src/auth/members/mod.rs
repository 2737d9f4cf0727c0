//! The member list: one JSON file per member, `security/members/NAME`. A member is a client, user,
//! token or file store that may authenticate. Administrative commands write the files while the
//! server runs, and each write replaces a file atomically.

use super::member_watch::MemberWatch;
use crate::storage::datadir;
use crate::storage::disk;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result, hex};
use dfs_proto::json;
use dfs_proto::v1::Rights;
use dfs_tls::Pin;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The default lifetime of an invitation, in days.
pub const INVITED_DAYS: u32 = 7;
/// Longest name.
const NAME_MAX: usize = 64;
/// The number of certificates kept per member; after a renewal, earlier ones stay valid.
const CERTIFICATES: usize = 4;
/// The same limit for externally authenticated members, who have one per host and ticket.
const OF_OTHERS: usize = 64;

/// A member record. Times are Unix seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// The member's permissions.
    pub rights: Rights,
    /// The SHA-256 fingerprint and expiry of each certificate.
    certificates: Vec<(String, u64)>,
    /// The hosts that have presented this user's ticket, with its expiry.
    machines: BTreeMap<String, u64>,
    /// The invitation; `None` for an externally authenticated member.
    invitation: Option<InvitationRecord>,
    /// Access was revoked, even if a KDC or an external CA still authenticates the member.
    revoked: bool,
    /// SHA-256 of its HTTP token. Its invitation then has no secret and holds the expiry.
    token: Option<String>,
    /// The user that `auth_to_local` last mapped this principal to; empty before the first ticket.
    /// Earlier releases did not record it.
    mapped_user: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct InvitationRecord {
    /// SHA-256 of the secret.
    secret: String,
    until: u64,
    /// SHA-256 of the key that redeemed it.
    key: Option<String>,
}

impl Member {
    /// Whether the member is authenticated externally, by a KDC or another CA.
    pub fn is_external(&self) -> bool {
        self.invitation.is_none()
    }

    /// Whether it is an HTTP token.
    pub fn is_token(&self) -> bool {
        self.token.is_some()
    }

    /// Whether this is the SHA-256 of its HTTP token.
    pub fn has_token(&self, digest: &[u8; 32]) -> bool {
        self.token == Some(text(digest))
    }

    /// The local user of a Kerberos principal.
    pub fn mapped_user(&self) -> &str {
        self.mapped_user.as_deref().or(self.name.split('@').next()).unwrap_or_default()
    }

    /// Whether the invitation is still unused.
    pub fn is_invited(&self) -> bool {
        self.certificates.is_empty() && self.machines.is_empty() && !self.is_token()
    }

    /// The latest expiry of its certificates and tickets, or else of its invitation.
    pub fn until(&self) -> u64 {
        let last = self
            .certificates
            .iter()
            .map(|(_, until)| until)
            .chain(self.machines.values())
            .max()
            .copied();
        last.or(self.invitation.as_ref().map(|invited| invited.until)).unwrap_or_default()
    }

    /// The expiry of a certificate; `None` if it is expired or not this member's.
    pub fn until_when(&self, pin: &Pin, now: u64) -> Option<u64> {
        let pin = pin.to_string();
        let mut own = self.certificates.iter().filter(|(own, until)| *own == pin && *until > now);
        own.next().map(|(_, until)| *until)
    }

    /// The SHA-256 fingerprints of the member's valid certificates.
    pub fn certified(&self, now: u64) -> impl Iterator<Item = Vec<u8>> {
        let counting = self.certificates.iter().filter(move |(_, until)| *until > now);
        counting.filter_map(|(pin, _)| hex::decode(pin.as_bytes()))
    }

    /// Adds a certificate, and drops expired ones and the oldest beyond the limit.
    pub fn add_certificate(&mut self, pin: &Pin, until: u64, now: u64) {
        self.certificates.retain(|(_, until)| *until > now);
        self.certificates.push((pin.to_string(), until));
        let most = if self.is_external() { OF_OTHERS } else { CERTIFICATES };
        let old = self.certificates.len().saturating_sub(most);
        self.certificates.drain(..old);
    }

    /// The hosts that may act on behalf of this user.
    pub fn machines(&self, now: u64) -> impl Iterator<Item = &String> {
        self.machines.iter().filter(move |(_, until)| **until > now).map(|(name, _)| name)
    }

    /// Lets a host act on behalf of this user at least until `until`. Returns whether that is a
    /// change.
    pub fn add_machine(&mut self, name: &str, until: u64, now: u64) -> bool {
        self.machines.retain(|_, until| *until > now);
        // The computed expiry of one ticket can vary by a second.
        let is_new = self.machines.get(name).is_none_or(|known| until > known + 1);
        if is_new {
            self.machines.insert(name.into(), until);
        }
        is_new
    }

    fn to_json(&self) -> Value {
        let mut value = json::rights(&self.rights);
        value["certificates"] =
            self.certificates.iter().map(|(pin, until)| json!([pin, until])).collect();
        value["invitation"] = self.invitation.as_ref().map_or(Value::Null, |invited| {
            json!({ "secret": invited.secret, "until": invited.until, "key": invited.key })
        });
        value["machines"] = json!(self.machines);
        value["revoked"] = self.revoked.into();
        value["token"] = json!(self.token);
        value["mapped_user"] = json!(self.mapped_user);
        value
    }

    fn from_json(name: &str, value: &Value) -> Option<Member> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let certificate = |value: &Value| Some((text(&value[0])?, value[1].as_u64()?));
        let invited = |value: &Value| {
            let (secret, until) = (text(&value["secret"])?, value["until"].as_u64()?);
            Some(InvitationRecord { secret, until, key: text(&value["key"]) })
        };
        Some(Member {
            name: name.into(),
            rights: json::rights_from(value).ok()?,
            certificates: value["certificates"]
                .as_array()?
                .iter()
                .map(certificate)
                .collect::<Option<_>>()?,
            machines: match &value["machines"] {
                Value::Null => BTreeMap::new(),
                machines => serde_json::from_value(machines.clone()).ok()?,
            },
            invitation: invited(&value["invitation"]),
            revoked: value["revoked"].as_bool()?,
            token: text(&value["token"]),
            mapped_user: text(&value["mapped_user"]),
        })
    }
}

/// The directory of member records.
#[derive(Clone, Debug)]
pub struct Members(PathBuf);

impl Members {
    /// The member list in a `security` directory.
    pub fn new(folder: &Path) -> Members {
        Members(folder.join("members"))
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
        let value: Option<Value> = serde_json::from_slice(&text).ok();
        let member = value.and_then(|value| Member::from_json(name, &value));
        member.map(Some).ok_or_else(|| {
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

    /// Replaces all records with those of another server.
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

    /// Writes a member's record.
    pub fn put(&self, member: &Member) -> Result<()> {
        datadir::replace(
            &self.0,
            &file_name(&member.name),
            format!("{}\n", member.to_json()).as_bytes(),
        )
    }

    /// Revokes a member. Fails with `NotFound`.
    pub fn revoke(&self, name: &str) -> Result<()> {
        match self.find(name) {
            Ok(Some(member)) if !member.revoked && member.is_external() => {
                // Keep a tombstone, or the next login would create the member again.
                let Member { name, rights, .. } = member;
                return self.put(&Member { name, rights, revoked: true, ..Member::default() });
            }
            Ok(Some(member)) if !member.revoked => {}
            // A corrupt record is removed as well.
            Err(_) => {}
            Ok(_) => {
                let text = format!("unknown member '{name}'");
                return Err(FsError::new(Code::NotFound, text));
            }
        }
        fs::remove_file(self.0.join(file_name(name)))
            .map_err(|e| disk::failed(format!("remove {name}"), &e))?;
        disk::sync_directory(&self.0)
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
        if self.find(name)?.is_some_and(|member| !member.revoked && !member.is_invited()) {
            let text =
                format!("'{name}' is already a member: revoke it first, or choose another name");
            return Err(FsError::new(Code::Exists, text));
        }
        self.put(&member)
    }

    /// As [`Members::enter`] for a principal that `auth_to_local` maps to `user`. The member follows a
    /// change of the mapping unless it was given another user.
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
        match self.find(name)? {
            None if is_name(name) => {
                let rights = Rights { user: user.into(), ..Rights::default() };
                Ok(Member { name: name.into(), rights, ..Member::default() })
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

fn text(bytes: &[u8; 32]) -> String {
    Pin(*bytes).to_string()
}

#[cfg(test)]
mod tests;
