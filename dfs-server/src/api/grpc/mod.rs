//! The gRPC services. Each handler decodes a request, makes one call and encodes the reply.
//!
//! A request passes `gate` (authorization) and `bounded` (size and memory limits) first. File
//! system errors travel inside replies; a `tonic::Status` means that the call was not authorized or
//! could not be decoded. Each error is logged here, exactly once.

mod admin;
mod auth;
mod bounded;
mod calls;
mod care;
mod cluster;
mod coherence;
mod content;
mod fields;
mod file_store;
mod gate;
mod history;
mod lock;
mod meta;
mod parts;
mod paths;
mod quotas;
mod session;
mod transaction;
mod transfers;

use super::caller::authorize;
pub use super::log_refusal;
use crate::auth::{Peer, Security};
use crate::cluster::Cluster;
use crate::coordination::LeaderLease;
use crate::gc::Collector;
use crate::maintenance::availability::Monitor;
use crate::metrics::Metrics;
use crate::nameserver::coherence::promises::Promised;
use crate::nameserver::mutation::Applied;
use crate::nameserver::{Caller, NameServer};
use crate::paths::Paths;
use crate::request_memory::RequestMemory;
use crate::storeserver::FileStore;
use bounded::Bounded;
use bytes::Bytes;
use dfs_core::attr::Attr;
use dfs_core::callback::Key;
use dfs_core::limits::{MESSAGE_MAX, UNAUTHENTICATED_MESSAGE_MAX};
use dfs_core::stores::Right;
use dfs_core::{Code, FsError, Result, SessionId};
use dfs_proto::bulk::BypassCodec;
use dfs_proto::call::{Reply, Request};
use dfs_proto::convert::attr_to;
use dfs_proto::v1;
use fields::FieldLimit;
pub use file_store::StoreService;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tonic::service::Routes;
use tonic::{Response, Status};
use tonic_reflection::server::v1::{ServerReflection, ServerReflectionServer};
use tracing::Instrument;

/// The result of a handler.
type Answer<T> = Result<Response<T>, Status>;

/// The session and operation ID of calls that have none.
const NOBODY: (u64, u64) = (0, 0);

/// The cluster state of a name server.
#[derive(Clone)]
pub struct ClusterState {
    /// All file stores.
    pub cluster: Arc<Cluster>,
    /// The file store of this process, if any.
    pub keeper: Option<Arc<FileStore>>,
    /// The leadership lease, if another name server can take over.
    pub lead: Option<Arc<LeaderLease>>,
}

/// The state shared by all services.
#[derive(Clone)]
pub struct Services {
    server: Arc<NameServer>,
    paths: Paths,
    metrics: Arc<Metrics>,
    collector: Arc<Collector>,
    stopped: watch::Receiver<bool>,
    memory: RequestMemory,
    inboxes: parts::Inboxes,
    /// Held by a check that repairs.
    repairing: Arc<tokio::sync::Mutex<()>>,
    /// Scans the replicas for health reports.
    pub monitor: Arc<Monitor>,
    /// Set if the server is part of a cluster.
    sharing: Option<ClusterState>,
    /// Set if authentication is enabled.
    security: Option<Arc<Security>>,
    /// The peer of the connection.
    peer: Arc<Peer>,
}

impl Services {
    /// Creates the services, which run until `stopped` becomes true.
    pub fn new(
        server: Arc<NameServer>,
        metrics: Arc<Metrics>,
        collector: Arc<Collector>,
        stopped: watch::Receiver<bool>,
    ) -> Services {
        let paths = Paths::new(server.clone());
        let (security, peer) = (None, Arc::new(Peer::trusted()));
        let repairing = Arc::default();
        Services {
            server,
            paths,
            metrics,
            collector,
            stopped,
            memory: RequestMemory::default(),
            inboxes: parts::Inboxes::default(),
            repairing,
            monitor: Arc::default(),
            sharing: None,
            security,
            peer,
        }
    }

    /// Adds the cluster state.
    pub fn with_stores(self, sharing: ClusterState) -> Services {
        Services { sharing: Some(sharing), ..self }
    }

