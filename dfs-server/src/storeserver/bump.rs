//! `FileStore.BumpVersion`: raises the version of the replicas that a request names, or the
//! watermark (PROTOCOL 6.8).

use super::FileStore;
use super::local::LocalReplicas;
use super::names::{Name, VERSION_MAX, objects_of};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::{BumpVersionRep, Copy, Watermark};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Whether a replica is in the expected state. A number that is 0 there matches any.
fn is_expected(has: &Copy, expected: &Copy) -> bool {
    has.tombstone == expected.tombstone
        && has.version >= expected.version
        && [0, has.len].contains(&expected.len)
        && [0, has.born].contains(&expected.born)
}

impl FileStore {
    /// Raises the version of the replicas that match and exist on disk. A file includes its
    /// objects. Fails with `Invalid` for a version that cannot be stored.
    pub async fn bump(self: &Arc<Self>, copies: Vec<Copy>, version: u64) -> Result<BumpVersionRep> {
        if version > VERSION_MAX {
            fail!(Invalid, "cannot bump to version {version}: the limit is {VERSION_MAX}");
        }
        let done = self.local.spawn_blocking(move |local| {
            let found =
                copies.iter().map(|copy| matching(local, copy)).collect::<Result<Vec<_>>>()?;
            let mut all: Vec<Copy> = found.iter().flatten().cloned().collect();
            for file in found.iter().flatten().filter(|has| has.name.starts_with('/')) {
                for (object, _) in objects_of(&file.name, file.born, file.len) {
                    let part = local.copies.get(&Name::Object(object))?;
                    all.extend(part.filter(|part| !part.tombstone));
                }
            }
            let bumped = BTreeSet::from_iter(local.copies.bump(&all, version)?);
            let mut reply = BumpVersionRep::default();
            for (Copy { name, .. }, has) in copies.into_iter().zip(found) {
                let has = has.filter(|has| bumped.contains(&has.name));
                if has.as_ref().is_none_or(|has| has.version >= version) {
                    reply.unchanged.push(name.clone());
                }
                reply.names.extend(has.map(|_| name));
            }
            Ok(reply)
        });
        done.await
    }

    /// Raises the watermark. Fails with `Stale` if the request is meant for another store,
    /// `StaleLeader` if a newer leader is known, or `Invalid`.
    pub async fn raise_watermark(self: &Arc<Self>, request: Watermark) -> Result<BumpVersionRep> {
        let invalid = |text| Err(FsError::new(Code::Invalid, text));
        if request.target.is_none() {
            return invalid("a watermark request must name its target");
        }
        if i64::try_from(request.version).is_err() {
            return invalid("a watermark must be below 2^63");
        }
        self.check_target(request.target.as_ref())?;
        let done = self.local.spawn_blocking(move |local| {
            local.check_leader(request.leader)?;
            local.copies.expire(&request.expired)?;
            // First, so that a replica deleted after the listing passes it on to its tombstone.
            let watermark = local.copies.raise_watermark(request.version)?;
            let uncovered = local.copies.uncovered(request.version, &request.after)?;
            Ok(BumpVersionRep { watermark, uncovered, ..BumpVersionRep::default() })
        });
        done.await
    }
}

/// The replica that a request names, if it is in the expected state and on disk.
fn matching(local: &LocalReplicas, expected: &Copy) -> Result<Option<Copy>> {
    let Ok(name) = Name::parse(&expected.name) else { return Ok(None) };
    Ok(local.copies.get(&name)?.filter(|has| is_expected(has, expected) && local.is_on_disk(has)))
}
