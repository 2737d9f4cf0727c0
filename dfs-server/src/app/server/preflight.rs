//! What a name server finds out from its options and files before it takes an epoch or counts as a
//! standby. Epochs are finite, and a service manager repeats a failing start every second.

use super::{address, ports};
use crate::app::cli::{Listen, Options, Role};
use crate::auth::{Audit, Authentication, TlsFiles, check_directory, credentials};
use crate::cluster::other_stores;
use crate::storage::datadir::DataDir;
use anyhow::{Result, ensure};

/// The options, in which the data directory's record of file stores replaces `--num-file-servers`.
pub(super) async fn with_recorded_stores(options: &Options, data: &DataDir) -> Result<Options> {
    let mut options = options.clone();
    let (own, cluster) = (address(&options), &mut options.cluster);
    if cluster.role == Role::All && options.bucket.is_none() && !cluster.plan.is_shared {
        cluster.plan.is_shared = other_stores::are_recorded(data.path(), &own).await?;
    }
    Ok(options)
}

/// Fails if this name server could not serve with its options and files as they are now. Blocks.
pub(super) fn check(options: &Options, data: &DataDir) -> Result<()> {
    ensure!(
        !options.cluster.plan.is_shared || !address(options).is_empty(),
        "this file system has file stores, which need a name server at --listen HOST:PORT"
    );
    for listen in &options.listen {
        if let Listen::Unix(path) = listen {
            ports::check_unix(path)?;
        }
    }
    let is_secured = data.is_secured()?;
    if is_secured || options.authentication != Authentication::Disabled {
        let directory = is_secured.then(|| check_directory(data)).transpose()?;
        credentials::check(directory.as_deref(), &options.given)?;
        Audit::open(options.audit.clone())?;
        return Ok(());
    }
    ensure!(
        options.audit.is_none() && options.given == TlsFiles::default(),
        "--audit, --tls-cert and --client-ca require authentication, which is disabled: use \
         --secure instead of --no-authentication"
    );
    let is_local = options.http.is_none_or(|address| address.ip().is_loopback());
    ensure!(is_local, "remote HTTP requires authentication");
    Ok(())
}