    /// The file store of this process, which does its own authorization.
    fn own_store(&self) -> Result<&Arc<FileStore>> {
        let keeper = self.sharing()?.keeper.as_ref();
        keeper.ok_or_else(|| FsError::new(Code::NotSupported, "this server has no file store"))
    }

    /// The file store, for administrators and servers, who bypass file permissions.
    fn admin_store(&self) -> Result<&Arc<FileStore>> {
        self.cluster()?;
        self.own_store()
    }

    /// The cluster state, for administrators and servers.
    fn cluster(&self) -> Result<&ClusterState> {
        match self.peer.is_admin() {
            true => self.sharing(),
            false => Err(FsError::new(Code::NotPermitted, "for operators and other servers only")),
        }
    }

    fn sharing(&self) -> Result<&ClusterState> {
        let text = "this server has no file stores because it does not listen on TCP";
        self.sharing.as_ref().ok_or_else(|| FsError::new(Code::NotSupported, text))
    }

    /// A capability that grants the caller `right` on `names` at the file stores. Empty if
    /// authentication is disabled or the stores do not accept the caller's certificate.
    fn capability(&self, right: Right, names: String) -> Bytes {
        let signed = |security: &Arc<Security>| {
            Some(security.capability(self.peer.at_stores()?, right, names))
        };
        self.security.as_ref().and_then(signed).unwrap_or_default().into()
    }

    /// Enables authentication.
    pub fn secured(self, security: Arc<Security>) -> Services {
        Services { security: Some(security), ..self }
    }

    /// The services for one peer.
    fn of(&self, peer: Arc<Peer>) -> Services {
        Services { peer, ..self.clone() }
    }

    /// The path API, shared with other protocols so that they see the same locks.
    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// The routes of all services, with the limits on requests.
    pub fn routes(&self) -> Routes {
        macro_rules! server {
            ($module:ident::$server:ident) => {
                v1::$module::$server::new(self.clone()).max_decoding_message_size(MESSAGE_MAX)
            };
        }
        let (memory, fields) = (&self.memory, FieldLimit::REQUEST);
        let file_store = BypassCodec::new(server!(file_store_server::FileStoreServer), "Create");
        let auth = v1::auth_server::AuthServer::new(self.clone());
        let transactions = server!(transactions_server::TransactionsServer);
        let transfers = server!(transfers_server::TransfersServer);
        let name_server = server!(name_server_server::NameServerServer);
        let calls = server!(calls_server::CallsServer);
        Routes::new(Bounded::new(memory, fields, server!(session_server::SessionServer)))
            .add_service(Bounded::new(memory, fields, server!(meta_server::MetaServer)))
            .add_service(Bounded::new(memory, FieldLimit::ENVELOPE, calls))
            .add_service(Bounded::new(memory, fields, server!(coherence_server::CoherenceServer)))
            .add_service(Bounded::new(memory, fields, file_store))
            .add_service(Bounded::new(memory, fields, server!(admin_server::AdminServer)))
            .add_service(Bounded::new(memory, fields, server!(paths_server::PathsServer)))
            .add_service(Bounded::new(memory, fields, server!(locks_server::LocksServer)))
            .add_service(Bounded::new(memory, FieldLimit::TRANSACTION, transactions))
            .add_service(Bounded::new(memory, fields, name_server))
            .add_service(Bounded::new(memory, fields, server!(care_server::CareServer)))
            .add_service(Bounded::new(memory, fields, server!(history_server::HistoryServer)))
            .add_service(Bounded::new(memory, fields, server!(quotas_server::QuotasServer)))
            .add_service(Bounded::new(memory, FieldLimit::BATCH, transfers))
            .add_service(auth.max_decoding_message_size(UNAUTHENTICATED_MESSAGE_MAX))
            .add_service(reflection())
    }

    /// The authorized caller of a request.
    fn caller(&self, request: &impl Request) -> Caller {
        self.caller_of(&request.caller())
    }

    /// Restricts the stated caller to what the peer may act as.
    fn caller_of(&self, stated: &v1::Caller) -> Caller {
        let mut caller = authorize(&self.peer, &self.server, self.server.caller(stated));
        if let Some(security) = &self.security {
            let users = security.users_of(self.peer.name());
            caller.who = caller.who.among(users, stated.by_ticket.then_some(stated.uid));
        }
        if let Some(mark) = &stated.writer {
            crate::nameserver::events::add_mark(&self.server, &caller, mark);
        }
        caller
    }

