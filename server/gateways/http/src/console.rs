//! Serves the web console, which shows the cluster's state, keys and ring. Its files are embedded in the binary. It
//! uses the same HTTP API as any other client, and loads nothing from other sites.

use std::sync::Arc;

use axum::{
    Router,
    http::{HeaderValue, header},
    response::IntoResponse,
    routing::get,
};

use super::Gateway;

/// The Content Security Policy: scripts and styles only from this node, and no framing, which prevents clickjacking.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
     frame-ancestors 'none'",
);

macro_rules! script {
    ($name:literal) => {
        (concat!("/console/", $name), "text/javascript; charset=utf-8", include_str!(concat!("console/", $name)))
    };
}

const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    script!("access.js"),
    script!("api.js"),
    script!("autopilot.js"),
    script!("backups.js"),
    script!("buckets.js"),
    script!("charts.js"),
    script!("clients.js"),
    script!("console.js"),
    script!("disk.js"),
    script!("editor.js"),
    script!("expiry.js"),
    script!("forms.js"),
    script!("hot-keys.js"),
    script!("indexes.js"),
    script!("limits.js"),
    script!("load.js"),
    script!("names.js"),
    script!("rankings.js"),
    script!("regions.js"),
    script!("slow.js"),
    script!("users.js"),
    script!("versions.js"),
    script!("views.js"),
    ("/console/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    ("/console/icon.svg", "image/svg+xml", include_str!("console/icon.svg")),
];

pub(super) fn routes() -> Router<Arc<Gateway>> {
    FILES.iter().copied().fold(Router::new(), |router, (path, kind, content)| {
        let headers = [
            (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
            (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        ];
        router.route(path, get(move || async move { (headers, content).into_response() }))
    })
}
