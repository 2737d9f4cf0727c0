//! The `Session` service.

use super::{Answer, NOBODY, Services, single};
use crate::nameserver::{Message, StoresFor};
use dfs_core::{Code, FsError, Result, Seq, SessionId};
use dfs_proto::call::{Reply, Request as _};
use dfs_proto::convert::credentials_to;
use dfs_proto::status;
use dfs_proto::v1::session_server::Session;
use dfs_proto::v1::*;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::adapters::Map;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The timeout for the `Attach` message of a control stream.
const ATTACH_WITHIN: Duration = Duration::from_secs(10);
/// Another part of a reclaim may follow one with this many open inodes.
const RECLAIM_PART: usize = 4096;

impl Services {
    /// Reads the first message of a control stream.
    async fn first(&self, stream: &mut Streaming<FromClient>) -> Result<Attach, Status> {
        let first = tokio::time::timeout(ATTACH_WITHIN, stream.message()).await;
        let first = first.map_err(|_| no_attach())??.and_then(|message| message.kind);
        match first {
            Some(from_client::Kind::Attach(attach)) => Ok(attach),
            _ => Err(no_attach()),
        }
    }

    async fn attach(&self, attach: &mut Attach) -> Result<(u64, mpsc::Receiver<Message>)> {
        if !self.peer.has_session(&self.server, SessionId(attach.sid)) {
            fail!(SessionExpired, "session {} does not belong to {}", attach.sid, self.peer.name());
        }
        let mut losses = Default::default();
        if let Some(known) = attach.known.take() {
            let (history, sid) = (self.server.history.clone(), SessionId(attach.sid));
            losses = detached(async move { history.returning.admit(sid, &known).await }).await?;
        }
        self.peer.limit(&mut attach.features);
        let stores = match (&self.security, self.peer.at_stores()) {
            (None, _) => StoresFor::All,
            (Some(_), Some(_)) => StoresFor::Guarded,
            (Some(_), None) => StoresFor::Nobody,
        };
        let acts_as = self.peer.acts_as().map(credentials_to);
        self.server.sessions.attach_as(attach, self.peer.is_squashed(), acts_as, stores, losses)
    }

    /// Processes the client's control messages until the stream ends.
    async fn listen(self, attach: Attach, number: u64, mut stream: Streaming<FromClient>) {
        let (sid, epoch) = (SessionId(attach.sid), Seq(attach.epoch));
        while let Ok(Some(message)) = stream.message().await {
            // An unknown kind is an optional one of a newer client.
            let Some(kind) = message.kind else { continue };
            if self.peer.is_over() {
                break;
            }
            if matches!(kind, from_client::Kind::Renew(_)) {
                self.server.access.save_lookups();
            }
            if let Err(error) = self.server.sessions.handle_message(sid, epoch, kind) {
                tracing::debug!(session = %sid, %error, "control stream refused");
                break;
            }
        }
        self.server.sessions.detached(sid, number);
    }
}

/// Runs a check in its own task, because a skip must be recorded even if the client disconnects.
async fn detached<T: Send + 'static>(
    check: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let Ok(checked) = dfs_threads::spawn(check).await else {
        fail!(Unavailable, "the server is stopping")
    };
    checked
}

fn no_attach() -> Status {
    status::malformed(&FsError::new(Code::Invalid, "a control stream must begin with Attach"))
}

#[tonic::async_trait]
impl Session for Services {
    async fn establish(&self, req: Request<EstablishReq>) -> Answer<EstablishRep> {
        self.answer("establish", NOBODY, async {
            let mut req = req.into_inner();
            self.peer.may_establish(&self.server, &req.uuid)?;
            req.uuid = self.peer.identity(&req.uuid).into();
            self.peer.limit(&mut req.features);
            if self.security.is_some() {
                req.description = format!("{}: {}", self.peer.name(), req.description);
            }
            let session = self.server.sessions.establish(req).await?;
            let file_system_id = self.server.history.identity().id.0;
            let acts_as = self.peer.acts_as().map(credentials_to);
            Ok(EstablishRep { root: self.peer.root().0, acts_as, file_system_id, ..session })
        })
        .await
    }

    type ControlStream = Map<ReceiverStream<Message>, fn(Message) -> Result<FromServer, Status>>;

    async fn control(&self, req: Request<Streaming<FromClient>>) -> Answer<Self::ControlStream> {
        self.metrics.rpc("control");
        let mut stream = req.into_inner();
        let mut attach = self.first(&mut stream).await?;
        let attached = match self.server.history.returning.request_reclaim(&attach) {
            Some(request) if self.peer.is_known().is_ok() => Err(request),
            _ => self.attach(&mut attach).await.map_err(|error| Attached::refuse(&error)),
        };
        let queue = match attached {
            Ok((number, queue)) => {
                dfs_threads::spawn(self.clone().listen(attach, number, stream));
                queue
            }
            Err(reply) => {
                single(FromServer { kind: Some(from_server::Kind::Attached(reply)), push: 0 })
            }
        };
        let ok: fn(Message) -> Result<FromServer, Status> = Ok;
        Ok(Response::new(tokio_stream::StreamExt::map(ReceiverStream::new(queue), ok)))
    }

    async fn reclaim(&self, req: Request<ReclaimReq>) -> Answer<ReclaimRep> {
        let req = req.into_inner();
        let caller = self.caller(&req);
        self.answer("reclaim", req.identity(), async {
            self.peer.is_known()?;
            require!(!self.peer.is_over(), SessionExpired, "the client's access has ended");
            // `caller` has no session if that has ended.
            let (sid, open) = (SessionId(req.caller().sid), req.open.clone());
            let (history, returning) =
                (self.server.history.clone(), &self.server.history.returning);
            detached(async move { history.returning.check_reclaim(sid, &open).await }).await?;
            if req.open.len() == RECLAIM_PART && req.leader_epoch == 0 && returning.is_late(sid) {
                return Ok(ReclaimRep::default());
            }
            returning.reclaimed(caller.sid);
            self.server.sessions.reclaim(&caller, req)
        })
        .await
    }

    async fn reclaim_done(&self, req: Request<ReclaimDoneReq>) -> Answer<ReclaimDoneRep> {
        self.serve("reclaim_done", req, |req| async move {
            let caller = self.caller(&req);
            self.server.history.returning.reclaimed(caller.sid);
            self.server.sessions.reclaim_done(&caller, req.leader_epoch)?;
            Ok(ReclaimDoneRep::default())
        })
        .await
    }

    async fn close(&self, req: Request<CloseReq>) -> Answer<CloseRep> {
        self.serve("close", req, |req| async move {
            self.server.sessions.close(&self.caller(&req)).await?;
            Ok(CloseRep::default())
        })
        .await
    }
}