    /// Counts a call; session 0 means no session.
    fn count(&self, verb: &'static str, session: u64) {
        self.metrics.rpc(verb);
        if session != 0 {
            self.server.traffic.session(SessionId(session)).call();
        }
    }

    /// Like [`answer`](Services::answer), for a request that names its session and operation.
    fn serve<Q: Request, R: Reply, Work: Future<Output = Result<R>>>(
        &self,
        verb: &'static str,
        req: tonic::Request<Q>,
        work: impl FnOnce(Q) -> Work,
    ) -> impl Future<Output = Answer<R>> {
        self.answer(verb, req.get_ref().identity(), work(req.into_inner()))
    }

    /// Counts and runs a call. An error is logged and turned into a reply.
    async fn answer<R: Reply>(
        &self,
        verb: &'static str,
        (session, request): (u64, u64),
        work: impl Future<Output = Result<R>>,
    ) -> Answer<R> {
        self.count(verb, session);
        let began = std::time::Instant::now();
        let span = tracing::debug_span!("rpc", op = verb, session, request);
        let done = work.instrument(span.clone()).await.and_then(|reply| {
            // If the lease has lapsed, another leader may have contradicted this reply.
            let lead = self.sharing.as_ref().and_then(|sharing| sharing.lead.as_ref());
            match lead.is_none_or(|lead| lead.is_valid()) {
                true => Ok(reply),
                false => Err(FsError::new(Code::StaleLeader, "leadership may have been lost")),
            }
        });
        self.metrics.observe(verb, began.elapsed());
        match done {
            Ok(reply) => Ok(Response::new(reply)),
            Err(error) => {
                span.in_scope(|| log_refusal(verb, session, &error));
                self.metrics.refused(verb);
                Ok(Response::new(R::refuse(&error)))
            }
        }
    }
}

/// The reflection service, for tools such as grpcurl.
fn reflection() -> ServerReflectionServer<impl ServerReflection> {
    let services = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(v1::DESCRIPTORS)
        .build_v1();
    services.expect("the descriptors come from the same build")
}

/// A queue that holds one message and then ends.
fn single<T>(message: T) -> mpsc::Receiver<T> {
    let (tx, rx) = mpsc::channel(1);
    // The queue is new and has room for one message.
    let _ = tx.try_send(message);
    rx
}

fn xattr_to((name, value): (Vec<u8>, Vec<u8>)) -> v1::Xattr {
    v1::Xattr { name: name.into(), value: value.into() }
}

fn attr_of(attr: &Option<Attr>) -> Option<v1::Attr> {
    attr.as_ref().map(attr_to)
}

/// The promises of a mutation's reply. A flag is set only if it holds for all inodes it covers.
fn mark_of(applied: &Applied) -> v1::Mark {
    let outcome = &applied.outcome;
    let has = |key: Key| applied.kept.keys.contains(&key);
    let alone = |dir: &Attr| applied.kept.delegated.contains(&dir.ino);
    let mut dirs = [&outcome.dir, &outcome.to_dir].into_iter().flatten();
    let mut named = dirs.clone().chain(outcome.made_directory());
    let objects = [&outcome.object, &outcome.replaced].into_iter().flatten();
    v1::Mark {
        as_of: applied.as_of.0,
        promised_attr: objects.filter(|a| a.nlink > 0).all(|a| has(Key::Attr(a.ino))),
        promised_dir: named.all(|d| has(Key::Dir(d.ino))),
        promised_dir_attr: dirs.all(|d| has(Key::Attr(d.ino))),
        delegated_dir: outcome.to_dir.is_none() && outcome.dir.as_ref().is_some_and(alone),
        delegated_made: outcome.made_directory().is_some_and(alone),
        appended: false,
        has_owner_quotas: applied.has_owner_quotas,
    }
}

fn mark(promised: Promised) -> v1::Mark {
    v1::Mark {
        as_of: promised.as_of.0,
        promised_attr: promised.attr,
        promised_dir: promised.names,
        appended: promised.appended,
        ..v1::Mark::default()
    }
}
