//! Per-call authorization. With authentication enabled, each connection gets its own service
//! instances, bound to its peer.

use super::{Services, StoreService};
use crate::auth::{Peer, StoreRole};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response, Uri};
use dfs_core::{Code, FsError};
use dfs_proto::status;
use std::convert::Infallible;
use tonic::service::Routes;
use tower::{ServiceExt, service_fn};

/// Backups, checks and repairs; every such call is written to the audit log.
const CARE: &str = "/dfs.v1.Care/";

impl Services {
    /// The routes of all services, restricted to what each connection's peer may call.
    pub fn guarded(self) -> Routes {
        let serve = service_fn(move |request| answer(self.clone(), request));
        Routes::from(Router::new().fallback_service(serve))
    }
}

impl StoreService {
    /// The routes of a file store with authentication enabled.
    pub fn guarded(self) -> Routes {
        let (keeper, routes) = (self.0.clone(), self.routes().prepare());
        let serve = service_fn(move |request: Request<Body>| {
            let (keeper, routes) = (keeper.clone(), routes.clone());
            async move {
                let (peer, path) = (Peer::of(request.extensions()), request.uri().path());
                if is_for_name_server(path) {
                    return Ok(not_at_store(path));
                }
                let may = match (peer.may_call(path), peer.at_store()) {
                    (Err(error), _) => Err(error),
                    // The handler checks the client's capability once it knows the object.
                    (Ok(()), StoreRole::Client(_)) => Ok(()),
                    (Ok(()), _) => Box::pin(keeper.serves_server(&peer)).await,
                };
                match may {
                    Ok(()) => routes.oneshot(request).await,
                    Err(error) => Ok(status::refused(&error).into_http()),
                }
            }
        });
        Routes::from(Router::new().fallback_service(serve))
    }
}

/// Whether a client's call is meant for a name server. A store recognizes another store by the
/// status for an unknown call, so it keeps getting that for the rest of `NameServer`.
fn is_for_name_server(path: &str) -> bool {
    match path.strip_prefix("/dfs.v1.").and_then(|call| call.split_once('/')) {
        Some(("NameServer", call)) => ["Stores", "Drain", "SetMaintenance"].contains(&call),
        Some((service, _)) => service != "FileStore",
        None => false,
    }
}

/// Makes a file store explain its role to the callers of other services.
pub(super) fn with_store_fallback(routes: Routes) -> Routes {
    let other = |uri: Uri| async move { not_at_store(uri.path()) };
    routes.into_axum_router().fallback(other).into()
}

/// The reply of a file store to a call of a service that it does not have.
fn not_at_store(path: &str) -> Response<tonic::body::Body> {
    let text = "this address is a file store: use the address of a name server";
    match is_for_name_server(path) {
        true => status::refused(&FsError::new(Code::NotPermitted, text)).into_http(),
        false => status::unknown_call().into_http(),
    }
}

async fn answer(
    services: Services,
    request: Request<Body>,
) -> Result<Response<tonic::body::Body>, Infallible> {
    let peer = Peer::of(request.extensions());
    let path = request.uri().path();
    if let Err(error) = peer.may_call(path) {
        if let Some(security) = &services.security
            && peer.should_audit()
        {
            security.audit().note("refused", peer.name(), path);
        }
        return Ok(status::refused(&error).into_http());
    }
    if let Some(security) = &services.security
        && path.starts_with(CARE)
    {
        security.audit().note("call", peer.name(), path);
    }
    let routes = peer.routes(|| services.of(peer.clone()).routes().prepare());
    routes.oneshot(request).await
}
