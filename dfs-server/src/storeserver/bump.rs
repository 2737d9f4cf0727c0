//! `FileStore.BumpVersion`: raises the version of the replicas that a request names.

use super::FileStore;
use super::names::{Name, VERSION_MAX};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::{BumpVersionRep, Copy};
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
            let text = format!("cannot bump to version {version}: the limit is {VERSION_MAX}");
            return Err(FsError::new(Code::Invalid, text));
        }
        self.spawn_blocking(move |its| {
            let found = copies.iter().map(|copy| its.matching(copy)).collect::<Result<Vec<_>>>()?;
            let mut all: Vec<Copy> = found.iter().flatten().cloned().collect();
            for file in found.iter().flatten().filter(|has| has.name.starts_with('/')) {
                for (object, _) in its.parts(file) {
                    let part = its.copies.get(&Name::Object(object))?;
                    all.extend(part.filter(|part| !part.tombstone));
                }
            }
            let bumped = BTreeSet::from_iter(its.copies.bump(&all, version)?);
            let mut reply = BumpVersionRep::default();
            for (Copy { name, .. }, has) in copies.into_iter().zip(found) {
                let has = has.filter(|has| bumped.contains(&has.name));
                if has.as_ref().is_none_or(|has| has.version >= version) {
                    reply.unchanged.push(name.clone());
                }
                reply.names.extend(has.map(|_| name));
            }
            Ok(reply)
        })
        .await
    }

    fn matching(&self, expected: &Copy) -> Result<Option<Copy>> {
        let Ok(name) = Name::parse(&expected.name) else { return Ok(None) };
        Ok(self.copies.get(&name)?.filter(|has| is_expected(has, expected) && self.is_there(has)))
    }
}
