//! The files of the page, which are part of the binary.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use quorate_diagram::{DIAGRAM, STYLE};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($name:literal, $type:expr) => {
        (concat!("/", $name), $type, include_str!(concat!("page/", $name)))
    };
}

/// The path, the media type and the content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("page/index.html")),
    ("/diagram.js", SCRIPT, DIAGRAM),
    asset!("index.html", HTML),
    asset!("icon.svg", "image/svg+xml"),
    ("/style.css", "text/css; charset=utf-8", STYLE),
    asset!("api.js", SCRIPT),
    asset!("app.js", SCRIPT),
    asset!("chart.js", SCRIPT),
    asset!("cluster.js", SCRIPT),
    asset!("data.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("faults.js", SCRIPT),
    asset!("governance.js", SCRIPT),
    asset!("protocol.js", SCRIPT),
];

pub(super) fn routes() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, media_type, content)| {
        router.route(path, get(move || async move { ([(CONTENT_TYPE, media_type)], content) }))
    })
}
