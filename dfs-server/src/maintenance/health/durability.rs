//! The check `durability`: what one failure would lose although `fsync` has acknowledged it. It
//! appears only if there is such a failure.

use super::{Context, failed, warning};
use crate::storage::metadata::Standbys;
use dfs_proto::v1::HealthCheck;

const NAME: &str = "durability";
const PROMOTION: &str = "a promotion of a PostgreSQL standby would lose fsynced changes";
const STANDBY_HINT: &str = "set synchronous_standby_names in PostgreSQL";

pub(super) fn check(context: &Context<'_>) -> Option<HealthCheck> {
    let (policy, standbys) =
        (context.server.activity.copy.policy(), context.server.store.standbys());
    if standbys == Standbys::Asynchronous && !policy.allows_asynchronous_standby {
        return Some(failed(NAME, PROMOTION.into(), STANDBY_HINT));
    }
    let has_copy = context.server.activity.changes.position() > 0;
    let stores = context.cluster.filter(|cluster| cluster.staying_count() > 1);
    let has_one_replica = context.cluster.is_some_and(|it| it.known().replicas == 1);
    let risks = [
        (
            matches!(standbys, Standbys::Asynchronous | Standbys::Disconnected),
            PROMOTION,
            STANDBY_HINT,
        ),
        (
            has_copy && !policy.is_synchronous && standbys != Standbys::Synchronous,
            "the loss of the metadata's disk would lose about 20 s of fsynced changes",
            if has_one_replica { "raise --replicas" } else { "remove --allow-asynchronous-copy" },
        ),
        (
            has_one_replica && stores.is_some(),
            "the loss of a file store would lose the files on it",
            "raise --replicas",
        ),
        (
            !has_one_replica
                && stores.is_some_and(|it| it.staying_count() > 2 && it.write_quorum() < 2),
            "while only one file store is up, its loss would lose new files",
            "remove --min-write-replicas",
        ),
    ];
    let risks = risks.into_iter().filter(|(applies, ..)| *applies);
    let (found, mut hints): (Vec<_>, Vec<_>) = risks.map(|(_, found, hint)| (found, hint)).unzip();
    hints.dedup();
    (!found.is_empty()).then(|| warning(NAME, found.join("; "), &hints.join("; ")))
}
