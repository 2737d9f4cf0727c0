//! Finds the addresses of servers, without making connections wait for a slow resolver.
//!
//! A lookup runs in its own task, so it survives the timeout of the attempt that began it. The
//! process remembers the last result of each name, and uses it while a new lookup is slow or fails.

use crate::config::Address;
use dfs_core::source::ZOOKEEPER;
use dfs_tls::Identities;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Uri;

/// Longest lookup. The default resolver tries each of three servers twice, for 5 s.
const LOOKUP_MAX: Duration = Duration::from_secs(35);
/// After a lookup has run this long, the previous result is used.
const FRESH_WITHIN: Duration = Duration::from_millis(500);

static HOSTS: Lookups<Vec<SocketAddr>> = Lookups::new();
static LEADERS: Lookups<String> = Lookups::new();
/// The further name servers that a leader has announced, by the address that the user gave.
static ANNOUNCED: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

/// The state of the lookups of one kind, by name.
struct Lookups<T>(Mutex<BTreeMap<String, Entry<T>>>);

struct Entry<T> {
    /// The last successful result.
    known: Option<T>,
    /// Start and result of the latest lookup.
    began: Instant,
    result: watch::Receiver<Option<Result<T, String>>>,
}

impl<T: Clone + Send + Sync> Lookups<T> {
    const fn new() -> Lookups<T> {
        Lookups(Mutex::new(BTreeMap::new()))
    }

