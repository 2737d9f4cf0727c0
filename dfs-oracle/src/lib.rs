//! ZooKeeper, as name servers, file stores and clients of dfs use it (PROTOCOL 6.7): which name server leads, and which
//! numbers stored copies may have.
//!
//! `/leader` is there as long as somebody leads; its two lines are `host:port` of the service and the name of the
//! machine. `/minver` and `/maxver` are numbers as text.

use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode, Error};

const LEADER: &str = "/leader";
/// So long after its last sign of life a leader is forgotten.
pub const SESSION: Duration = Duration::from_secs(4);
/// An answer comes within this time, or ZooKeeper is away.
const ANSWER: Duration = Duration::from_secs(2);
/// Longest time to connect.
const CONNECT: Duration = Duration::from_secs(10);

/// A session.
pub struct ZooKeeper(Client);

fn failed(attempt: &str, error: &Error) -> FsError {
    FsError::new(Code::Unavailable, format!("cannot {attempt}: ZooKeeper: {error}"))
}

impl ZooKeeper {
    /// Opens a session at `HOST:PORT,HOST:PORT[/PATH]`. The path is made if it is missing.
    pub async fn connect(cluster: &str) -> Result<ZooKeeper> {
        let (hosts, path) = cluster.split_once('/').unwrap_or((cluster, ""));
        let connector = Client::connector().with_session_timeout(SESSION);
        let late = |_| failed("connect", &Error::Timeout);
        let client = timeout(CONNECT, connector.connect(hosts)).await.map_err(late)?;
        let client = client.map_err(|error| failed("connect", &error))?;
        if path.trim_matches('/').is_empty() {
            return Ok(ZooKeeper(client));
        }
        let path = format!("/{}", path.trim_matches('/'));
        let all = CreateMode::Persistent.with_acls(Acls::anyone_all());
        client.mkdir(&path, &all).await.map_err(|error| failed("make the path", &error))?;
        let inside = client.chroot(path);
        inside.map(ZooKeeper).map_err(|_| FsError::new(Code::Invalid, "the path is none"))
    }

    async fn ask<T>(
        &self,
        attempt: &str,
        question: impl Future<Output = std::result::Result<T, Error>>,
    ) -> Result<Option<T>> {
        match timeout(ANSWER, question).await {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(Error::NoNode)) => Ok(None),
            Ok(Err(error)) => Err(failed(attempt, &error)),
            Err(_) => Err(failed(attempt, &Error::Timeout)),
        }
    }

    /// Waits until nobody else leads, and takes the lead: clients reach `service`. `waits` hears of who leads
    /// meanwhile.
    pub async fn lead(&self, service: &str, machine: &str, waits: impl Fn(&str)) -> Result<()> {
        let data = format!("{service}\n{machine}\n");
        loop {
            let mode = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
            match self.0.create(LEADER, data.as_bytes(), &mode).await {
                Ok(_) => return Ok(()),
                Err(Error::NodeExists) => {}
                Err(error) => return Err(failed("take the lead", &error)),
            }
            match self.0.get_and_watch_data(LEADER).await {
                Ok((leader, _, watcher)) => {
                    waits(String::from_utf8_lossy(&leader).lines().next().unwrap_or_default());
                    watcher.changed().await;
                }
                Err(Error::NoNode) => {}
                Err(error) => return Err(failed("wait for the lead", &error)),
            }
        }
    }

    /// Whether this session still leads. Fails with `Unavailable` if nobody can say.
    pub async fn leads(&self) -> Result<bool> {
        let found = self.ask("look who leads", self.0.check_stat(LEADER)).await?.flatten();
        Ok(found.is_some_and(|stat| stat.ephemeral_owner == self.0.session_id().0))
    }

    /// `host:port` of the name server that leads, if one does.
    pub async fn leader(&self) -> Result<Option<String>> {
        let found = self.ask("look who leads", self.0.get_data(LEADER)).await?;
        let text = found.map(|(data, _)| String::from_utf8_lossy(&data).into_owned());
        Ok(text.and_then(|text| text.lines().next().map(str::to_owned)))
    }

    /// The text that is kept under this name, if one is.
    pub async fn kept(&self, name: &str) -> Result<Option<String>> {
        let found = self.ask("read what is kept", self.0.get_data(&format!("/{name}"))).await?;
        Ok(found.map(|(data, _)| String::from_utf8_lossy(&data).into_owned()))
    }

    /// Keeps a text under this name.
    pub async fn keep(&self, name: &str, data: &str) -> Result<()> {
        let path = format!("/{name}");
        if self
            .ask("keep something", self.0.set_data(&path, data.as_bytes(), None))
            .await?
            .is_some()
        {
            return Ok(());
        }
        let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let made = self.0.create(&path, data.as_bytes(), &mode).await;
        made.map(drop).map_err(|error| failed("keep something", &error))
    }
}

/// `host:port` of the name server that leads, for who asks once. Fails with `Unavailable` if nobody leads.
pub async fn leader_of(cluster: &str) -> Result<String> {
    let found = ZooKeeper::connect(cluster).await?.leader().await?;
    found.ok_or_else(|| FsError::new(Code::Unavailable, "no name server leads"))
}
