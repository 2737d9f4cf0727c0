//! Selects the server, and the directory on it that relative paths start from.

use dfs_paths::address::{Source, parse};
use dfs_paths::failure::{Failure, Result};

/// The default server.
const THIS_MACHINE: &str = "127.0.0.1:7440";

/// What the user has named with `--server` or `DFS_SERVER`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ServerChoice {
    /// The server is a default, or that of a mount.
    Default,
    /// Only the server.
    Server,
    /// The server, and a directory on it.
    Directory,
}

/// The settings that select a source, in order of precedence.
pub struct SourceSettings<'a> {
    /// `--server`.
    pub flag: Option<&'a str>,
    /// `$DFS_SERVER`.
    pub variable: Option<&'a str>,
    /// The server directory of the current directory, if that is in a mount.
    pub mounted: Option<Source>,
}

impl SourceSettings<'_> {
    /// The server and directory that the user names, whatever the current directory is.
    pub fn named_source(&self) -> Result<Option<Source>> {
        let variable = self.variable.map(dfs_core::text::trim).filter(|text| !text.is_empty());
        let by_variable = variable.map(|text| ("$DFS_SERVER", text));
        let named = self.flag.map(|flag| ("--server", flag)).or(by_variable);
        let Some((by, text)) = named else { return Ok(None) };
        parse(text).map(Some).map_err(|why| {
            Failure::usage(format!("{by} '{text}' {why}"))
                .hint("write HOST, HOST:PORT or unix:/path")
        })
    }
}

/// Selects the source. The default is the server on this machine.
///
/// In a mount, relative paths start in the current directory, unless `--server` names a directory.
/// The second result is the mount's server if it is spelled differently from the named one: the
/// named server may then have another tree, which `same_tree` checks.
pub fn choose(settings: &SourceSettings<'_>) -> Result<(Source, Option<String>)> {
    let Some(named) = settings.named_source()? else {
        let this_machine = || Source { server: THIS_MACHINE.into(), here: Vec::new() };
        return Ok((settings.mounted.clone().unwrap_or_else(this_machine), None));
    };
    let is_explicit = settings.flag.is_some() && !named.here.is_empty();
    let Some(mounted) = settings.mounted.clone().filter(|_| !is_explicit) else {
        return Ok((named, None));
    };
    let other = Some(mounted.server).filter(|server| *server != named.server);
    Ok((Source { here: mounted.here, ..named }, other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_paths::mounts;
    use std::path::Path;

    const MOUNTS: &[u8] = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
        40 22 0:40 / /mnt/a\\040b rw shared:7 - fuse.dfs host:7441:/home rw,user_id=0\n\
        41 40 0:41 / /mnt/a\\040b/usb rw - vfat /dev/sdb rw\n\
        42 22 0:40 /ann/x /srv rw - fuse.dfs host rw\n\
        43 22 0:40 / /view rw - fuse.dfs host rw\n\
        44 43 0:44 / /view rw - overlay dfs-txn rw\ntorn";

    fn chosen(flag: Option<&str>, variable: Option<&str>, cwd: &str) -> (String, String) {
        let mounted = mounts::source_at(MOUNTS, Path::new(cwd));
        let (source, _) = choose(&SourceSettings { flag, variable, mounted }).unwrap();
        (source.server, String::from_utf8(source.here).unwrap())
    }

    #[test]
    fn source_follows_the_order_of_precedence() {
        let source = |server: &str, here: &str| (server.to_owned(), here.to_owned());
        let inside = "/mnt/a b/c/d";
        assert_eq!(chosen(Some("x"), Some("y"), inside), source("x:7440", "home/c/d"));
        assert_eq!(chosen(Some("x/a"), Some("y"), inside), source("x:7440", "a"));
        assert_eq!(chosen(None, Some("host:7441"), inside), source("host:7441", "home/c/d"));
        assert_eq!(chosen(None, Some("y:1/a\r"), "/home"), source("y:1", "a"));
        assert_eq!(chosen(None, None, "/view/y"), source("host:7440", "y"));
        assert_eq!(chosen(None, Some(""), inside), source("host:7441", "home/c/d"));
        assert_eq!(chosen(None, None, "/srv/y"), source("host:7440", "ann/x/y"));
        assert_eq!(chosen(None, None, "/mnt/a b/usb"), source("127.0.0.1:7440", ""));
        assert_eq!(chosen(None, None, "/home"), source("127.0.0.1:7440", ""));
    }

    #[test]
    fn source_forms_are_understood() {
        for (text, server, here) in [
            ("host:/", "host:7440", ""),
            ("host:2000/a/b/", "host:2000", "a/b"),
            ("[::1]", "[::1]:7440", ""),
            ("[::1]:1:/a", "[::1]:1", "a"),
            ("unix:/run/s", "unix:/run/s", ""),
            ("unix:/run/s:/a", "unix:/run/s", "a"),
        ] {
            let source = Source { server: server.into(), here: here.into() };
            assert_eq!(parse(text), Ok(source), "{text}");
        }
        for wrong in ["", ":1", "/a", "::1", "host:0", "host:65536", "host:+1", "unix:s", "a b"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
