//! What the server tells of its side: all that is there, and then every change.

use crate::client::{Client, Told};
use crate::path::TreePath;
use dfs_core::Result;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Messages that may wait; then the server waits, and at last tells all again.
const QUEUE: usize = 16;
/// Pause before a server that has gone is asked again.
const PAUSE: Duration = Duration::from_millis(500);

/// Listens until nobody wants to hear more. An error says why nothing is heard for the moment.
pub fn listen(client: Client, remote: TreePath) -> mpsc::Receiver<Result<Told>> {
    let (send, told) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        loop {
            let ended = tokio::select! {
                ended = tell(&client, &remote, &send) => ended,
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
    told
}

async fn tell(client: &Client, remote: &TreePath, to: &mpsc::Sender<Result<Told>>) -> Result<()> {
    let mut watch = client.watch(remote, false).await?;
    loop {
        let told = watch.next().await?;
        if to.send(Ok(told)).await.is_err() {
            return Ok(());
        }
    }
}
