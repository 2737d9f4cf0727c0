//! Checks that the server is reachable before mounting, so that a wrong address gives an error
//! instead of a mount that hangs.

use crate::exit::{Failure, Result};
use dfs_client::backoff::Backoff;
use dfs_client::config::Address;
use dfs_client::transport::{probe, reason, resolve, standby_hint};
use std::time::Duration;

/// Time to connect, once the address is known.
const CONNECT_MAX: Duration = Duration::from_secs(4);

/// Initial and maximum pause between connection attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Connects as a mount would, and disconnects. The error names the server and the cause.
pub async fn server(address: &Address) -> Result<()> {
    let failure = |why: String| Failure::mount(format!("cannot reach server {address}: {why}"));
    if let Address::Tcp(hosts) = address {
        resolve(hosts).await.map_err(|error| failure(reason(&error)))?;
    }
    let why = match tokio::time::timeout(CONNECT_MAX, Box::pin(probe(address))).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => reason(&error),
        Err(_) => format!("no answer within {} s", CONNECT_MAX.as_secs()),
    };
    let hint = standby_hint(&address.to_string(), &why).map(|hint| format!("; {hint}"));
    Err(failure(why + &hint.unwrap_or_default()))
}

/// Retries [`server`] until it succeeds.
pub(super) async fn wait_for(address: &Address) {
    let mut pause = Duration::ZERO;
    while server(address).await.is_err() {
        pause = BACKOFF.after(pause);
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_reached_or_named_in_the_failure() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            server(&Address::Tcp(address.clone())).await.unwrap();
            drop(listener);
            let failure = server(&Address::Tcp(address.clone())).await.unwrap_err();
            assert!(failure.message.starts_with(&format!("cannot reach server {address}: ")));
            assert!(failure.message.contains("list all name servers"), "{failure}");
            let gone = Address::Unix("/nonexistent/s".into());
            let failure = server(&gone).await.unwrap_err();
            assert!(failure.message.contains("unix:/nonexistent/s"), "{failure}");
        });
    }
}
