//! Requests whose body is a JSON document.

use super::response::{Answer, HttpError};
use axum::body::Body;
use dfs_core::{Code, FsError};
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for each chunk of the body.
const STALLED: Duration = Duration::from_secs(30);
/// Characters of a parser's message that are shown; it may quote the whole document.
const MESSAGE_MAX: usize = 500;

/// Reads and parses a body of at most `max` bytes.
pub async fn document<T: DeserializeOwned>(body: Body, max: usize) -> Answer<T> {
    let cut = || HttpError::invalid(format!("the body is truncated or longer than {max} bytes"));
    let stalled = |_| FsError::new(Code::Unavailable, "the sender has stalled");
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = timeout(STALLED, chunks.next()).await.map_err(stalled)? {
        let chunk = chunk.ok().filter(|chunk| bytes.len() + chunk.len() <= max).ok_or_else(cut)?;
        bytes.extend_from_slice(&chunk);
    }
    serde_json::from_slice(bytes.strip_prefix(dfs_core::text::UTF8_BOM).unwrap_or(&bytes)).map_err(
        |error| {
            let error: String = error.to_string().chars().take(MESSAGE_MAX).collect();
            HttpError::invalid(format!("invalid request body: {error}"))
        },
    )
}
