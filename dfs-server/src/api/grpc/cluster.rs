//! The `NameServer` service: reports from file stores, and replica lookup for clients.

use super::{Answer, ClusterState, NOBODY, Services};
use crate::cluster::parts::{register_part, register_stream};
use crate::cluster::space::make_room;
use crate::storeserver::names::Name;
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::stores::{Right, to_create, to_read};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Request as _;
use dfs_proto::convert::{ino_from, object_from};
use dfs_proto::status::to_error;
use dfs_proto::v1::name_server_server::NameServer;
use dfs_proto::v1::*;
use futures_util::TryStreamExt;
use std::time::Duration;
use tonic::{Request, Streaming};

fn store_of(store: Option<StoreInfo>) -> Result<StoreInfo> {
    let named = store.filter(|store| !store.address.is_empty());
    named.ok_or_else(|| FsError::new(Code::Invalid, "the request has no file store address"))
}

impl Services {
    /// The authorization data for the stores, if authentication is enabled.
    fn trust(&self) -> Option<Trust> {
        self.security.as_ref().map(|security| security.trust())
    }

    /// A capability for a whole file, under the normalized name that stores use.
    fn capability_for(&self, right: Right, path: &str) -> Result<Bytes> {
        Ok(self.capability(right, Name::parse(&format!("/{path}"))?.to_string()))
    }
}

#[tonic::async_trait]
impl NameServer for Services {
    async fn do_create(&self, req: Request<DoCreateReq>) -> Answer<DoCreateRep> {
        let DoCreateReq { path } = req.into_inner();
        let work = async {
            let rep = self.cluster()?.cluster.do_create(&path).await?;
            Ok(DoCreateRep { capability: self.capability_for(Right::Create, &path)?, ..rep })
        };
        self.answer("do_create", NOBODY, work).await
    }

    async fn do_delete(&self, req: Request<DoDeleteReq>) -> Answer<DoDeleteRep> {
        let work = async {
            self.cluster()?.cluster.do_delete(&req.into_inner().path).await?;
            Ok(DoDeleteRep::default())
        };
        self.answer("do_delete", NOBODY, Box::pin(work)).await
    }

    async fn do_read(&self, req: Request<DoReadReq>) -> Answer<DoReadRep> {
        let DoReadReq { path, off } = req.into_inner();
        let work = async {
            let rep = self.cluster()?.cluster.do_read(&path, off).await?;
            Ok(DoReadRep { capability: self.capability_for(Right::Read, &path)?, ..rep })
        };
        self.answer("do_read", NOBODY, Box::pin(work)).await
    }

    async fn list(&self, req: Request<GlobReq>) -> Answer<GlobRep> {
        let work = async {
            let names = self.cluster()?.cluster.list(&req.into_inner().glob).await?;
            Ok(GlobRep { fail: None, names })
        };
        self.answer("list_files", NOBODY, Box::pin(work)).await
    }

    async fn stores(&self, _: Request<StoresReq>) -> Answer<StoresRep> {
        let work = async {
            match &self.sharing {
                Some(sharing) => {
                    let rep = sharing.cluster.stores().await?;
                    let all = self.peer.reads_all();
                    let capability = all.then(|| self.capability(Right::Read, String::new()));
                    Ok(StoresRep { capability: capability.unwrap_or_default(), ..rep })
                }
                None => Ok(StoresRep::default()),
            }
        };
        self.answer("stores", NOBODY, work).await
    }

    async fn find(&self, req: Request<FindReq>) -> Answer<FindRep> {
        let work = async {
            let absent = || self.sharing.as_ref().map_or(0, |s| s.cluster.absent_count() as u32);
            // Before and after: a store may register or leave while the objects are looked up.
            let before = absent();
            let names = req.into_inner().objects.into_iter().map(|name| object_from(Some(name)));
            let names = names.collect::<Result<Vec<_>>>()?;
            let find = |name: &ObjectName| {
                let find = |sharing: &ClusterState| sharing.cluster.find(*name);
                Ok(Holders { stores: self.sharing.as_ref().map_or(Ok(Vec::new()), find)? })
            };
            let found = names.iter().map(find).collect::<Result<_>>()?;
            let absent = absent().max(before);
            // A reader with outdated extents must not wait for an object that was collected.
            let is_collected = absent > 0 && self.server.references.are_collected(names).await?;
            Ok(FindRep { fail: None, found, absent: if is_collected { 0 } else { absent } })
        };
        self.answer("find_objects", NOBODY, work).await
    }

