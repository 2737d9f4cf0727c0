//! A server with a directory on it, as users and the mount table write it.

/// A server and a directory on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// `HOST:PORT` or `unix:/path`.
    pub server: String,
    /// The base of relative paths, without leading or trailing slashes.
    pub here: Vec<u8>,
}

/// Parses a mount source, or the value of `--server` or `DFS_SERVER`.
pub fn parse(text: &str) -> Result<Source, String> {
    let source = dfs_core::source::parse(text)?;
    Ok(Source { here: source.path(), server: source.server })
}
