//! HTTP tokens. The operator's token is a file in `security`. A user's token is `NAME.SECRET`, where
//! NAME is a member that stores its SHA-256, so that it is listed, replicated and revoked like any
//! other member.

use super::{HttpUser, Members, Security, check, machine, now, random};
use crate::storage::datadir;
use dfs_core::{Code, FsError, Result, hex};
use dfs_proto::v1::Rights;
use dfs_tls::{Pin, digest};
use std::path::Path;

/// A user's token is valid for so many days by default.
const DAYS: u32 = 90;

/// The operator's token, created on first use.
pub fn of_operator(folder: &Path) -> Result<String> {
    const TOKEN: &str = "token";
    let path = folder.join(TOKEN);
    if let Ok(file) = std::fs::read(&path) {
        let text = dfs_core::text::normalize_lossy(&file);
        if text.trim().lines().count() != 1 {
            let text = format!("{} must hold one token on one line", path.display());
            return Err(FsError::new(Code::Invalid, text));
        }
        return Ok(text.trim().to_owned());
    }
    let token = Pin(random()?).to_string();
    datadir::replace(folder, TOKEN, token.as_bytes())?;
    Ok(token)
}

/// A name for a token that was given none.
pub fn random_name() -> Result<String> {
    Ok(format!("token-{}", hex::encode(&random::<4>()?)))
}

/// Creates a token with the rights of one user. `days` 0 is the default.
pub fn create(members: &Members, name: &str, rights: Rights, days: u32) -> Result<String> {
    check(&rights)?;
    let token = format!("{name}.{}", Pin(random()?));
    let days = if days == 0 { DAYS } else { days };
    let until = now().saturating_add(u64::from(days) * 24 * 3600);
    members.add_token(&digest(token.as_bytes()), name, rights, until)?;
    Ok(token)
}

impl Security {
    /// Creates a user's token on behalf of the administrator `by`, and audits that. Fails with
    /// `Invalid` unless `rights` are those of one user. An empty name becomes a random one.
    pub fn create_token(&self, by: &str, name: &str, rights: Rights, days: u32) -> Result<String> {
        let name = if name.is_empty() { random_name()? } else { name.into() };
        let invalid = |text| Err(FsError::new(Code::Invalid, text));
        let created = if rights.user.is_empty() {
            invalid("a token acts as one user: 'user' is missing")
        } else if rights.admin || rights.root || rights.store {
            invalid("a token cannot be combined with 'admin', 'root' or 'store'")
        } else {
            create(&self.members, &name, rights, days)
        };
        self.audit.outcome("token", by, created, |_| name)
    }

    /// Whether this is the operator's token.
    pub fn is_token(&self, token: &str) -> bool {
        // Digests are compared, so that timing reveals nothing about the token.
        digest(token.as_bytes()) == digest(self.token.as_bytes())
    }

    /// The caller that a user's token stands for. Waits for the disk. Fails with `NotPermitted`.
    pub fn user_of_token(&self, token: &str) -> Result<HttpUser> {
        let refused = |text: &str| FsError::new(Code::NotPermitted, text);
        let member = match self.members.get(token.rsplit_once('.').unwrap_or_default().0) {
            Ok(member) if member.has_token(&digest(token.as_bytes())) => member,
            Err(error) if error.code != Code::NotPermitted => return Err(error),
            _ => return Err(refused("the token is unknown or was revoked")),
        };
        if member.until() <= now() {
            return Err(refused("the token has expired"));
        }
        let (speaker, reach) = self.reach(&member.rights)?;
        let who = speaker.admit(machine::user(&member.rights.user)?, reach);
        Ok(HttpUser { name: member.name, who, admin: member.rights.admin })
    }
}
