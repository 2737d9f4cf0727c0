//! The session of a name server: the election, and the values that the next leader needs.

use crate::session::{LEADER_SILENCE, chroot, connect, failed, request, split};
use crate::settings::{Access, Settings};
use crate::{LEADER, MINVER, STANDBY, acl, service_of};
use dfs_core::Result;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, MultiWriteError};

/// One session with write access. Leadership ends with it, so it is never replaced silently: after
/// a failure the caller connects again and stands for election again.
pub struct ZooKeeper {
    client: Client,
    /// Whether a password is configured.
    has_password: bool,
    passwords: Mutex<Passwords>,
    /// The same session above the base path, and that path.
    root: (Client, String),
}

struct Passwords {
    /// The `USER:PASSWORD` that is configured, or else all derived ones.
    auths: Vec<String>,
    /// The ACL of the nodes that this session creates.
    acl: Vec<Acl>,
}

impl ZooKeeper {
    /// Opens a session at `HOST:PORT,HOST:PORT[/PATH]` and creates the path if it is missing.
    pub async fn connect(cluster: &str) -> Result<ZooKeeper> {
        let (hosts, path) = split(cluster);
        let settings = Settings::from_environment(Access::Write)?;
        let auths = Vec::from_iter(settings.auth.clone());
        let root = Box::pin(connect(hosts, settings, LEADER_SILENCE)).await?;
        // Rejects an invalid path before anything is created.
        let client = chroot(root.clone(), &path)?;
        let (acl, has_password) = (acl::prepare(&root, &path, &auths).await?, !auths.is_empty());
        let passwords = Mutex::new(Passwords { auths, acl });
        Ok(ZooKeeper { client, has_password, passwords, root: (root, path) })
    }

    /// Adds a password that follows from a secret of all name servers. New nodes are then writable
    /// with any such password, and only so, unless another one or an ACL is configured.
    pub async fn authenticate(&self, secret: &[u8]) -> Result<()> {
        let ((root, path), derived) = (&self.root, acl::derived_auth(secret));
        request("authenticate", root.auth("digest", derived.as_bytes())).await?;
        let mut auths = self.passwords().auths.clone();
        if !self.has_password && !auths.contains(&derived) {
            auths.push(derived);
        }
        let acl = acl::prepare(root, path, &auths).await?;
        *self.passwords() = Passwords { auths, acl };
        Ok(())
    }

    /// Gives the nodes with a default ACL that of new ones. Only the leader may call this: a standby
    /// must not lock out a leader that has no password yet.
    pub async fn restrict(&self) -> Result<()> {
        acl::restrict(&self.root.0, &self.root.1, &self.acl()).await
    }

    fn passwords(&self) -> MutexGuard<'_, Passwords> {
        self.passwords.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn acl(&self) -> Vec<Acl> {
        self.passwords().acl.clone()
    }

    /// Waits until no other name server leads, then announces `service` as the leader. `waits` is
    /// called with the address of each leader in the meantime.
    pub async fn lead(&self, service: &str, machine: &str, waits: impl Fn(&str)) -> Result<()> {
        let data = format!("{service}\n{machine}\n");
        loop {
            match self.create_leader(data.as_bytes()).await {
                Ok(()) => return self.restrict().await,
                Err(Error::NodeExists) => {}
                Err(error) => return Err(failed("become the leader", &error)),
            }
            match self.client.get_and_watch_data(LEADER).await {
                Ok((leader, _, watcher)) => {
                    waits(&service_of(&leader).unwrap_or_default());
                    watcher.changed().await;
                }
                Err(Error::NoNode) => {}
                Err(error) => return Err(failed("watch the leader", &error)),
            }
        }
    }

    /// Creates `/leader`, and `/minver` in the same transaction if it is missing.
    async fn create_leader(&self, data: &[u8]) -> std::result::Result<(), Error> {
        let acl = self.acl();
        let options = |mode: CreateMode| mode.with_acls(Acls::new(&acl));
        let mut nodes = self.client.new_multi_writer();
        nodes.add_create(LEADER, data, &options(CreateMode::Ephemeral))?;
        nodes.add_create(MINVER, b"0", &options(CreateMode::Persistent))?;
        match nodes.commit().await {
            Err(MultiWriteError::OperationFailed { index: 1, source: Error::NodeExists }) => {
                self.client.create(LEADER, data, &options(CreateMode::Ephemeral)).await.map(drop)
            }
            created => created.map(drop).map_err(Error::from),
        }
    }

