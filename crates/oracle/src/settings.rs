//! Credentials and TLS settings for ZooKeeper. They are read for each new session, so a changed
//! password or certificate needs no restart. No message or `Debug` output contains a secret.
//!
//! ```text
//! DIR/auth      USER:PASSWORD for the digest scheme; $DFS_ZOOKEEPER_AUTH takes precedence
//! DIR/ca.pem    the CAs of the ZooKeeper servers; if it exists, every connection uses TLS
//! DIR/cert.pem  a client certificate
//! DIR/key.pem   its private key
//! ```
//!
//! `DIR` is `$DFS_ZOOKEEPER_DIR`, or `/etc/dfs/zookeeper`. Every file is optional.

use dfs_core::{Code, FsError, Result};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use zookeeper_client::TlsOptions;

const DIR_VARIABLE: &str = "DFS_ZOOKEEPER_DIR";
const AUTH_VARIABLE: &str = "DFS_ZOOKEEPER_AUTH";
const DEFAULT_DIR: &str = "/etc/dfs/zookeeper";

/// What a process does in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It looks up the leader. A password or key that the user may not read is skipped: on the
    /// host of a name server these belong to the server.
    Read,
    /// It is a name server.
    Write,
}

/// How to connect.
pub(crate) struct Settings {
    /// `USER:PASSWORD`.
    pub auth: Option<String>,
    pub tls: Option<TlsOptions>,
}

/// Checks the credentials and TLS files of this process. Fails with `Invalid`, naming the file or
/// variable.
pub fn check_settings(access: Access) -> Result<()> {
    Settings::from_environment(access).map(drop)
}

impl Settings {
    pub fn from_environment(access: Access) -> Result<Settings> {
        Settings::load(std::env::var_os(DIR_VARIABLE), std::env::var_os(AUTH_VARIABLE), access)
    }

    fn load(dir: Option<OsString>, auth: Option<OsString>, access: Access) -> Result<Settings> {
        let dir = match dir.map(PathBuf::from) {
            None => PathBuf::from(DEFAULT_DIR),
            Some(dir) if dir.is_absolute() && dir.is_dir() => dir,
            Some(dir) => {
                let dir = dir.display();
                let text = format!("{DIR_VARIABLE}: '{dir}' is not an absolute directory path");
                return Err(invalid(text));
            }
        };
        let auth = match auth {
            Some(auth) => Some(digest(auth.to_str().unwrap_or_default(), AUTH_VARIABLE)?),
            None => {
                let path = dir.join("auth");
                let text = read(&path, access == Access::Read || is_foreign(&path))?;
                text.map(|text| digest(&text, &path.display().to_string())).transpose()?
            }
        };
        Ok(Settings { auth, tls: tls(&dir, access)? })
    }
}

fn invalid(text: String) -> FsError {
    FsError::new(Code::Invalid, format!("ZooKeeper settings: {text}"))
}

/// Whether the path is below a directory that this user cannot enter, such as a private
/// `/etc/dfs` of the superuser. Such settings are not meant for this process.
fn is_foreign(path: &Path) -> bool {
    path.parent().is_some_and(|dir| dir.try_exists().is_err())
}

/// The text of a file; `None` if it does not exist, or if `skip_denied` and it is not readable.
fn read(path: &Path, skip_denied: bool) -> Result<Option<String>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(dfs_core::text::normalize_lossy(&bytes))),
        // A dangling link is a missing secret, not a decision to do without one.
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(None),
        Err(error) if error.kind() == ErrorKind::PermissionDenied && skip_denied => Ok(None),
        Err(error) => Err(invalid(format!("cannot read {}: {error}", path.display()))),
    }
}

