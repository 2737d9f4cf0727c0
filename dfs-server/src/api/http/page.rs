//! The page for people, and the description for programs: files of `page/` as they are.

use super::Http;
use axum::Router;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;

/// The page and what it needs.
pub fn routes() -> Router<Http> {
    Router::new()
        .route("/", get(async || text("text/html", include_str!("page/page.html"))))
        .route("/page.css", get(async || text("text/css", include_str!("page/page.css"))))
        .route("/page.js", get(async || text("text/javascript", include_str!("page/page.js"))))
}

/// What can be asked, as OpenAPI 3.1.
pub async fn description() -> impl IntoResponse {
    text("application/json", include_str!("openapi.json"))
}

fn text(kind: &'static str, text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, kind)], text)
}
