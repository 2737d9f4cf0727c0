//! Parses the source of a mount: `HOST[:PORT][/DIR]` or `unix:/SOCKET[:/DIR]`, with IPv6 addresses
//! in brackets. As with NFS, a colon may precede `/DIR`. Several name servers are given as a
//! comma-separated list, or found through `zookeeper://HOST[:PORT],...[/PATH][:/DIR]`.

use crate::name::Name;
use std::fmt;

/// The default server port.
const PORT: u16 = 7440;
/// The default ZooKeeper port.
const ZOOKEEPER_PORT: u16 = 2181;
/// The scheme of a ZooKeeper source.
pub const ZOOKEEPER: &str = "zookeeper://";
/// The error for an invalid socket path.
const SOCKET: &str = "needs an absolute socket path: write unix:/SOCKET[:/DIR]";

/// A server and a directory. `Display` gives the canonical spelling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// `HOST:PORT[,...]`, `unix:/SOCKET` or `zookeeper://HOST:PORT,...[/PATH]`.
    pub server: String,
    /// The path components from the server's root.
    pub dir: Vec<Name>,
}

impl Source {
    /// The directory, without leading or trailing slashes.
    pub fn path(&self) -> Vec<u8> {
        self.dir.iter().map(Name::as_bytes).collect::<Vec<_>>().join(&b'/')
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.server)?;
        if self.dir.is_empty() {
            return Ok(());
        }
        let has_path = self.server.starts_with("unix:") || self.server.starts_with(ZOOKEEPER);
        let slash = if has_path { ":/" } else { "/" };
        write!(f, "{slash}{}", String::from_utf8_lossy(&self.path()))
    }
}

/// Parses a source. An error says what is wrong with it, as in "source 'X' lacks a host".
pub fn parse(text: &str) -> Result<Source, String> {
    if text.starts_with("http://") || text.starts_with("https://") {
        return Err("is a web address: write HOST[:PORT][/DIR]".to_owned());
    }
    let (server, dir) = match (text.strip_prefix("unix:"), text.strip_prefix(ZOOKEEPER)) {
        (_, Some(rest)) => {
            let (cluster, dir) = rest.split_once(":/").unwrap_or((rest, ""));
            let (hosts, path) = cluster.split_once('/').unwrap_or((cluster, ""));
            let hosts = all_hosts(hosts, ZOOKEEPER_PORT)?;
            let path = path.trim_matches('/');
            let slash = if path.is_empty() { "" } else { "/" };
            (format!("{ZOOKEEPER}{hosts}{slash}{path}"), dir)
        }
        (Some(rest), _) => {
            let (socket, dir) = rest.split_once(":/").unwrap_or((rest, ""));
            if !socket.starts_with('/') {
                return Err(SOCKET.to_owned());
            }
            (format!("unix:{socket}"), dir)
        }
        _ => {
            let (server, dir) = text.split_once('/').unwrap_or((text, ""));
            (all_hosts(server.strip_suffix(':').unwrap_or(server), PORT)?, dir)
        }
    };
    let names = dir.split('/').filter(|name| !name.is_empty());
    let names = names.map(|name| Name::new(name.as_bytes())).collect::<crate::Result<_>>();
    let dir = names.map_err(|error| format!("has a wrong directory: {}", error.message))?;
    Ok(Source { server, dir })
}

/// Normalizes a comma-separated list of `HOST[:PORT]`, adding the default port.
fn all_hosts(servers: &str, port: u16) -> Result<String, String> {
    let hosts = servers.split(',').map(|server| host_and_port(server, port));
    Ok(hosts.collect::<Result<Vec<_>, _>>()?.join(","))
}

