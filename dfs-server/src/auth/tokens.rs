//! HTTP tokens. The operator's token is a file in `security`. A user's token is `NAME.SECRET`, where
//! NAME is a member that stores its SHA-256, so that it is listed, replicated and revoked like any
//! other member.

use super::{Member, Members, check, now, random};
use crate::storage::datadir;
use dfs_core::{Result, hex};
use dfs_proto::v1::Rights;
use dfs_tls::{Pin, digest};
use std::path::Path;

/// A user's token is valid for so many days by default.
const DAYS: u32 = 90;
/// The file with the operator's token.
const TOKEN: &str = "token";

/// The operator's token, created on first use.
pub fn of_operator(directory: &Path) -> Result<String> {
    stored(directory)?.map_or_else(|| replace_operator(directory), Ok)
}

/// Creates a new operator's token, and returns it.
pub(super) fn replace_operator(directory: &Path) -> Result<String> {
    let token = Pin(random()?).to_string();
    datadir::replace(directory, TOKEN, token.as_bytes())?;
    Ok(token)
}

/// The operator's token, if there is one. Fails with `Invalid` if its file is malformed.
pub(super) fn stored(directory: &Path) -> Result<Option<String>> {
    let path = directory.join(TOKEN);
    let Ok(file) = std::fs::read(&path) else { return Ok(None) };
    let text = dfs_core::text::normalize_lossy(&file);
    if text.trim().lines().count() != 1 {
        fail!(Invalid, "{} must hold one token on one line", path.display());
    }
    Ok(Some(text.trim().to_owned()))
}

/// A name for a token that was given none.
pub fn random_name() -> Result<String> {
    Ok(format!("token-{}", hex::encode(&random::<4>()?)))
}

/// Creates a token with the rights of one user. `days` 0 is the default. One that is confined and
/// read-only shows only present files, unless it gets `history`.
pub fn create(
    members: &Members,
    name: &str,
    rights: Rights,
    days: u32,
    history: bool,
) -> Result<String> {
    check(&rights)?;
    let token = format!("{name}.{}", Pin(random()?));
    let days = if days == 0 { DAYS } else { days };
    let until = now().saturating_add(u64::from(days) * 24 * 3600);
    let present_only = rights.read_only && !rights.path.is_empty() && !history;
    let mut member = Member::of_token(&digest(token.as_bytes()), name, rights, until);
    member.present_only = present_only;
    members.add(member)?;
    Ok(token)
}
