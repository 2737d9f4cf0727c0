//! Connects the member list of a name server that begins to lead with its metadata.

use super::members::{InMetadata, RestoreMarker, wait_on};
use super::{MemberRows, Security, tokens};
use dfs_core::Result;
use dfs_tls::Pin;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Merges the member list with that in the metadata, where every change is stored from now on.
/// After a restore, it suspends the members and replaces the operator's token. `is_in_directory`
/// says that the metadata is that of the data directory. Blocks, so it must not be called on a
/// thread of `runtime`.
pub(crate) fn store_members_in(
    security: &Security,
    rows: Arc<dyn MemberRows>,
    is_in_directory: bool,
    runtime: &Handle,
) -> Result<()> {
    let (members, marker) = (&security.members, RestoreMarker::of(&security.directory));
    let authority = Pin::of(security.authority.certificate());
    let home = InMetadata { rows: rows.clone(), authority, runtime: runtime.clone() };
    if home.is_outdated()? {
        members.expect_unnumbered();
    }
    let exempt = marker.read()?.filter(|_| is_in_directory);
    let is_restored = exempt.is_some() || rows.is_restored()?;
    let has_external = is_restored && (security.external_ca.is_some() || home.has_external()?);
    members.attach(Box::new(home))?;
    if is_restored {
        let suspended = members.suspend_all(&exempt.unwrap_or_default(), has_external)?;
        for name in &suspended {
            security.audit.note("suspend", "restore", name);
        }
        *security.token.lock() = tokens::replace_operator(&security.directory)?;
        tracing::warn!(
            suspended = suspended.len(),
            "the metadata is from an earlier time and may lack revocations, so its members are \
             suspended and the operator's token is new; see `dfs-server readmit`"
        );
        wait_on(runtime, rows.unmark_restored())?;
    }
    marker.remove()?;
    security.reload_members();
    Ok(())
}
