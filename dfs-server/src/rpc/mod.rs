//! The gRPC services: decode, one call, encode.
//!
//! Refusals of the file system travel inside replies; a `tonic::Status` says only that a message
//! could not be read. Each error is logged here, once.

mod admin;
mod auth;
mod bounded;
mod break_locks;
mod calls;
mod care;
mod cluster;
mod coherence;
mod content;
mod fields;
mod file_store;
mod gate;
mod lock;
mod meta;
mod paths;
mod session;
mod transaction;

use crate::care::availability::Monitor;
use crate::cluster::Cluster;
use crate::collect::Collector;
use crate::metrics::Metrics;
use crate::nameserver::mutation::Applied;
use crate::nameserver::reads::Promised;
use crate::nameserver::{Caller, NameServer};
use crate::oracle::Lead;
use crate::paths::Paths;
use crate::request_memory::RequestMemory;
use crate::security::{Peer, Security};
use crate::stores::Keeper;
use bounded::Bounded;
use bytes::Bytes;
use dfs_core::attr::Attr;
use dfs_core::hub::Key;
use dfs_core::limits::{MESSAGE_MAX, STRANGER_MESSAGE_MAX};
use dfs_core::name::Name;
use dfs_core::stores::Right;
use dfs_core::{Code, FsError, Result, SessionId};
use dfs_proto::bulk::Passing;
use dfs_proto::call::{Reply, Request};
use dfs_proto::convert::attr_to;
use dfs_proto::v1;
use fields::FieldLimit;
pub use file_store::StoreService;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Response, Status};
use tonic_reflection::server::v1::{ServerReflection, ServerReflectionServer};
use tracing::Instrument;

/// Session and operation number of calls that name none.
const NOBODY: (u64, u64) = (0, 0);

/// Many file stores: all of them, and the one of this process.
#[derive(Clone)]
pub struct Sharing {
    /// All of them.
    pub cluster: Arc<Cluster>,
    /// The one here, if there is one.
    pub keeper: Option<Arc<Keeper>>,
    /// If another name server may take the lead.
    pub lead: Option<Arc<Lead>>,
}

/// What every service works with.
#[derive(Clone)]
pub struct Services {
    server: Arc<NameServer>,
    paths: Paths,
    metrics: Arc<Metrics>,
    collector: Arc<Collector>,
    stopped: watch::Receiver<bool>,
    memory: RequestMemory,
    /// Held by a check that repairs.
    repairing: Arc<tokio::sync::Mutex<()>>,
    /// Scans the replicas for health reports.
    pub monitor: Arc<Monitor>,
    /// What it has to do with other file stores.
    sharing: Option<Sharing>,
    /// If the server asks who somebody is.
    security: Option<Arc<Security>>,
    /// Who asks.
    peer: Arc<Peer>,
}

impl Services {
    /// All services of this process, until `stopped` says true.
    pub fn new(
        server: Arc<NameServer>,
        metrics: Arc<Metrics>,
        collector: Arc<Collector>,
        stopped: watch::Receiver<bool>,
    ) -> Services {
        let paths = Paths::new(server.clone());
        let (security, peer) = (None, Arc::new(Peer::anybody()));
        let repairing = Arc::default();
        Services {
            server,
            paths,
            metrics,
            collector,
            stopped,
            memory: RequestMemory::default(),
            repairing,
            monitor: Arc::default(),
            sharing: None,
            security,
            peer,
        }
    }

    /// The same of a server that knows of file stores.
    pub fn with_stores(self, sharing: Sharing) -> Services {
        Services { sharing: Some(sharing), ..self }
    }

    /// The file store of this process, which looks itself who may use it.
    fn own_store(&self) -> Result<&Arc<Keeper>> {
        let keeper = self.sharing()?.keeper.as_ref();
        keeper.ok_or_else(|| FsError::new(Code::NotSupported, "this server has no file store"))
    }

    /// The same for who may use it past all names and permissions.
    fn keeper(&self) -> Result<&Arc<Keeper>> {
        self.cluster()?;
        self.own_store()
    }

    /// The same of all file stores.
    fn cluster(&self) -> Result<&Sharing> {
        match self.peer.is_admin() {
            true => self.sharing(),
            false => Err(FsError::new(Code::NotPermitted, "for operators and other servers only")),
        }
    }

    fn sharing(&self) -> Result<&Sharing> {
        let text = "this server knows of no file stores: it listens on no TCP address";
        self.sharing.as_ref().ok_or_else(|| FsError::new(Code::NotSupported, text))
    }

    /// What shows file stores that the caller may do that with what is called so; empty: they do not ask, or do not
    /// know him.
    fn capability(&self, right: Right, names: String) -> Bytes {
        let signed = |security: &Arc<Security>| {
            Some(security.capability(self.peer.at_stores()?, right, names))
        };
        self.security.as_ref().and_then(signed).unwrap_or_default().into()
    }

