//! The page, embedded in the binary. It holds no data, so it is served without a session.

use annulet_gateway::reply::{self, Response};
use http::StatusCode;
use http::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY};

pub(super) fn find(path: &str) -> Option<Response> {
    let name = match path.strip_prefix('/')? {
        "" => "index.html",
        name => name,
    };
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    let media_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let mut response = reply::with_body(StatusCode::OK, media_type, (*text).into());
    reply::set(&mut response, CONTENT_SECURITY_POLICY, POLICY);
    reply::set(&mut response, REFERRER_POLICY, "no-referrer");
    Some(response)
}

/// With Trusted Types and no policy, the browser refuses to parse any string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("assets/", $name))),)*] };
}

const FILES: &[(&str, &str)] = embed![
    "api.js",
    "buckets.js",
    "workers.js",
    "charts.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "keys.js",
    "load.js",
    "main.js",
    "nodes.js",
    "overview.js",
    "place.js",
    "ring.js",
    "style.css",
    "table.js",
    "vendor/uPlot.LICENSE",
    "vendor/uPlot.iife.min.js",
    "vendor/uPlot.min.css",
];
