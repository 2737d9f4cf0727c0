//! The HTTP API and console: files and server state for programs, scripts and browsers. It is
//! plain HTTP on loopback and TLS on any other address.
//!
//! A request passes `guard` (cross-site checks), `auth` (if authentication is enabled) and then a
//! handler, which decodes it, makes one call into `paths` and encodes the result. Requests act as
//! one configured user unless they carry a user's token or a Kerberos ticket.

mod accounts;
mod archive;
mod auth;
mod caller;
mod conditions;
mod cookie;
mod directories;
mod document;
mod files;
mod guard;
mod history;
mod lock_list;
mod locks;
mod members;
mod names;
mod operators;
mod origin;
mod page;
mod public_url;
mod quotas;
mod response;
mod serving;
mod sessions;
mod stores;
mod transactions;
mod url;
mod window;

pub use operators::metrics_router;
pub use public_url::PublicUrl;
pub use serving::{Encrypted, serve};

use crate::auth::{HttpUser, Security};
use crate::cluster::Cluster;
use crate::gc::Collector;
use crate::maintenance::availability::Monitor;
use crate::metrics::Metrics;
use crate::nameserver::NameServer;
use crate::paths::{Paths, User};
use axum::Router;
use axum::http::StatusCode;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{MethodRouter, delete, get, post, put};
use dfs_core::Code;
use dfs_core::access::Credentials;
use origin::Origin;
use response::HttpError;
use sessions::Sessions;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The state shared by all handlers.
#[derive(Clone)]
pub struct Http {
    server: Arc<NameServer>,
    paths: Paths,
    metrics: Arc<Metrics>,
    user: User,
    sessions: Arc<Sessions>,
    stopped: watch::Receiver<bool>,
    /// Set if authentication is enabled.
    security: Option<Arc<Security>>,
    /// Set in a cluster.
    cluster: Option<Arc<Cluster>>,
    monitor: Arc<Monitor>,
    collector: Option<Arc<Collector>>,
    /// The origin of the listener.
    origin: Origin,
    /// Set behind a reverse proxy.
    public_url: Option<Arc<PublicUrl>>,
    /// Whether the caller may use the operator routes.
    is_operator: bool,
    /// The member that sent the request; none for the operator's token.
    name: Option<Arc<str>>,
    /// The user's token with which it authenticated.
    token: Option<Arc<str>>,
    transactions: Arc<transactions::Memory>,
    archives: archive::Slots,
    selections: archive::Selections,
}

impl Http {
    /// Serves files with the credentials `who` until `stopped` becomes true.
    pub fn new(
        paths: Paths,
        metrics: Arc<Metrics>,
        who: Credentials,
        stopped: watch::Receiver<bool>,
    ) -> Http {
        let user = User { who, client: "HTTP".into() };
        let (server, sessions) = (paths.server().clone(), Arc::default());
        Http {
            server,
            paths,
            metrics,
            user,
            sessions,
            stopped,
            security: None,
            cluster: None,
            monitor: Arc::default(),
            collector: None,
            origin: Origin::Encrypted,
            public_url: None,
            is_operator: true,
            name: None,
            token: None,
            transactions: Arc::default(),
            archives: archive::Slots::default(),
            selections: archive::Selections::default(),
        }
    }

    /// Enables authentication if `security` is set.
    pub fn secured(self, security: Option<Arc<Security>>) -> Http {
        Http { security, ..self }
    }

    /// Adds the cluster, if there is one.
    pub fn of_cluster(self, cluster: Option<Arc<Cluster>>) -> Http {
        Http { cluster, ..self }
    }

    /// Shares the scans of the replicas with `dfs health`.
    pub fn with_monitor(self, monitor: Arc<Monitor>) -> Http {
        Http { monitor, ..self }
    }

    /// Adds garbage collection to the health checks.
    pub fn with_collector(self, collector: Arc<Collector>) -> Http {
        Http { collector: Some(collector), ..self }
    }

    /// Also accepts requests from a reverse proxy that serves `public_url`, if that is set.
    pub fn behind(self, public_url: Option<PublicUrl>) -> Http {
        Http { public_url: public_url.map(Arc::new), ..self }
    }

    /// The state for one request of an authenticated user.
    fn of(&self, caller: HttpUser) -> Http {
        let user = User { who: caller.who, client: format!("HTTP {}", caller.name) };
        Http { user, name: Some(caller.name.into()), is_operator: caller.admin, ..self.clone() }
    }

