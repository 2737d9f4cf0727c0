//! Finds out whether the named server is the one that the current directory is mounted from.

use crate::source::{SourceSettings, choose};
use dfs_paths::address::Source;
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::path::TreePath;
use std::time::Duration;
use tokio::time::timeout;

/// Time for two servers to show their root directories.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(4);

/// Like [`choose`], but ignores a mount whose server has a different tree than the named server.
///
/// One server has many addresses, so the root directories are compared. Without a reply the current
/// directory stays in force: a relative path must never mean a namesake at the root by mistake.
pub async fn confirm(settings: &SourceSettings<'_>) -> Result<Source> {
    let (source, mounted) = choose(settings)?;
    let Some(mounted) = mounted else { return Ok(source) };
    let created = async |server: &str| {
        let client = Client::connect(server, "stat").await.ok()?;
        Some(client.stat(&TreePath::new(b"", b"/")).await.ok()?.attr.btime)
    };
    let both =
        async { tokio::join!(Box::pin(created(&source.server)), Box::pin(created(&mounted))) };
    let differ = matches!(timeout(COMPARE_TIMEOUT, both).await, Ok((Some(a), Some(b))) if a != b);
    Ok(settings.named_source()?.filter(|_| differ).unwrap_or(source))
}
