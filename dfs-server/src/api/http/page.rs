//! Static files: the web console and the OpenAPI description.

use super::Http;
use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// Pairs each file name with the contents of that file in `console/`.
macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("console/", $name)))),*] };
}

/// The files that are served below `/console/`.
const ASSETS: &[(&str, &str)] = embed![
    "files/browser.js",
    "files/commands.js",
    "files/deletion.js",
    "files/frame.js",
    "files/listing.js",
    "files/local-files.js",
    "files/preview.js",
    "files/restore.js",
    "files/snapshots.js",
    "files/table.js",
    "files/trash.js",
    "files/upload.js",
    "files/usage.js",
    "files/versions.js",
    "header.js",
    "lib/api.js",
    "lib/dialogs.js",
    "lib/dom.js",
    "lib/format.js",
    "lib/icons.js",
    "lib/notices.js",
    "lib/panel.js",
    "lib/paths.js",
    "lib/widgets.js",
    "lib/window.js",
    "logo.svg",
    "main.js",
    "members/create.js",
    "members/members.js",
    "members/revoke.js",
    "overview/activity.js",
    "overview/chart.js",
    "overview/clients.js",
    "overview/health.js",
    "overview/metrics.js",
    "overview/overview.js",
    "overview/stores.js",
    "overview/tile.js",
    "sign-in.js",
    "styles/base.css",
    "styles/components.css",
    "styles/files.css",
    "styles/overview.css",
];

/// The script and the style sheet that the page loads. Their paths are stable between releases.
const SCRIPT: &str = r#"import "./console/main.js";"#;
const STYLE: &str = r#"@import "console/styles/base.css";
@import "console/styles/components.css";
@import "console/styles/files.css";
@import "console/styles/overview.css";
"#;

const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The routes of the web console and its assets.
pub fn routes() -> Router<Http> {
    Router::new()
        .route("/", get(async || index()))
        .route("/page.js", get(async || text(JAVASCRIPT, SCRIPT)))
        .route("/page.css", get(async || text(CSS, STYLE)))
        .route("/console/{*name}", get(asset))
}

/// Whether `path` names a script, style sheet or image of the console.
pub fn is_asset(path: &str) -> bool {
    matches!(path, "/page.js" | "/page.css") || path.starts_with("/console/")
}

/// The console's only HTML page. It contains no data, so it can be sent before authentication.
pub fn index() -> impl IntoResponse {
    text("text/html; charset=utf-8", include_str!("console/index.html"))
}

/// The API description, in OpenAPI 3.1.
pub async fn description() -> impl IntoResponse {
    text("application/json", include_str!("openapi.json"))
}

async fn asset(Path(name): Path<String>) -> Response {
    let Some((_, contents)) = ASSETS.iter().find(|(known, _)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let kind = match name.rsplit_once('.') {
        Some((_, "css")) => CSS,
        Some((_, "svg")) => "image/svg+xml",
        _ => JAVASCRIPT,
    };
    text(kind, contents).into_response()
}

fn text(kind: &'static str, text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, kind)], text)
}
