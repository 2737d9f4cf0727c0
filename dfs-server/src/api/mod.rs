//! The network interfaces: gRPC for clients and servers, HTTP for browsers and scripts.
//!
//! A handler decodes a request, checks the caller's access, calls a lower layer and encodes the
//! reply. The two interfaces do not import each other.

pub(crate) mod caller;
pub mod grpc;
pub mod http;

use dfs_core::{Code, FsError};
use tokio::sync::watch;

/// Logs a failed request at the level that its error code deserves, and counts faults.
pub fn log_refusal(op: &'static str, session: u64, error: &FsError) {
    crate::metrics::count_fault(error.code);
    match error.code {
        Code::Io | Code::BadChecksum | Code::StaleLeader => {
            tracing::error!(op, session, %error, "call failed");
        }
        Code::NoSpace | Code::TooOld => tracing::warn!(op, session, %error, "call failed"),
        _ => tracing::debug!(op, session, %error, "call refused"),
    }
}

/// Waits until the server stops.
async fn wait_stopped(stopped: &mut watch::Receiver<bool>) {
    // The sender lives until then.
    let _ = stopped.wait_for(|stop| *stop).await;
}
