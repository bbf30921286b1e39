//! The dashboard's static files, compiled into the binary and served at `/`.
//!
//! The files are public: they contain no data, and the page fetches its data from the API.

use axum::Router;
use axum::extract::NestedPath;
use axum::extract::rejection::NestedPathRejection;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;

/// Allows only the page's own files, and forbids framing and the conversion of text to markup.
const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const INDEX: &str = "index.html";

macro_rules! files {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../dashboard/", $path)))),*]
    };
}

/// The path and contents of every file in `agent/dashboard`.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "app.js",
    "base.css",
    "caches.js",
    "charts.js",
    "doctor.js",
    "dom.js",
    "feed.js",
    "heatmap.js",
    "icon.svg",
    "index.html",
    "overview.js",
    "peers.js",
    "propagation.js",
    "regions.js",
    "route.js",
    "screens.css",
    "services.js",
    "table.js",
    "text.js",
    "timeline.js",
    "topology.js",
    "trace.js",
    "types.js",
    "widgets.js",
];

/// Returns a route for each file, and one for `/`.
pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(path, text)| {
        let router = router.route(&format!("/{path}"), get(async move || file(path, text)));
        if path == INDEX {
            router.route("/", get(async move |prefix| root(prefix, text)))
        } else {
            router
        }
    })
}

/// Serves the page at the root, or redirects to it under a prefix.
///
/// The page's relative URLs would resolve outside the prefix at `/weft`, and `Router::nest` does
/// not route `/weft/`. Browsers keep the fragment, and so the sign-in code, across the redirect.
fn root(prefix: Result<NestedPath, NestedPathRejection>, index: &'static str) -> Response {
    let Ok(prefix) = prefix else { return file(INDEX, index) };
    let prefix = prefix.as_str().trim_end_matches('/');
    Redirect::temporary(&format!("{prefix}/{INDEX}")).into_response()
}

fn file(path: &str, text: &'static str) -> Response {
    let headers = [
        (CONTENT_TYPE, content_type(path).unwrap_or("application/octet-stream")),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, POLICY),
        // The files are small, and a cached one could belong to another version after an upgrade.
        (CACHE_CONTROL, "no-store"),
    ];
    (headers, text).into_response()
}

fn content_type(path: &str) -> Option<&'static str> {
    match path.rsplit_once('.')?.1 {
        "html" => Some("text/html; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn file_list_equals_the_dashboard_directory() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard");
        let (mut pending, mut found) = (vec![root.clone()], BTreeSet::new());
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else {
                found.insert(path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned());
            }
        }
        assert_eq!(found, FILES.iter().map(|(path, _)| (*path).to_owned()).collect());
    }

    #[test]
    fn every_file_has_a_content_type() {
        for (path, _) in FILES {
            assert!(content_type(path).is_some(), "{path}");
        }
    }
}
