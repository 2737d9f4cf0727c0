//! The `Admin` service: what operators see.

use super::paths::place_from;
use super::{NOBODY, Services};
use crate::paths::Place;
use dfs_core::{Code, FsError};
use dfs_proto::v1::admin_server::Admin;
use dfs_proto::v1::*;
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Admin for Services {
    async fn sessions(&self, _: Request<SessionsReq>) -> Answer<SessionsRep> {
        self.metrics.rpc("sessions");
        Ok(Response::new(SessionsRep { sessions: self.server.session_list() }))
    }

    async fn grants(&self, _: Request<GrantsReq>) -> Answer<GrantsRep> {
        self.metrics.rpc("grants");
        Ok(Response::new(GrantsRep { grants: self.server.grant_list() }))
    }

    async fn locks(&self, _: Request<LocksReq>) -> Answer<LocksRep> {
        self.metrics.rpc("locks");
        Ok(Response::new(LocksRep { locks: self.server.lock_list() }))
    }

    async fn status(&self, _: Request<StatusReq>) -> Answer<StatusRep> {
        self.answer("status", NOBODY, async {
            let quarantine = self.collector.quarantine_totals()?;
            let (quarantined, quarantined_bytes) = (quarantine.objects, quarantine.bytes);
            Ok(StatusRep {
                secured: self.security.is_some(),
                quarantined,
                quarantined_bytes,
                ..self.server.status()?
            })
        })
        .await
    }

    async fn health(&self, req: Request<HealthReq>) -> Answer<HealthRep> {
        self.answer("health", NOBODY, self.check_health(req.into_inner())).await
    }

    async fn who_has(&self, req: Request<WhoHasReq>) -> Answer<WhoHasRep> {
        self.answer("who_has", NOBODY, async {
            let req = req.into_inner();
            let (user, place) = (self.user(req.user), place_from(req.place)?);
            let found = self.paths.stat(&user, &place).await?;
            let Place::Path(mut above) = place else {
                return Err(FsError::new(Code::Invalid, "a name is wanted, not a number"));
            };
            above.pop();
            let dir = self.paths.stat(&user, &Place::Path(above)).await?;
            self.server.who_has(found.ino, dir.ino)
        })
        .await
    }

    async fn traffic(&self, _: Request<TrafficReq>) -> Answer<TrafficRep> {
        self.metrics.rpc("traffic");
        let clients = self.server.traffic.all(&self.server.session_list());
        Ok(Response::new(TrafficRep { up_ms: self.server.up_ms(), clients }))
    }

    async fn collect(&self, _: Request<CollectReq>) -> Answer<CollectRep> {
        self.answer("collect", NOBODY, async {
            let report = Box::pin(self.collector.collect_now(Default::default())).await?;
            Ok(CollectRep { fail: None, removed: report.removed.objects, kept: report.kept })
        })
        .await
    }
}