    /// Runs `lookup` unless one for `name` is in flight.
    async fn get(
        &'static self,
        name: &str,
        lookup: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> io::Result<T> {
        let (known, began, mut result) = {
            let mut entries = self.0.lock();
            // The task of a lookup ends with its runtime, and does not exist in a forked process.
            let is_running = |entry: &Entry<T>| {
                let is_open = entry.result.has_changed().is_ok() && entry.result.borrow().is_none();
                is_open && entry.began.elapsed() < LOOKUP_MAX
            };
            if !entries.get(name).is_some_and(is_running) {
                let known = entries.remove(name).and_then(|entry| entry.known);
                let result = self.begin(name.to_owned(), lookup);
                entries.insert(name.to_owned(), Entry { known, began: Instant::now(), result });
            }
            let entry = &entries[name];
            (entry.known.clone(), entry.began, entry.result.clone())
        };
        let limit = if known.is_some() { FRESH_WITHIN } else { LOOKUP_MAX };
        let ended =
            timeout(limit.saturating_sub(began.elapsed()), result.wait_for(Option::is_some));
        let found = ended.await.ok().and_then(|ended| ended.ok()?.clone());
        let found = found.unwrap_or_else(|| Err(format!("the lookup of {name} timed out")));
        found.or_else(|error| known.ok_or_else(|| io::Error::other(error)))
    }

    fn begin(
        &'static self,
        name: String,
        lookup: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> watch::Receiver<Option<Result<T, String>>> {
        let (sender, result) = watch::channel(None);
        dfs_threads::spawn(async move {
            let found = lookup.await;
            if let (Ok(found), Some(entry)) = (&found, self.0.lock().get_mut(&name)) {
                entry.known = Some(found.clone());
            }
            sender.send_replace(Some(found));
        });
        result
    }
}

/// The addresses of a host name, with port 0.
pub(super) async fn addresses(host: &str) -> io::Result<Vec<SocketAddr>> {
    let name = host.to_owned();
    let lookup = async move {
        let found = tokio::net::lookup_host((name.as_str(), 0)).await;
        found.map(Iterator::collect).map_err(|error| error.to_string())
    };
    HOSTS.get(host, lookup).await
}

/// Whether an address stands for several name servers.
pub(super) fn has_failover(server: &str) -> bool {
    server.contains([',', '/']) || ANNOUNCED.lock().contains_key(server)
}

impl Address {
    /// Lets later connections also try these `HOST:PORT`. This requires a login, with which each
    /// of them must prove that it serves the same file system.
    pub(crate) fn add_name_servers(&self, announced: &[String]) {
        let Address::Tcp(server) = self else { return };
        let is_new = |host: &&String| !server.split(',').any(|given| given == *host);
        let others = Vec::from_iter(announced.iter().filter(is_new).cloned());
        let is_known = ANNOUNCED.lock().get(server) == Some(&others);
        if others.is_empty() || is_known || server.starts_with(ZOOKEEPER) {
            return;
        }
        let identities = Identities::of_caller();
        if matches!(identities.find(server), Ok(Some(_))) {
            identities.add_servers(server, announced);
            tracing::info!(
                server,
                others = others.join(","),
                "the cluster has further name servers"
            );
            ANNOUNCED.lock().insert(server.clone(), others);
        }
    }
}

/// Lets this process also try the name servers that the login for `server` lists, as a mount of
/// that address does.
pub fn include_known_name_servers(server: &str) {
    let Ok(Some(login)) = Identities::of_caller().find(server) else { return };
    let is_other = |host: &String| !has_failover(host) && !server.split(',').any(|it| it == host);
    let others = Vec::from_iter(login.servers.into_iter().filter(is_other));
    if !others.is_empty() && !server.starts_with(ZOOKEEPER) {
        ANNOUNCED.lock().insert(server.into(), others);
    }
}

/// `HOST:PORT` of each server that may be the leader.
pub(super) async fn candidates(server: &str) -> io::Result<Vec<String>> {
    let Some(cluster) = server.strip_prefix(ZOOKEEPER).map(str::to_owned) else {
        let others = ANNOUNCED.lock().get(server).cloned().unwrap_or_default();
        return Ok(server.split(',').map(str::to_owned).chain(others).collect());
    };
    let lookup = async move { dfs_oracle::leader_of(&cluster).await.map_err(|e| e.message) };
    Ok(vec![LEADERS.get(server, Box::pin(lookup)).await?])
}

/// Waits until the address of one of a server's hosts is known. Call this before a first
/// connection that has a timeout, which then need not cover the lookup.
pub async fn resolve(server: &str) -> io::Result<()> {
    let mut running = JoinSet::new();
    for candidate in candidates(server).await? {
        let uri = Uri::try_from(format!("http://{candidate}")).map_err(io::Error::other)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        running.spawn(dfs_threads::boxed(async move {
            if host.parse::<IpAddr>().is_ok() { Ok(()) } else { addresses(&host).await.map(drop) }
        }));
    }
    let mut last = Ok(());
    while let Some(found) = running.join_next().await {
        last = found.map_err(io::Error::other)?;
        if last.is_ok() {
            break;
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn last_result_is_used_only_while_a_lookup_fails_or_hangs() {
        static NUMBERS: Lookups<u8> = Lookups::new();
        let failure = || async { Err("no such name".to_owned()) };
        assert_eq!(NUMBERS.get("a", failure()).await.unwrap_err().to_string(), "no such name");
        assert_eq!(NUMBERS.get("a", async { Ok(1) }).await.unwrap(), 1);
        assert_eq!(NUMBERS.get("a", async { Ok(2) }).await.unwrap(), 2);
        assert_eq!(NUMBERS.get("a", failure()).await.unwrap(), 2);
        assert_eq!(NUMBERS.get("a", pending()).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn announced_name_servers_are_ignored_without_a_login() {
        let server = "no-login.invalid:7440";
        Address::Tcp(server.into()).add_name_servers(&["other.invalid:7440".into()]);
        assert_eq!(candidates(server).await.unwrap(), [server]);
    }

    #[tokio::test]
    async fn lookup_outlives_the_attempt_that_began_it() {
        static NUMBERS: Lookups<u8> = Lookups::new();
        let (answer, answered) = oneshot::channel();
        let slow = NUMBERS.get("a", async { Ok(answered.await.unwrap()) });
        assert!(timeout(Duration::from_millis(1), slow).await.is_err());
        answer.send(7).unwrap();
        assert_eq!(NUMBERS.get("a", pending()).await.unwrap(), 7);
    }
}
