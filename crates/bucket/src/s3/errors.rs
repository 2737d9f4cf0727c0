//! Distinguishes a permanent refusal from an outage, and extracts the provider's reason.

use super::xml;
use dfs_core::{Code, FsError};
use http::StatusCode;
use object_store::RetryError;
use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

/// Error codes that a repeated request can cure, whatever their status is.
const TRANSIENT: [&str; 7] = [
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "XAmzContentSHA256Mismatch",
];
/// Error codes of an overloaded server, whatever their status is.
const THROTTLED: [&str; 5] =
    ["RequestLimitExceeded", "ServiceUnavailable", "SlowDown", "Throttling", "TooManyRequests"];
/// Error codes for missing rights that also come with other statuses than 401 and 403.
const DENIED: [&str; 4] = ["AccessDenied", "ExpiredToken", "InvalidAccessKeyId", "InvalidToken"];
/// The most characters of a provider's text in a message.
const MESSAGE_MAX: usize = 400;

/// An error that the server has sent. Its body can repeat the request with the session token, so
/// only the code and the message are kept.
#[derive(Debug)]
pub(super) struct ErrorReply {
    status: StatusCode,
    /// Empty if the reply is not from an S3 server, such as a proxy's.
    code: String,
    message: String,
}

impl ErrorReply {
    /// `region` is the bucket's, if a header names it.
    pub(super) fn new(status: StatusCode, body: &str, region: Option<&str>) -> ErrorReply {
        let code = xml::text(body, "Code").unwrap_or_default();
        let mut message = match code.as_str() {
            "" => body.split(['<', '\n']).next().unwrap_or_default().trim().to_owned(),
            _ => xml::text(body, "Message").unwrap_or_default(),
        };
        let is_misdirected = status.is_redirection() || code == "AuthorizationHeaderMalformed";
        if let Some(region) = xml::text(body, "Region").as_deref().or(region)
            && is_misdirected
        {
            message += &format!(" (the bucket needs AWS_REGION={region})");
        }
        ErrorReply { status, code, message }
    }

    pub(super) fn is_missing_key(&self) -> bool {
        self.code == "NoSuchKey"
    }

    fn class(&self) -> Code {
        match (self.status.as_u16(), self.code.as_str()) {
            (404, "NoSuchKey") => Code::NotFound,
            // Despite its name, MinIO sends this for an object of which too few shards are intact.
            (_, "SlowDownRead") => Code::Unavailable,
            (429 | 503, _) => Code::Retry(Duration::ZERO),
            (_, code) if THROTTLED.contains(&code) => Code::Retry(Duration::ZERO),
            (_, code) if TRANSIENT.contains(&code) => Code::Unavailable,
            (_, code) if DENIED.contains(&code) => Code::AccessDenied,
            (401 | 403, _) => Code::AccessDenied,
            // A proxy's 404 says nothing about the key. A restarting proxy sends it too.
            (404, "") | (408 | 409 | 412 | 423 | 425 | 499, _) => Code::Unavailable,
            // A successful reply can have an error in its body, as for deleting a locked key.
            (200, code) if code.contains("SlowDown") || code.is_empty() => Code::Unavailable,
            (200 | 300..=499 | 501 | 507, _) => Code::Invalid,
            _ => Code::Unavailable,
        }
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code.as_str() {
            "" => write!(f, "HTTP status {}", self.status)?,
            code => f.write_str(code)?,
        }
        if self.message.is_empty() { Ok(()) } else { write!(f, ": {}", self.message) }
    }
}

impl Error for ErrorReply {}

/// The error and its sources. `io::Error::source` would skip the error that it wraps.
fn causes<'a>(error: &'a object_store::Error) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |&cause| {
        match cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
            None => cause.source(),
        }
    })
}

fn find<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Whether the requested range is beyond the end of the value.
pub(super) fn is_invalid_range(error: &object_store::Error) -> bool {
    find::<ErrorReply>(error).is_some_and(|reply| {
        reply.status == StatusCode::RANGE_NOT_SATISFIABLE || reply.code == "InvalidRange"
    })
}

/// Gives the error one of the codes of [`Backend`](crate::Backend), and hides the `secrets`.
pub(super) fn classify(error: &object_store::Error, secrets: &[String]) -> FsError {
    let (code, mut message) = describe(error);
    for secret in secrets {
        message = message.replace(secret, "***");
    }
    let printable = message.chars().map(|c| if c.is_control() { ' ' } else { c });
    FsError::new(code, printable.take(MESSAGE_MAX).collect::<String>())
}

fn describe(error: &object_store::Error) -> (Code, String) {
    if let Some(reply) = find::<ErrorReply>(error) {
        return (reply.class(), reply.to_string());
    }
    // Only the requests for credentials do not pass through `Service`.
    if let Some(failed) = find::<RetryError>(error)
        && let Some(status) = failed.status()
    {
        let reply = ErrorReply::new(status, failed.body().unwrap_or_default(), None);
        let code = if reply.class().is_repeated() {
            Code::Retry(Duration::ZERO)
        } else {
            Code::AccessDenied
        };
        return (code, format!("cannot get credentials: {reply}"));
    }
    match find::<rustls::Error>(error) {
        Some(error @ (rustls::Error::InvalidCertificate(_) | rustls::Error::General(_))) => {
            (Code::Invalid, describe_certificate(error))
        }
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            (Code::Invalid, "the endpoint does not use TLS; its URL may need http://".into())
        }
        _ => {
            let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
            (Code::Unavailable, cause.split(['<', '\n']).next().unwrap_or_default().to_owned())
        }
    }
}

fn describe_certificate(error: &rustls::Error) -> String {
    use rustls::CertificateError::{BadSignature, Other, UnknownIssuer};
    match error {
        // A self-signed certificate usually fails because it is marked as a CA.
        rustls::Error::InvalidCertificate(BadSignature | Other(_) | UnknownIssuer) => {
            "the server's certificate is not trusted; set AWS_CA_BUNDLE to a file with that \
             certificate or its CA"
                .into()
        }
        rustls::Error::General(why) => why.clone(),
        _ => error.to_string(),
    }
}
