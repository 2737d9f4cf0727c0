//! The password for a server: from the connection string, `PGPASSWORD`, or a password file.
//!
//! The file is read for each connection, so a changed password takes effect without a restart.

use super::address::{Address, Endpoint};
use dfs_core::{Code, FsError, Result};
use nix::unistd::{User, geteuid};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Socket directories that the host `localhost` of a password file also matches.
const LOCAL_SOCKETS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// The password, if there is one. Fails if there is a password file that cannot be used.
pub(super) fn find(address: &Address, endpoint: &Endpoint) -> Result<Option<String>> {
    if let Some(password) = address.get("password") {
        return Ok(Some(password.into()));
    }
    let default = || Some(std::env::home_dir()?.join(".pgpass")).filter(|path| path.exists());
    let Some(path) = address.get("passfile").map(PathBuf::from).or_else(default) else {
        return Ok(None);
    };
    let unusable = |cause: &str| {
        FsError::new(Code::AccessDenied, format!("password file {}: {cause}", path.display()))
    };
    let status = std::fs::metadata(&path).map_err(|error| unusable(&error.to_string()))?;
    if status.mode() & 0o077 != 0 {
        return Err(unusable("ignored because other users have access to it (use chmod 600)"));
    }
    let text = std::fs::read(&path).map_err(|error| unusable(&error.to_string()))?;
    let own_name = || Some(User::from_uid(geteuid()).ok()??.name);
    let user = address.get("user").map(String::from).or_else(own_name).unwrap_or_default();
    let database = address.get("dbname").unwrap_or(&user);
    Ok(lookup(&text, endpoint, database, &user))
}

/// The password of the first line `HOST:PORT:DATABASE:USER:PASSWORD` that matches.
fn lookup(file: &[u8], endpoint: &Endpoint, database: &str, user: &str) -> Option<String> {
    let text = dfs_core::text::normalize_lossy(file);
    let (port, is_local) = (endpoint.port.to_string(), LOCAL_SOCKETS.contains(&&*endpoint.host));
    let matches = |field: &str, value: &str| field == "*" || field == value;
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| match &fields(line)[..] {
        [host, its_port, its_database, its_user, password, ..] => {
            let found = (matches(host, &endpoint.host) || is_local && host == "localhost")
                && matches(its_port, &port)
                && matches(its_database, database)
                && matches(its_user, user);
            found.then(|| password.clone())
        }
        _ => None,
    })
}

/// Splits at colons; a backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut chars) = (Vec::new(), String::new(), line.chars());
    while let Some(next) = chars.next() {
        match next {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(chars.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[test]
fn password_comes_from_the_first_matching_line() {
    let file = "\u{feff}b:*:*:*:first\r#a:*:*:*:comment\nshort:line\na:1:*:u:one\r\n\\:\\:1:*:d:*:t\\:w\\\\o\n\
                localhost:*:*:*:local\n*:*:*:u:last";
    for (host, port, user, password) in [
        ("b", 1, "u", Some("first")),
        ("a", 1, "u", Some("one")),
        ("::1", 1, "v", Some("t:w\\o")),
        ("/run/postgresql", 1, "u", Some("local")),
        ("a", 2, "u", Some("last")),
        ("#a", 2, "v", None),
    ] {
        let endpoint = Endpoint { host: host.into(), ip: None, port };
        assert_eq!(
            lookup(file.as_bytes(), &endpoint, "d", user).as_deref(),
            password,
            "{endpoint}"
        );
    }
}