    async fn allow(&self, req: Request<AllowReq>) -> Answer<AllowRep> {
        let req = req.into_inner();
        let work = async {
            let (caller, name) = (self.caller(&req), object_from(req.name)?);
            let capability = if req.create {
                self.server.uploads.may_upload(&caller, name)?;
                self.capability(Right::Create, to_create(name))
            } else {
                let file = if req.file == 0 { name.ino } else { ino_from(req.file) };
                self.server.access.may_fetch(&caller, file, name)?;
                self.capability(Right::Read, to_read(file, name))
            };
            Ok(AllowRep { fail: None, capability })
        };
        self.answer("allow", req.identity(), work).await
    }

    async fn register_files_and_tombstones(
        &self,
        req: Request<Streaming<RegisterReq>>,
    ) -> Answer<RegisterRep> {
        let work = async {
            let stream = req.into_inner().map_err(|status| to_error(&status));
            let rep = register_stream(&self.cluster()?.cluster, stream).await?;
            Ok(RegisterRep { trust: self.trust(), ..rep })
        };
        self.answer("store_register", NOBODY, Box::pin(work)).await
    }

    async fn register_part(&self, req: Request<RegisterPartReq>) -> Answer<RegisterRep> {
        let work = async {
            let rep = register_part(&self.cluster()?.cluster, req.into_inner()).await?;
            Ok(RegisterRep { trust: self.trust(), ..rep })
        };
        self.answer("store_register", NOBODY, Box::pin(work)).await
    }

    async fn heart_beat(&self, req: Request<HeartBeatReq>) -> Answer<HeartBeatRep> {
        let work = async {
            let HeartBeatReq { store, needs_space, missing_bytes, write_bytes, write_object } =
                req.into_inner();
            let object = dfs_proto::convert::object_from(write_object).ok();
            let (cluster, store) = (&self.cluster()?.cluster, store_of(store)?);
            let rep = cluster.beat(store.clone());
            let has_room = needs_space
                && rep.registered
                && Box::pin(make_room(cluster, &store, object, write_bytes, missing_bytes)).await?;
            Ok(HeartBeatRep { trust: self.trust(), has_room, accepts_parts: true, ..rep })
        };
        self.answer("store_beat", NOBODY, work).await
    }

    async fn add_file_or_tombstone(&self, req: Request<AddCopyReq>) -> Answer<AddCopyRep> {
        let AddCopyReq { store, copy, is_new } = req.into_inner();
        let work = async {
            let copy =
                copy.ok_or_else(|| FsError::new(Code::Invalid, "the report names no replica"))?;
            self.cluster()?.cluster.record_replica(&store, copy, is_new).await?;
            Ok(AddCopyRep::default())
        };
        self.answer("store_add", NOBODY, Box::pin(work)).await
    }

    async fn drain(&self, req: Request<DrainReq>) -> Answer<DrainRep> {
        let DrainReq { store, undo } = req.into_inner();
        let work = async {
            self.cluster()?.cluster.drain(&store, undo).await?;
            Ok(DrainRep::default())
        };
        self.answer("store_drain", NOBODY, work).await
    }

    async fn set_maintenance(&self, req: Request<SetMaintenanceReq>) -> Answer<SetMaintenanceRep> {
        let SetMaintenanceReq { store, duration_ms, undo } = req.into_inner();
        let work = async {
            let duration = (!undo).then(|| Duration::from_millis(duration_ms));
            self.cluster()?.cluster.set_maintenance(&store, duration).await?;
            Ok(SetMaintenanceRep::default())
        };
        self.answer("store_maintenance", NOBODY, work).await
    }
}
