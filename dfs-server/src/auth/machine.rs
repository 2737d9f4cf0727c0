//! The host name and the local user database.

use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use nix::unistd::{Gid, Uid, User, getgrouplist, gethostname};
use std::ffi::CString;

/// The host name, or `localhost` if it is unknown.
pub fn host() -> String {
    let name = gethostname().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "localhost".into())
}

/// A user, by name or number.
pub fn find(name: &str) -> Option<User> {
    let found = match name.parse() {
        Ok(uid) => User::from_uid(Uid::from_raw(uid)),
        Err(_) => User::from_name(name),
    };
    found.ok().flatten()
}

/// The credentials of a user, with groups. Fails with `NotPermitted` if there is no such user.
pub fn user(name: &str) -> Result<Credentials> {
    let unknown = || FsError::new(Code::NotPermitted, format!("the server has no user '{name}'"));
    let user = find(name).ok_or_else(unknown)?;
    let name = CString::new(user.name).map_err(|_| unknown())?;
    let groups = getgrouplist(&name, user.gid).unwrap_or_default();
    let groups = groups.into_iter().map(Gid::as_raw).collect();
    Ok(Credentials::new(user.uid.as_raw(), user.gid.as_raw(), groups))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_known_by_name_and_number() {
        assert_eq!(user("root").unwrap().uid, 0);
        assert_eq!(user("0").unwrap(), user("root").unwrap());
        assert_eq!(user("no such").unwrap_err().code, Code::NotPermitted);
        assert!(!host().is_empty());
    }
}