    /// The router for a listener on `address`, which uses TLS unless it is a loopback address.
    pub fn router(mut self, address: SocketAddr) -> Router {
        self.origin = Origin::of(address);
        let mut router = page::routes();
        let known: Vec<_> = all_routes().map(|(path, _)| path).collect();
        for (path, methods) in all_routes() {
            if let Some(root) = path.strip_suffix("{*path}") {
                router = router.route(root, methods.clone());
                let bare = root.trim_end_matches('/');
                if !known.contains(&bare) {
                    router = router.route(bare, methods.clone());
                }
            }
            router = router.route(path, methods);
        }
        let router = router
            .route_layer(from_fn(conditions::without_validators))
            .fallback(async || {
                refuse(StatusCode::NOT_FOUND, "no such endpoint: see /v1/openapi.json")
            })
            .method_not_allowed_fallback(async || {
                refuse(StatusCode::METHOD_NOT_ALLOWED, "method not allowed: see the Allow header")
            });
        let guard = guard::Guard { http: self.clone(), routes: router.clone() };
        // The guard must precede routing. It routes a user's request itself, and a request that is
        // routed twice has every path parameter twice.
        let routed = Router::new().fallback_service(router.with_state(self));
        routed.layer(from_fn_with_state(guard, guard::watch))
    }

    /// A router that serves only the metrics, at every path.
    pub fn counters(self) -> Router {
        Router::new().fallback_service(get(operators::metrics).with_state(self))
    }
}

fn refuse(status: StatusCode, text: &str) -> HttpError {
    HttpError::new(status, Code::NotSupported, text)
}

/// The API routes, as described in `openapi.json`.
pub fn all_routes() -> impl Iterator<Item = (&'static str, MethodRouter<Http>)> {
    let snapshots =
        get(history::snapshots).post(history::create_snapshot).delete(history::delete_snapshot);
    routes().into_iter().chain([
        ("/v1/auth/session", post(cookie::sign_in).delete(cookie::sign_out)),
        ("/v1/auth/users/{user}", delete(members::revoke_user)),
        ("/v1/health", get(operators::health_checks)),
        ("/v1/versions/{*path}", get(history::versions)),
        ("/v1/trash/{*path}", get(history::trash).delete(history::purge)),
        ("/v1/snapshots/{*path}", snapshots),
        ("/v1/restore", post(history::restore)),
        ("/v1/usage/{*path}", get(quotas::usage)),
        ("/v1/quotas", get(quotas::list)),
        ("/v1/quotas/{*path}", put(quotas::set)),
        ("/v1/archive/{*path}", get(archive::download)),
        ("/v1/selections", post(archive::select)),
    ])
}

/// A part of [`all_routes`]. The length is part of this public signature, so add new routes there.
pub fn routes() -> [(&'static str, MethodRouter<Http>); 26] {
    [
        ("/v1/files/{*path}", get(files::read).put(files::write).delete(files::remove)),
        ("/v1/ids/{id}", get(files::read)),
        ("/v1/fetch/{id}", get(files::read)),
        ("/v1/store/{id}", put(files::write)),
        ("/v1/names", get(names::all)),
        ("/v1/names/{*path}", get(names::all)),
        ("/v1/stat/{*path}", get(directories::stat)),
        ("/v1/list/{*path}", get(directories::list)),
        ("/v1/directories/{*path}", post(directories::make)),
        ("/v1/move", post(directories::rename)),
        ("/v1/transactions", post(transactions::run)),
        ("/v1/changes", get(sessions::changes)),
        ("/v1/changes/{*path}", get(sessions::changes)),
        ("/v1/sessions", get(operators::sessions)),
        ("/v1/leases", get(operators::leases)),
        ("/v1/locks", get(lock_list::list)),
        ("/v1/locks/{lock}", get(locks::holders).put(locks::lock).delete(locks::unlock)),
        ("/v1/auth", get(caller::describe)),
        ("/v1/auth/members", get(members::list).post(members::add)),
        ("/v1/auth/members/{name}", delete(members::revoke)),
        ("/v1/stores", get(stores::all)),
        ("/v1/stores/{store}", delete(stores::drain).put(stores::undo)),
        ("/v1/copies/{*path}", get(stores::copies)),
        ("/v1/status", get(operators::status)),
        ("/v1/openapi.json", get(page::description)),
        ("/metrics", get(operators::metrics)),
    ]
}
