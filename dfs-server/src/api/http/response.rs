//! JSON responses, and the mapping from error codes to HTTP statuses.

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use dfs_core::{Code, FsError};
use serde_json::{Value, json};

/// The result of a handler.
pub type Answer<T = Response> = Result<T, HttpError>;

/// An error response.
#[derive(Debug)]
pub struct HttpError {
    status: StatusCode,
    error: FsError,
}

impl HttpError {
    /// An error with an explicit status instead of its code's default.
    pub fn new(status: StatusCode, code: Code, text: impl Into<String>) -> HttpError {
        HttpError { status, error: FsError::new(code, text) }
    }

    /// A malformed request.
    pub fn invalid(text: impl Into<String>) -> HttpError {
        FsError::new(Code::Invalid, text).into()
    }
}

impl From<FsError> for HttpError {
    fn from(error: FsError) -> HttpError {
        HttpError { status: status_of(error.code), error }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let HttpError { status, error } = self;
        let name = format!("{:?}", error.code);
        // Strip the payload that some codes have.
        let name = name.split('(').next();
        let mut told = json!({"code": name, "message": error.to_string()});
        if let Code::TxnConflict(condition) = error.code {
            told["condition"] = condition.into();
        }
        let mut response = json_with(status, &json!({ "error": told }));
        // For the log.
        response.extensions_mut().insert(error);
        response
    }
}

/// A JSON response with status 200.
pub fn json_of(value: &Value) -> Response {
    json_with(StatusCode::OK, value)
}

/// A JSON response with the given status.
pub fn json_with(status: StatusCode, value: &Value) -> Response {
    (status, json_text(format!("{value}\n"))).into_response()
}

/// A response from serialized or streamed JSON.
pub fn json_text(text: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], text.into()).into_response()
}

fn status_of(code: Code) -> StatusCode {
    use Code::*;
    match code {
        Invalid | ArgumentsTooLong | NameTooLong | OutOfRange | Overflow => StatusCode::BAD_REQUEST,
        AccessDenied | NotPermitted | ReadOnly => StatusCode::FORBIDDEN,
        NotFound | NoData | NoDevice | Stale => StatusCode::NOT_FOUND,
        Exists | NotEmpty | NotDirectory | IsDirectory | CrossDevice | TooManyLinks | Loop
        | Busy | TextBusy | WouldBlock | Deadlock | Fenced | TxnConflict(_) => StatusCode::CONFLICT,
        StaleVersion => StatusCode::PRECONDITION_FAILED,
        FileTooBig => StatusCode::PAYLOAD_TOO_LARGE,
        NotSupported => StatusCode::NOT_IMPLEMENTED,
        NoSpace | QuotaExceeded => StatusCode::INSUFFICIENT_STORAGE,
        Grace(_) | Retry(_) | NoCopy(_) | Unavailable | NotLeader | StaleLeader
        | SessionExpired | NoMemory | NoLocks | TooManyOpen | TimedOut | NotConnected
        | Interrupted => StatusCode::SERVICE_UNAVAILABLE,
        Io | BadHandle | BadChecksum | TooOld | Other(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
