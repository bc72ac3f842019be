//! The checks that every request passes, and the headers of every response.
//!
//! The token keeps out other users of the host. `Host` and `Origin` keep out other web sites, even
//! if their name resolves to this host.

use super::ApiError;
use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use quorate_core::types::Digest;
use quorate_net::strangers::Stranger;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// Maximum time to receive a request's body and to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum bytes of axum's explanation of a rejected request.
const MAX_REJECTION_BYTES: usize = 1 << 10;

const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

pub(super) struct AccessControl {
    /// A digest, so that the comparison does not reveal the token's length either.
    token: Digest,
    /// Any port is accepted, because tunnels and containers change it.
    hosts: Vec<String>,
}

impl AccessControl {
    pub(super) fn new(token: &str, listen: IpAddr, allowed_hosts: Vec<String>) -> AccessControl {
        let own = if listen.is_ipv6() { format!("[{listen}]") } else { listen.to_string() };
        let mut hosts = vec![own, "localhost".into(), "127.0.0.1".into(), "[::1]".into()];
        hosts.extend(allowed_hosts.iter().filter_map(|host| without_port(host)));
        AccessControl { token: Digest::of(token.as_bytes()), hosts }
    }

    /// Combines the page's files, which need no token, with the API.
    pub(super) fn protect(self, files: Router, api: Router) -> Router {
        let access = Arc::new(self);
        let api = api.route_layer(from_fn_with_state(Arc::clone(&access), require_token));
        files.merge(api).layer(from_fn_with_state(access, require_own_site))
    }

    fn check_site(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        if !without_port(host).is_some_and(|name| self.hosts.contains(&name)) {
            let message = "the console does not serve this host name: use the URL that it printed, or \
                           start it with --allow-host NAME";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "wrong_host", message));
        }
        let is_own = |origin: &HeaderValue| {
            ["http", "https"].iter().any(|scheme| *origin == format!("{scheme}://{host}"))
        };
        if !headers.get_all(ORIGIN).iter().all(is_own) {
            let message = "the request comes from another web site: use the console's own page";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "wrong_origin", message));
        }
        Ok(())
    }
}

fn without_port(host: &str) -> Option<String> {
    let authority: Authority = host.parse().ok().filter(|_| !host.contains('@'))?;
    Some(authority.host().to_ascii_lowercase())
}

async fn require_token(
    State(access): State<Arc<AccessControl>>,
    Extension(stranger): Extension<Stranger>,
    request: Request,
    next: Next,
) -> Response {
    let header = request.headers().get(AUTHORIZATION);
    let token = header.and_then(|header| header.as_bytes().strip_prefix(b"Bearer "));
    if token.is_some_and(|token| Digest::of(token).0.ct_eq(&access.token.0).into()) {
        stranger.trust();
        return next.run(request).await;
    }
    let message = "the token is missing or wrong: open the whole URL that the console printed";
    let error = ApiError::new(StatusCode::UNAUTHORIZED, "wrong_token", message);
    ([("www-authenticate", "Bearer")], error).into_response()
}

async fn require_own_site(
    State(access): State<Arc<AccessControl>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match access.check_site(request.headers()) {
        Ok(()) => respond(request, next).await,
        Err(error) => error.into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Runs a handler within the timeout, and gives axum's own errors the format of the API.
async fn respond(request: Request, next: Next) -> Response {
    let Ok(response) = tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await else {
        let message = "the request took too long: check the cluster's health, and retry";
        return ApiError::new(StatusCode::GATEWAY_TIMEOUT, "timeout", message).into_response();
    };
    let status = response.status();
    let is_json =
        response.headers().get(CONTENT_TYPE).is_some_and(|value| value == "application/json");
    if !status.is_client_error() || is_json {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), MAX_REJECTION_BYTES).await;
    let text = text.ok().filter(|text| !text.is_empty());
    let message = text.map_or(status.to_string(), |text| String::from_utf8_lossy(&text).into());
    ApiError::new(status, "usage", message).into_response()
}
