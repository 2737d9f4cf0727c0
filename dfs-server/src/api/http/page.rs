//! Static files: the web page and the OpenAPI description.

use super::Http;
use axum::Router;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;

/// The routes of the web page and its assets.
pub fn routes() -> Router<Http> {
    Router::new()
        .route("/", get(async || text("text/html", include_str!("page/page.html"))))
        .route("/page.css", get(async || text("text/css", include_str!("page/page.css"))))
        .route("/page.js", get(async || text("text/javascript", include_str!("page/page.js"))))
}

/// The API description, in OpenAPI 3.1.
pub async fn description() -> impl IntoResponse {
    text("application/json", include_str!("openapi.json"))
}

fn text(kind: &'static str, text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, kind)], text)
}
