//! `tonic::Status`, which reports transport and authorization failures, never file system results.

use crate::v1::Unread;
use dfs_core::{Code, FsError};
use std::error::Error;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// Converts a status to an error. Every failure of a connection or a stream is `Unavailable`,
/// whichever gRPC code its HTTP/2 error maps to.
pub fn to_error(status: &Status) -> FsError {
    // Only a status that the local transport has created has a source.
    if status.code() == tonic::Code::PermissionDenied && status.source().is_none() {
        // The server's message tells the user what to do, so it gets no prefix.
        return FsError::new(Code::NotPermitted, status.message());
    }
    let code = match status.code() {
        tonic::Code::InvalidArgument | tonic::Code::OutOfRange => Code::Invalid,
        tonic::Code::Unimplemented => Code::TooOld,
        tonic::Code::DataLoss => Code::BadChecksum,
        _ => Code::Unavailable,
    };
    FsError::new(code, format!("rpc failed: {:?}: {}", status.code(), status.message()))
}

/// The status for a malformed request.
pub fn malformed(error: &FsError) -> Status {
    Status::invalid_argument(error.message.clone())
}

/// The status for a call that the peer may not make, or not yet.
pub fn refused(error: &FsError) -> Status {
    match error.code {
        Code::Grace(_) => Status::unavailable(error.message.clone()),
        _ => Status::permission_denied(error.message.clone()),
    }
}

/// The status while the server is stopping.
pub fn stopping() -> Status {
    Status::unavailable("the server is stopping")
}

/// The stream of calls has ended; the outcome of the calls in flight is unknown.
pub fn ended(why: &str) -> Status {
    Status::unavailable(why)
}

/// The peer broke the protocol, or met a bug of its own.
pub fn internal(why: &str) -> Status {
    Status::internal(why)
}

/// The failure in the trailers of a reply, if any.
pub fn of_trailers(trailers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(trailers).filter(|status| status.code() != tonic::Code::Ok)
}

/// The peer sent a message that exceeds the size limit.
pub fn too_long(len: usize) -> Status {
    Status::out_of_range(format!("a message of {len} bytes is too long"))
}

/// The status for an unknown call.
pub fn unknown_call() -> Status {
    Status::unimplemented("this server does not support the call")
}

/// Encodes the status of one call of a stream that could not be executed.
pub fn to_unread(status: &Status) -> Unread {
    Unread { code: status.code().into(), message: status.message().to_owned() }
}

/// Decodes the status of a call that the server could not execute.
pub fn from_unread(unread: Unread) -> Status {
    Status::new(tonic::Code::from(unread.code), unread.message)
}
