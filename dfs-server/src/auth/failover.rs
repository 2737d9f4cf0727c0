//! What a data directory knows of a cluster with several name servers. With that, commands
//! find the leader from any of them.

use super::standby::{AtLeader, encrypted};
use super::{ADDRESS, Members, channel, owner};
use crate::storage::{datadir, disk};
use dfs_core::source::ZOOKEEPER;
use dfs_core::{Code, FsError, Result};
use dfs_oracle::LeaderLookup;
use dfs_proto::v1::RecordsRep;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep, timeout};

/// The secret that all name servers of a cluster with authentication have, and no file store.
pub(crate) fn authority_key(data: &Path) -> Option<Vec<u8>> {
    fs::read(data.join(datadir::SECURITY).join(super::authority::KEY)).ok()
}

/// The file with the cluster's `zookeeper://` address. It is not in `security`, or commands on a
/// restored directory with a copy of that would change the original cluster.
const ORACLE: &str = "oracle";
/// The wait for a failover, as in the `dfs` commands.
const FAILOVER_WAIT: Duration = Duration::from_secs(30);
/// The wait for an election on a stopped name server, whose whole cluster may be stopped.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Records the `HOST:PORT,HOST:PORT[/PATH]` of ZooKeeper, or that the server runs without it.
pub(crate) fn record_oracle(data: &Path, cluster: Option<&str>) -> Result<()> {
    match (cluster, recorded_oracle(data)) {
        (new, old) if new == old.as_deref() => Ok(()),
        (Some(new), _) => datadir::replace(data, ORACLE, format!("{ZOOKEEPER}{new}").as_bytes()),
        (None, _) => datadir::replace(data, ORACLE, b""),
    }
}

/// What [`record_oracle`] has recorded.
pub(crate) fn recorded_oracle(data: &Path) -> Option<String> {
    Some(fs::read_to_string(data.join(ORACLE)).ok()?.trim().strip_prefix(ZOOKEEPER)?.to_owned())
}

/// Returns when a running server without failover has applied the changes in its `directory`. It
/// would notice them by itself a moment later, so a failure is only a warning.
pub(super) fn wait_for_single_server(data: &Path, directory: &Path) {
    let is_single = recorded_oracle(data).is_none() && datadir::is_in_use(data);
    let Some(address) = owner::local_address(directory).filter(|_| is_single) else { return };
    let ask = || runtime()?.block_on(Box::pin(AtLeader::connect(&address, &encrypted(directory)?)));
    if let Err(FsError { message, .. }) = ask() {
        eprintln!(
            "dfs-server: warning: {message}; the change is saved, and takes effect when the \
             server responds"
        );
    }
}

/// Fails if another name server leads, or if this one runs without a leader. `reason` says why the
/// command needs the leader. Must not be called inside a runtime.
pub(super) fn require_leader(data: &Path, directory: &Path, reason: &str) -> Result<()> {
    let Some(cluster) = recorded_oracle(data) else { return Ok(()) };
    let own = fs::read_to_string(directory.join(ADDRESS)).ok();
    match runtime()?.block_on(Box::pin(LeaderLookup::new(&cluster).leader())) {
        Ok(Some(leader)) if own.as_ref() == Some(&leader) => Ok(()),
        Ok(Some(leader)) => {
            fail!(Invalid, "this name server is not the leader, and {reason}: run this on {leader}")
        }
        _ if !datadir::is_in_use(data) => Ok(()),
        Ok(None) => fail!(Unavailable, "no name server leads"),
        Err(error) => fail!(Unavailable, "{}", error.message),
    }
}

fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(|e| disk::failed("start a runtime", &e))
}

/// The result of [`connect_to_leader`].
enum Leader {
    Connected(String, Box<AtLeader>, RecordsRep),
    /// ZooKeeper names no leader, or fails with this error.
    Unknown(Option<FsError>),
}