    /// Whether this session still leads. Fails with `Unavailable` if that is unknown.
    ///
    /// A server that is cut off from the quorum still answers reads, and even `sync`. Only a write
    /// shows that the quorum knows the session, so one that changes nothing precedes the read.
    pub async fn leads(&self) -> Result<bool> {
        let mut write = self.client.new_multi_writer();
        write.add_check_version(LEADER, -1).map_err(|error| failed("check the leader", &error))?;
        // Both are sent at once, and the requests of a session are executed in order.
        let (write, read) = (write.commit(), self.client.check_stat(LEADER));
        let both = async {
            write.await.map_err(Error::from)?;
            read.await
        };
        let found = request("confirm the leadership", both).await?.flatten();
        Ok(found.is_some_and(|stat| stat.ephemeral_owner == self.client.session_id().0))
    }

    /// The session timeout that the server has granted, which may differ from the requested one.
    pub fn session_timeout(&self) -> Duration {
        self.client.session_timeout()
    }

    /// Gives up the leadership, so that no standby has to wait for the session to expire.
    pub async fn resign(&self) -> Result<()> {
        // Another server could lead in between only after the end of this session, which then
        // fails the deletion.
        if self.leads().await? {
            request("resign", self.client.delete(LEADER, None)).await?;
        }
        Ok(())
    }

    /// Announces, until the end of this session, that a standby is able to take over. Does nothing
    /// while another one announces that.
    pub async fn announce_standby(&self) -> Result<()> {
        if self.standby_session().await?.is_some() {
            return Ok(());
        }
        let acl = self.acl();
        let mode = CreateMode::Ephemeral.with_acls(Acls::new(&acl));
        request("announce a standby", self.client.create(STANDBY, b"", &mode)).await.map(drop)
    }

    /// Withdraws this session's announcement, if it has made one.
    pub async fn withdraw_standby(&self) -> Result<()> {
        if self.standby_session().await? == Some(self.client.session_id().0) {
            request("withdraw as a standby", self.client.delete(STANDBY, None)).await?;
        }
        Ok(())
    }

    /// Whether another session has announced that it is able to take over.
    pub async fn has_ready_standby(&self) -> Result<bool> {
        Ok(self.standby_session().await?.is_some_and(|id| id != self.client.session_id().0))
    }

    async fn standby_session(&self) -> Result<Option<i64>> {
        let found = request("look up a standby", self.client.check_stat(STANDBY)).await?;
        Ok(found.flatten().map(|stat| stat.ephemeral_owner))
    }

    /// The `host:port` of the leader, if there is one.
    pub async fn leader(&self) -> Result<Option<String>> {
        let found = request("look up the leader", self.client.get_data(LEADER)).await?;
        Ok(found.and_then(|(data, _)| service_of(&data)))
    }

    /// The text stored under this name, if any.
    pub async fn get_value(&self, name: &str) -> Result<Option<String>> {
        let path = format!("/{name}");
        let found = request(&format!("read {path}"), self.client.get_data(&path)).await?;
        Ok(found.map(|(data, _)| String::from_utf8_lossy(&data).into_owned()))
    }

    /// Stores a text under this name.
    pub async fn set_value(&self, name: &str, data: &str) -> Result<()> {
        let (path, data) = (format!("/{name}"), data.as_bytes());
        let attempt = format!("write {path}");
        if request(&attempt, self.client.set_data(&path, data, None)).await?.is_some() {
            return Ok(());
        }
        let acl = self.acl();
        let mode = CreateMode::Persistent.with_acls(Acls::new(&acl));
        let created = request(&attempt, self.client.create(&path, data, &mode)).await?;
        created.map(drop).ok_or_else(|| failed(&attempt, &Error::NoNode))
    }
}