fn digest(text: &str, origin: &str) -> Result<String> {
    let malformed = |number: usize| {
        invalid(format!("{origin} must hold one line of the form USER:PASSWORD (line {number})"))
    };
    let mut lines = (1..).zip(text.split(['\r', '\n'])).filter(|(_, line)| !line.trim().is_empty());
    let (number, line) = lines.next().ok_or_else(|| malformed(1))?;
    if line.split_once(':').is_none_or(|(user, password)| user.is_empty() || password.is_empty()) {
        return Err(malformed(number));
    }
    lines.next().map_or(Ok(line.to_owned()), |(number, _)| Err(malformed(number)))
}

fn tls(dir: &Path, access: Access) -> Result<Option<TlsOptions>> {
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.join(name));
    let missing = |path: &Path, other: &Path| {
        invalid(format!("{} exists, but {} is missing", other.display(), path.display()))
    };
    let Some(authorities) = read(&ca, is_foreign(&ca))? else {
        return match [&cert, &key].into_iter().find(|path| path.exists()) {
            Some(other) => Err(missing(&ca, other)),
            None => Ok(None),
        };
    };
    // The parser's messages may quote the file, so they are not passed on.
    let unusable = |path: &Path, what: &str| {
        invalid(format!("{} does not hold {what} in PEM format", path.display()))
    };
    let options = TlsOptions::new().with_pem_ca(&authorities).ok();
    let options = options.filter(|_| authorities.contains("BEGIN CERTIFICATE"));
    let options = options.ok_or_else(|| unusable(&ca, "a certificate"))?;
    match (cert.exists(), key.exists()) {
        (true, false) => return Err(missing(&key, &cert)),
        (false, true) => return Err(missing(&cert, &key)),
        _ => {}
    }
    let skip_denied = access == Access::Read;
    let Some((chain, secret)) = read(&cert, skip_denied)?.zip(read(&key, skip_denied)?) else {
        return Ok(Some(options));
    };
    if !chain.contains("BEGIN CERTIFICATE") {
        return Err(unusable(&cert, "a certificate"));
    }
    let options = options.with_pem_identity(&chain, &secret);
    options.map(Some).map_err(|_| unusable(&key, "a private key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(files: &[(&str, &str)], auth: Option<&str>) -> Result<Settings> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        Settings::load(Some(dir.path().into()), auth.map(Into::into), Access::Write)
    }

    #[test]
    fn password_comes_from_the_environment_or_the_file() {
        let file = [("auth", "dfs:from:file\n")];
        assert_eq!(load(&[], None).unwrap().auth, None);
        assert_eq!(load(&file, None).unwrap().auth.as_deref(), Some("dfs:from:file"));
        assert_eq!(load(&file, Some("dfs:env")).unwrap().auth.as_deref(), Some("dfs:env"));
        let saved = [("auth", "\u{feff}dfs:secret\r\n\r\n")];
        assert_eq!(load(&saved, None).unwrap().auth.as_deref(), Some("dfs:secret"));
    }

    #[test]
    fn bad_settings_are_named_without_the_secret() {
        for (files, auth, wanted) in [
            (&[("auth", "hunter2\n")][..], None, "auth must hold one line"),
            (&[("auth", "")], None, "auth must hold one line"),
            (&[("auth", "a:hunter2\nb:c")], None, "USER:PASSWORD (line 2)"),
            (&[], Some(""), "DFS_ZOOKEEPER_AUTH must hold"),
            (&[], Some(":hunter2"), "DFS_ZOOKEEPER_AUTH must hold"),
            (&[("key.pem", "hunter2")], None, "ca.pem is missing"),
            (&[("ca.pem", "hunter2")], None, "ca.pem does not hold a certificate"),
        ] {
            let error = load(files, auth).err().expect(wanted).message;
            assert!(error.contains(wanted) && !error.contains("hunter2"), "{error}");
        }
        for dir in ["", "relative", "/no/such/directory"] {
            let error = Settings::load(Some(dir.into()), None, Access::Read).err().expect(dir);
            assert!(error.message.contains(DIR_VARIABLE), "{error}");
        }
    }
}