fn host_and_port(server: &str, usual: u16) -> Result<String, String> {
    let end = match server.starts_with('[') {
        true => server.find(']').map(|at| at + 1),
        false => server.find(':'),
    };
    let (host, port) = server.split_at(end.unwrap_or(server.len()));
    if port.matches(':').count() > 1 || host.starts_with('[') != host.ends_with(']') {
        return Err("holds an IPv6 address without brackets: write [ADDRESS][:PORT]".to_owned());
    }
    if host.is_empty() || host == "[]" {
        return Err("lacks a host: write HOST[:PORT][/DIR] or unix:/SOCKET[:/DIR]".to_owned());
    }
    // Its canonical form would parse as a socket.
    if host.eq_ignore_ascii_case("unix") {
        return Err(SOCKET.to_owned());
    }
    if host.contains(|sign: char| sign.is_whitespace() || "@?#\\".contains(sign)) {
        return Err(format!("has a wrong host '{host}'"));
    }
    let number = match port.strip_prefix(':') {
        Some(port) if port.bytes().all(|b| b.is_ascii_digit()) => port.parse().ok(),
        None if port.is_empty() => Some(usual),
        _ => None,
    };
    match number {
        Some(number) if number > 0 => Ok(format!("{}:{number}", host.to_ascii_lowercase())),
        _ => {
            let port = port.trim_start_matches(':');
            Err(format!("has a wrong port '{port}': write a number from 1 to 65535"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_forms_are_understood() {
        for (text, canonical, names) in [
            ("host", "host:7440", 0),
            ("Host:", "host:7440", 0),
            ("host/", "host:7440", 0),
            ("host:/", "host:7440", 0),
            ("host:/a", "host:7440/a", 1),
            ("host:7440:/a/", "host:7440/a", 1),
            ("host:07440/a", "host:7440/a", 1),
            ("host:2000", "host:2000", 0),
            ("10.0.0.1:65535/", "10.0.0.1:65535", 0),
            ("host:1/a//b/", "host:1/a/b", 2),
            ("[::1]", "[::1]:7440", 0),
            ("[::1]:/x", "[::1]:7440/x", 1),
            ("[::1]:2000/x:y", "[::1]:2000/x:y", 1),
            ("A,b:1:/c", "a:7440,b:1/c", 1),
            ("zookeeper://z1,z2:3", "zookeeper://z1:2181,z2:3", 0),
            ("zookeeper://z/p/:/a", "zookeeper://z:2181/p:/a", 1),
            ("zookeeper:2", "zookeeper:2", 0),
            ("unix:/run/dfs.sock", "unix:/run/dfs.sock", 0),
            ("unix:/run/s:/", "unix:/run/s", 0),
            ("unix:/run/s:/a/b", "unix:/run/s:/a/b", 2),
        ] {
            let source = parse(text).unwrap_or_else(|e| panic!("{text}: {e}"));
            assert_eq!(source.to_string(), canonical, "{text}");
            assert_eq!(source.dir.len(), names, "{text}");
            assert!(canonical.starts_with(&source.server), "{text}");
            assert_eq!(parse(canonical).unwrap(), source, "{text}");
        }
    }

    #[test]
    fn source_mistakes_are_named() {
        for (text, part) in [
            ("", "lacks a host"),
            (":2000", "lacks a host"),
            ("/dir", "lacks a host"),
            ("[]:1", "lacks a host"),
            ("a,,b", "lacks a host"),
            ("a b", "wrong host 'a b'"),
            ("::1", "without brackets"),
            ("::1:2000", "without brackets"),
            ("[::1", "without brackets"),
            ("host:0", "wrong port '0'"),
            ("host:65536", "wrong port '65536'"),
            ("host:+1", "wrong port '+1'"),
            ("host:http", "wrong port 'http'"),
            ("[::1]1", "wrong port '1'"),
            ("host:1/a/../b", "wrong directory"),
            ("unix:relative", "absolute socket path"),
            ("unix", "absolute socket path"),
            ("Unix:/run/s", "absolute socket path"),
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.contains(part) && !why.contains('\n'), "{text}: {why}");
        }
    }
}