/// Waits through a failover. The wait precedes any change, so none is repeated. An unreachable
/// ZooKeeper and a leader with another CA are not failovers, and end the wait.
async fn connect_to_leader(cluster: &str, data: &Path, directory: &Path) -> Result<Leader> {
    let (lookup, own) = (LeaderLookup::new(cluster), encrypted(directory)?);
    let deadline = Instant::now() + FAILOVER_WAIT;
    let (mut leaderless_since, mut is_announced) = (None, false);
    loop {
        let cause = match Box::pin(lookup.leader()).await {
            Err(error) => return Ok(Leader::Unknown(Some(error))),
            Ok(None) => {
                let since = *leaderless_since.get_or_insert_with(Instant::now);
                let is_stopped = since.elapsed() >= ELECTION_WAIT && !datadir::is_in_use(data);
                if is_stopped || Instant::now() >= deadline {
                    return Ok(Leader::Unknown(None));
                }
                "no name server leads".into()
            }
            Ok(Some(leader)) => {
                leaderless_since = None;
                let error = match Box::pin(AtLeader::connect(&leader, &own)).await {
                    Ok((at_leader, reply)) => {
                        return Ok(Leader::Connected(leader, Box::new(at_leader), reply));
                    }
                    Err(error) => error,
                };
                let text = format!("cannot reach the leader: {}", error.message);
                // The check of the certificate must not wait for a frozen leader again.
                let untrusted = Box::pin(channel::is_untrusted(&leader, &own.names));
                if !matches!(error.code, Code::Unavailable | Code::Retry(_))
                    || Instant::now() >= deadline
                    || timeout(ELECTION_WAIT, untrusted).await == Ok(true)
                {
                    return Err(FsError::new(error.code, text));
                }
                text
            }
        };
        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("dfs-server: waiting for a failover: {cause}");
        }
        sleep(PAUSE).await;
    }
}

/// The member list, as a command reads and changes it.
pub(super) struct Access {
    pub members: Members,
    /// The address for new invitations, if another process than this directory's may lead.
    pub address: Option<String>,
    /// Drives the connection to the leader.
    _runtime: Option<Runtime>,
}

impl Access {
    /// Goes through the leader if the cluster has one. Without one, only the directory of a stopped
    /// name server is used, and its next start merges the changes. Must not be called inside a
    /// runtime.
    pub(super) fn open(data: &Path, directory: &Path) -> Result<Access> {
        let mut access = Access { members: Members::new(directory), address: None, _runtime: None };
        let Some(cluster) = recorded_oracle(data) else { return Ok(access) };
        let runtime = runtime()?;
        let found = runtime.block_on(Box::pin(connect_to_leader(&cluster, data, directory)))?;
        let (leader, at_leader, reply) = match found {
            Leader::Connected(leader, at_leader, reply) => (leader, *at_leader, reply),
            Leader::Unknown(failure) => return access.without_leader(data, failure),
        };
        if !reply.merged {
            // It watches its own directory, and takes changes in no other way.
            let is_own = fs::read_to_string(directory.join(ADDRESS)).is_ok_and(|own| own == leader);
            let text = format!("the leader {leader} runs an earlier release: run this there");
            let is_here = is_own && datadir::is_in_use(data);
            return if is_here { Ok(access) } else { Err(FsError::new(Code::TooOld, text)) };
        }
        access.members.attach(Box::new(at_leader))?;
        // Earlier releases cannot read a list. They also cannot invite name servers.
        let is_listed = access.members.all()?.iter().any(super::Member::is_name_server);
        let others = reply.servers.into_iter().filter(|it| !it.contains('/') && *it != leader);
        let all = [leader.clone()].into_iter().chain(others.filter(|_| is_listed));
        (access.address, access._runtime) = (Some(Vec::from_iter(all).join(",")), Some(runtime));
        Ok(access)
    }

    fn without_leader(self, data: &Path, failure: Option<FsError>) -> Result<Access> {
        let cause = failure.map_or("no name server leads".into(), |error| error.message);
        require!(!datadir::is_in_use(data), Unavailable, "{cause}; nothing was changed");
        eprintln!(
            "dfs-server: warning: {cause}; this uses the copy of the member list in {}, and a \
             change takes effect when that name server starts",
            data.display()
        );
        Ok(self)
    }
}
