//! The source of a mount: a server and a directory.

use crate::exit::{Failure, Result};
use dfs_client::config::Address;
use dfs_core::name::Name;
use dfs_core::source::ZOOKEEPER;

/// A parsed source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The server.
    pub server: Address,
    /// Directory of the server's tree that becomes the root of the mount.
    pub subtree: Vec<Name>,
    /// The canonical spelling: `HOST:PORT[/DIR]` or `unix:/SOCKET[:/DIR]`.
    pub canonical: String,
}

/// Parses a source that names ZooKeeper, with the leader record below `path`. Fails like [`parse`].
pub fn parse_oracle(text: &str, path: &str) -> Result<Source> {
    let (hosts, dir) = text.split_once('/').unwrap_or((text, ""));
    let (hosts, path) = (hosts.trim_end_matches(':'), path.trim_matches('/'));
    parse(&format!("{ZOOKEEPER}{hosts}/{path}:/{dir}"))
}

/// Parses a source. Fails with a usage message that names the source and what is wrong with it.
pub fn parse(text: &str) -> Result<Source> {
    let source = dfs_core::source::parse(text);
    let source = source.map_err(|why| Failure::usage(format!("source '{text}' {why}")))?;
    let server = Address::of(&source.server);
    Ok(Source { server, canonical: source.to_string(), subtree: source.dir })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_yields_an_address_or_a_usage_error() {
        for (text, canonical) in [("Host:/a/", "host:7440/a"), ("unix:/s:/a", "unix:/s:/a")] {
            let source = parse(text).unwrap();
            assert_eq!((source.canonical.as_str(), source.subtree.len()), (canonical, 1));
            assert!(canonical.starts_with(&source.server.to_string()));
        }
        for (text, path) in [("a,b:/x", ""), ("a:2181,b/x/", "/")] {
            let canonical = parse_oracle(text, path).unwrap().canonical;
            assert_eq!(canonical, "zookeeper://a:2181,b:2181:/x");
        }
        assert_eq!(parse_oracle("a", "/p").unwrap().canonical, "zookeeper://a:2181/p");
        let failure = parse("host:0").unwrap_err();
        assert_eq!(failure.status, crate::exit::USAGE);
        assert!(failure.message.starts_with("source 'host:0' has a wrong port '0'"));
    }
}