    /// The same of a server that asks who somebody is.
    pub fn secured(self, security: Arc<Security>) -> Services {
        Services { security: Some(security), ..self }
    }

    /// What they are for somebody.
    fn of(&self, peer: Arc<Peer>) -> Services {
        Services { peer, ..self.clone() }
    }

    /// The files, for other protocols: they share the locks of their users.
    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// The routes of all services, with the limits on requests.
    pub fn routes(&self) -> Routes {
        use v1::admin_server::AdminServer;
        use v1::auth_server::AuthServer;
        use v1::calls_server::CallsServer;
        use v1::care_server::CareServer;
        use v1::coherence_server::CoherenceServer;
        use v1::file_store_server::FileStoreServer;
        use v1::locks_server::LocksServer;
        use v1::meta_server::MetaServer;
        use v1::name_server_server::NameServerServer;
        use v1::paths_server::PathsServer;
        use v1::session_server::SessionServer;
        use v1::transactions_server::TransactionsServer;
        macro_rules! server {
            ($server:ident) => {
                $server::new(self.clone()).max_decoding_message_size(MESSAGE_MAX)
            };
        }
        let (memory, fields) = (&self.memory, FieldLimit::REQUEST);
        let file_store = Passing::new(server!(FileStoreServer), "Create");
        Routes::new(Bounded::new(memory, fields, server!(SessionServer)))
            .add_service(Bounded::new(memory, fields, server!(MetaServer)))
            .add_service(Bounded::new(memory, FieldLimit::ENVELOPE, server!(CallsServer)))
            .add_service(Bounded::new(memory, fields, server!(CoherenceServer)))
            .add_service(Bounded::new(memory, fields, file_store))
            .add_service(Bounded::new(memory, fields, server!(AdminServer)))
            .add_service(Bounded::new(memory, fields, server!(PathsServer)))
            .add_service(Bounded::new(memory, fields, server!(LocksServer)))
            .add_service(Bounded::new(memory, FieldLimit::TRANSACTION, server!(TransactionsServer)))
            .add_service(Bounded::new(memory, fields, server!(NameServerServer)))
            .add_service(Bounded::new(memory, fields, server!(CareServer)))
            .add_service(
                AuthServer::new(self.clone()).max_decoding_message_size(STRANGER_MESSAGE_MAX),
            )
            .add_service(reflection())
    }

    /// Who asks.
    fn caller(&self, request: &impl Request) -> Caller {
        self.caller_of(&request.caller())
    }

    /// Who asks, if he says so.
    fn caller_of(&self, stated: &v1::Caller) -> Caller {
        let mut caller = self.peer.call(&self.server, self.server.caller(stated));
        if let Some(security) = &self.security {
            let users = security.users_of(self.peer.name());
            caller.who = caller.who.among(users, stated.by_ticket.then_some(stated.uid));
        }
        caller
    }

    /// Counts a call; session 0 is nobody's.
    fn count(&self, verb: &'static str, session: u64) {
        self.metrics.rpc(verb);
        if session != 0 {
            self.server.traffic.session(SessionId(session)).call();
        }
    }

    /// Counts a call, turns its refusal into a reply and logs it.
    async fn answer<R: Reply>(
        &self,
        verb: &'static str,
        (session, request): (u64, u64),
        work: impl Future<Output = Result<R>>,
    ) -> Result<Response<R>, Status> {
        self.count(verb, session);
        let span = tracing::debug_span!("rpc", op = verb, session, request);
        let done = work.instrument(span.clone()).await.and_then(|reply| {
            // Another server may have said something else meanwhile.
            let lead = self.sharing.as_ref().and_then(|sharing| sharing.lead.as_ref());
            match lead.is_none_or(|lead| lead.is_sure()) {
                true => Ok(reply),
                false => Err(FsError::new(Code::StaleLeader, "another name server may lead")),
            }
        });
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

/// Tells programs such as grpcurl which calls there are.
fn reflection() -> ServerReflectionServer<impl ServerReflection> {
    let services = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(v1::DESCRIPTORS)
        .build_v1();
    services.expect("the descriptors come from the same build")
}

/// Logs a refusal at the level its code deserves; the message names the inode.
pub fn log_refusal(op: &'static str, session: u64, error: &FsError) {
    match error.code {
        Code::Io | Code::BadChecksum | Code::StaleLeader => {
            tracing::error!(op, session, %error, "call failed");
        }
        Code::NoSpace | Code::TooOld => tracing::warn!(op, session, %error, "call failed"),
        _ => tracing::debug!(op, session, %error, "call refused"),
    }
}

fn name_of(bytes: &[u8]) -> Result<Name> {
    Name::new(bytes)
}

fn attr_of(attr: &Option<Attr>) -> Option<v1::Attr> {
    attr.as_ref().map(attr_to)
}

/// What a mutation's reply may say about the future: only if all of a kind are promised.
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
