//! Follows the server's side: a full listing, and then every change.

use dfs_core::Result;
use dfs_paths::client::{Client, WatchUpdate};
use dfs_paths::path::TreePath;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Capacity of the channel. When it is full the server waits, and eventually resends the listing.
const QUEUE: usize = 16;
/// Delay before reconnecting to an unreachable server.
const PAUSE: Duration = Duration::from_millis(500);

/// Forwards the watch stream until the receiver is dropped. An error reports an interruption.
pub fn listen(client: Client, remote: TreePath) -> mpsc::Receiver<Result<WatchUpdate>> {
    let (send, update) = mpsc::channel(QUEUE);
    dfs_threads::spawn(async move {
        loop {
            let ended = tokio::select! {
                ended = forward(&client, &remote, &send) => ended,
                () = send.closed() => return,
            };
            if let Err(error) = ended
                && send.send(Err(error)).await.is_err()
            {
                return;
            }
            sleep(PAUSE).await;
        }
    });
    update
}

async fn forward(
    client: &Client,
    remote: &TreePath,
    to: &mpsc::Sender<Result<WatchUpdate>>,
) -> Result<()> {
    let mut watch = client.watch(remote, false).await?;
    while to.send(Ok(watch.next().await?)).await.is_ok() {}
    Ok(())
}
