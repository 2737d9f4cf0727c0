//! `FileStore.Quarantine`: the name server's requests about replicas that are out of service.

use super::local::LocalReplicas;
use super::names::Name;
use super::{copy_of, now_s};
use crate::storage::objects::QuarantineEntry;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_proto::convert::{object_from, object_to};
use dfs_proto::v1::{QuarantineAction, QuarantineRep, QuarantineReq, QuarantinedObject};
use std::sync::Arc;

/// Most objects in a listing.
const PAGE: usize = 50_000;

impl LocalReplicas {
    /// Executes a request whose target has been checked.
    pub(super) async fn quarantine(
        self: &Arc<Self>,
        request: QuarantineReq,
    ) -> Result<QuarantineRep> {
        let key = |object: &QuarantinedObject| Ok((object_from(object.name)?, object.since_s));
        let keys = request.objects.iter().map(key).collect::<Result<Vec<_>>>()?;
        self.spawn_blocking(move |local| {
            let mut reply = QuarantineRep::default();
            match request.action() {
                QuarantineAction::Unspecified => return Ok(reply),
                QuarantineAction::List => reply.objects = local.list_quarantine(keys.last())?,
                QuarantineAction::Add => {
                    local.check_leader(request.leader)?;
                    local.take_out_of_service(keys.iter().map(|(name, _)| Name::Object(*name)))?;
                }
                QuarantineAction::Restore => {
                    for (name, since_s) in keys {
                        reply.restored.extend(local.restore(name, since_s, request.version)?);
                    }
                }
                QuarantineAction::Purge => {
                    local.check_leader(request.leader)?;
                    for (name, since_s) in keys {
                        local.objects.purge(name, since_s)?;
                    }
                }
            }
            Ok(reply)
        })
        .await
    }

    /// Quarantines replicas and removes them from the index.
    pub(super) fn take_out_of_service(&self, names: impl Iterator<Item = Name>) -> Result<()> {
        let mut moved = Vec::new();
        for name in names {
            moved.extend(self.copies.get(&name)?);
            if let Name::Object(object) = name {
                self.objects.quarantine(object, now_s())?;
            }
        }
        self.copies.forget_all(&moved)
    }

    /// Returns a replica to service under a current version.
    fn restore(
        &self,
        name: ObjectName,
        since_s: i64,
        version: u64,
    ) -> Result<Option<dfs_proto::v1::Copy>> {
        let is_deleted = self.copies.get(&Name::Object(name))?.is_some_and(|copy| copy.tombstone);
        if is_deleted || !self.objects.restore(name, since_s)? {
            return Ok(None);
        }
        let Ok(Some(len)) = self.objects.content_len(name) else {
            // A file with a corrupt footer is of no use in service.
            return self.objects.quarantine(name, since_s).map(|()| None);
        };
        let copy = copy_of(name, version.max(self.copies.minver()?), len);
        self.copies.put(&copy, false).map(|()| Some(copy))
    }

    fn list_quarantine(&self, after: Option<&(ObjectName, i64)>) -> Result<Vec<QuarantinedObject>> {
        let (entries, now_s) = (self.objects.quarantined()?.into_iter(), now_s());
        let later = entries.filter(|entry| Some(&(entry.name, entry.since_s)) > after);
        let listed = |entry: QuarantineEntry| QuarantinedObject {
            name: Some(object_to(entry.name)),
            since_s: entry.since_s,
            age_s: entry.age(now_s).as_secs(),
            bytes: entry.bytes,
        };
        Ok(later.take(PAGE).map(listed).collect())
    }
}
