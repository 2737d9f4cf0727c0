//! Requests whose body is a document.

use super::answer::{Answer, Refusal};
use axum::body::{Body, to_bytes};
use serde::de::DeserializeOwned;

/// The body, which may have `max` bytes.
pub async fn document<T: DeserializeOwned>(body: Body, max: usize) -> Answer<T> {
    let cut = |_| Refusal::invalid(format!("the body is cut, or longer than {max} bytes"));
    let body = to_bytes(body, max).await.map_err(cut)?;
    serde_json::from_slice(body.strip_prefix(dfs_core::text::UTF8_BOM).unwrap_or(&body))
        .map_err(|error| Refusal::invalid(format!("the body is not as described: {error}")))
}
