//! What the mounts report about themselves.

use super::{Context, counted, warning};
use dfs_proto::v1::HealthCheck;

/// Warns of data that exists only in the recovery area of a mount, where nobody may look.
pub(super) fn recovery_areas(context: &Context<'_>) -> Option<HealthCheck> {
    let counts = context.server.sessions.recovery_counts();
    let files = counted(counts.iter().copied().map(u64::from).sum(), "file");
    let found = format!("{files} on {} could not be saved", counted(counts.len() as u64, "mount"));
    let hint = "`dfs clients` shows the machines; run `dfs recovered ls` there";
    (!counts.is_empty()).then(|| warning("recovered", found, hint))
}
