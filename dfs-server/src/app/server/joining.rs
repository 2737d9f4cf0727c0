//! Gets the credentials of a server from its cluster, before anything else starts.

use super::advertise::address;
use crate::app::cli::{Options, Role};
use crate::auth::{Authentication, conversion, enrollment, local_store};
use crate::storage::datadir;
use anyhow::Result;
use dfs_core::FsError;
use dfs_tls::Invitation;
use std::path::Path;
use std::time::Duration;

/// The delay between attempts to join a cluster.
const PAUSE: Duration = Duration::from_secs(1);

/// Joins the cluster as soon as it is reachable, unless that has been done. Returns the options
/// with what `--join` supplies. Must not be called inside a runtime.
pub fn joined(options: &Options) -> Result<Options> {
    let mut options = options.clone();
    let (data, cluster) = (&options.data, &options.cluster);
    let has_metadata = cluster.metadata.is_some() || options.bucket.is_some();
    if cluster.role == Role::Name && options.bucket.is_none() && conversion::has_had_store(data) {
        tracing::warn!(
            "--role name does not serve the file data in {}: unless its store was drained, give \
             the name server a new directory, and serve this one with --role store",
            data.display()
        );
    }
    let converts = conversion::is_candidate(data)
        && (cluster.role == Role::Store || cluster.role == Role::All && !has_metadata);
    let Some(invitation) = &options.join else {
        if converts && cluster.role == Role::Store {
            let (oracle, address) = (cluster.oracle.as_deref(), address(&options));
            when_reachable(|| {
                let invitation = conversion::invite_itself(data, oracle, &cluster.names, &address)?;
                join(data, &invitation)
            })?;
        } else if let [server] = &cluster.names[..]
            && cluster.role == Role::Store
            && options.authentication == Authentication::Default
            && !data.join(datadir::SECURITY).exists()
            && !conversion::has_had_store(data)
        {
            when_reachable(|| {
                let invitation = local_store::invitation(server, &address(&options))?;
                invitation.map(|invitation| join(data, &invitation)).transpose()
            })?;
        }
        return Ok(options);
    };
    let joined = match enrollment::joined(data, invitation).filter(|_| !converts) {
        Some(joined) => joined,
        None => when_reachable(|| join(data, invitation))?,
    };
    let (cluster, role) =
        (&mut options.cluster, if joined.is_name_server { Role::Name } else { Role::Store });
    anyhow::ensure!(
        [Role::All, role].contains(&cluster.role),
        "the invitation is for another --role"
    );
    cluster.role = role;
    if cluster.oracle.is_none() && cluster.names.is_empty() {
        cluster.oracle = joined.oracle;
        if cluster.oracle.is_none() {
            anyhow::ensure!(
                role == Role::Store,
                "a standby needs a leader that runs with --oracle"
            );
            cluster.names = invitation.server.split(',').map(str::to_owned).collect();
        }
    }
    cluster.check_with(options.bucket.is_some()).map_err(anyhow::Error::msg)?;
    Ok(options)
}

fn join(data: &Path, invitation: &Invitation) -> dfs_core::Result<enrollment::Joined> {
    let (joined, name) = enrollment::join(data, invitation)?;
    tracing::info!(name, "joined the cluster");
    Ok(joined)
}

/// Repeats `join` while the cluster is unavailable, and logs each new cause.
fn when_reachable<T>(join: impl Fn() -> dfs_core::Result<T>) -> Result<T> {
    let mut last = None;
    loop {
        match join() {
            Ok(joined) => return Ok(joined),
            Err(FsError { code, message }) if code.is_repeated() => {
                if last.as_ref() != Some(&message) {
                    tracing::warn!(cause = message, "waiting to join the cluster");
                }
                last = Some(message);
                std::thread::park_timeout(PAUSE);
            }
            Err(error) => return Err(error.into()),
        }
    }
}
