//! The `Admin` service: monitoring and administration.

use super::paths::place_from;
use super::{Answer, NOBODY, Services};
use crate::nameserver::locks::list::LockTypes;
use crate::paths::Place;
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::page::{Key, Page, PageRequest};
use dfs_core::{Code, FsError, Ino, SessionId};
use dfs_proto::call::Reply;
use dfs_proto::status;
use dfs_proto::v1::admin_server::Admin;
use dfs_proto::v1::*;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Admin for Services {
    async fn sessions(&self, req: Request<SessionsReq>) -> Answer<SessionsRep> {
        self.metrics.rpc("sessions");
        let cursor = req.into_inner().page;
        let Page { entries, next } = self.server.sessions.session_page(page_from(cursor));
        let next = next_cursor(cursor, next).map_err(|error| status::malformed(&error))?;
        Ok(Response::new(SessionsRep { sessions: entries, next }))
    }

    async fn grants(&self, req: Request<GrantsReq>) -> Answer<GrantsRep> {
        self.metrics.rpc("grants");
        let cursor = req.into_inner().page;
        let Page { entries, next } = self.server.lock_list.grant_page(page_from(cursor));
        let next = next_cursor(cursor, next).map_err(|error| status::malformed(&error))?;
        Ok(Response::new(GrantsRep { grants: entries, next }))
    }

    async fn locks(&self, req: Request<LocksReq>) -> Answer<LocksRep> {
        self.metrics.rpc("locks");
        let LocksReq { page: cursor, persistent, leases, ino } = req.into_inner();
        let types = LockTypes { persistent, leases };
        let page = match ino {
            0 => self.server.lock_list.list_locks(types, page_from(cursor)).await,
            ino => self.server.lock_list.locks_of(Ino(ino)).await.map(|mut entries| {
                entries.retain(|lock| types.includes(lock));
                Page { entries, next: None }
            }),
        };
        let Page { entries, next } = match page {
            Ok(page) => page,
            Err(error) => return Ok(Response::new(LocksRep::refuse(&error))),
        };
        let next = next_cursor(cursor, next).map_err(|error| status::malformed(&error))?;
        Ok(Response::new(LocksRep { locks: entries, next, fail: None }))
    }

    async fn break_locks(&self, req: Request<BreakLocksReq>) -> Answer<BreakLocksRep> {
        self.answer("break_locks", NOBODY, self.break_and_audit(req.into_inner())).await
    }

    async fn drop_session(&self, req: Request<DropSessionReq>) -> Answer<DropSessionRep> {
        self.answer("drop_session", NOBODY, async {
            let sid = SessionId(req.into_inner().sid);
            let audit = self.security.as_ref().map(|it| it.audit().clone()).unwrap_or_default();
            let record = |client: &str| audit.note("drop-client", self.peer.name(), client);
            let description = self.server.sessions.drop_lapsed(sid, record).await?;
            Ok(DropSessionRep { fail: None, description })
        })
        .await
    }

    async fn status(&self, _: Request<StatusReq>) -> Answer<StatusRep> {
        self.answer("status", NOBODY, async {
            let quarantine = self.collector.quarantine_totals()?;
            let (quarantined, quarantined_bytes) = (quarantine.objects, quarantine.bytes);
            Ok(StatusRep {
                secured: self.security.is_some(),
                quarantined,
                quarantined_bytes,
                // A wait for the database must not delay the other calls of this connection.
                ..self.server.blocking(|server| server.status()).await?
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
                fail!(Invalid, "a path is required, not an inode number");
            };
            above.pop();
            let dir = self.paths.stat(&user, &Place::Path(above)).await?;
            let (ver, page) =
                self.server.coherence.who_has(found.ino, dir.ino, page_from(req.page))?;
            let next = next_cursor(req.page, page.next)?;
            let is_first = req.page.unwrap_or_default() == Cursor::default();
            let locks =
                if is_first { self.server.lock_list.blockers(found.ino)? } else { Vec::new() };
            let persistent_locks = locks.into_iter().filter_map(|lock| lock.persistent).collect();
            Ok(WhoHasRep { fail: None, ver, holders: page.entries, next, persistent_locks })
        })
        .await
    }

    async fn traffic(&self, _: Request<TrafficReq>) -> Answer<TrafficRep> {
        self.metrics.rpc("traffic");
        let clients = self.server.traffic.all(&self.server.sessions.session_list());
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

/// A caller without a cursor does not page: it gets as much as a message can hold.
fn page_from(cursor: Option<Cursor>) -> PageRequest {
    match cursor {
        Some(Cursor { major, minor }) => PageRequest::at((major, minor)),
        None => PageRequest { start: Key::default(), max_bytes: MESSAGE_MAX },
    }
}

/// Fails if a caller that does not page would take a part of the list for all of it.
fn next_cursor(requested: Option<Cursor>, next: Option<Key>) -> dfs_core::Result<Option<Cursor>> {
    if requested.is_none() && next.is_some() {
        let text = "the list is too long for one message: request pages, or upgrade dfs";
        return Err(FsError::new(Code::ArgumentsTooLong, text));
    }
    Ok(next.map(|(major, minor)| Cursor { major, minor }))
}
