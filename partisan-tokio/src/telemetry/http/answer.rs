//! Routes HTTP requests and builds the responses.

use std::net::IpAddr;

use hyper::body::Incoming;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue,
    REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Request, Response, StatusCode};

use super::access::Access;
use super::{Site, access, overlay, page, shards, state};
use crate::telemetry::health::HealthError;
use crate::telemetry::sample::Sample;

const PLAIN: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The Content-Security-Policy of every response except the live page.
const DEFAULT_CSP: &str = "default-src 'none'; frame-ancestors 'none'";
const CROSS_ORIGIN_RESOURCE_POLICY: HeaderName =
    HeaderName::from_static("cross-origin-resource-policy");

pub(super) async fn answer(
    site: &Site,
    client: IpAddr,
    request: &Request<Incoming>,
) -> Response<String> {
    let path = request.uri().path();
    let admission = if site.is_page_public { Ok(()) } else { access::check_client(client, path) };
    let access = admission
        .and_then(|()| access::check(request, &site.hosts, |host| site.on_unknown_host(host)));
    let mut response = match access {
        Ok(Access::Full) => serve(site, path).await,
        Ok(Access::StatusOnly) => serve(site, path).await.map(|_| String::new()),
        Err((status, text)) => plain(status, text),
    };

    let headers = response.headers_mut();
    let mut set = |name, value| headers.insert(name, HeaderValue::from_static(value));
    set(CACHE_CONTROL, "no-store");
    set(REFERRER_POLICY, "no-referrer");
    set(X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(CROSS_ORIGIN_RESOURCE_POLICY, "same-origin");
    set(ALLOW, "GET, HEAD");
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(DEFAULT_CSP));
    response
}

async fn serve(site: &Site, path: &str) -> Response<String> {
    // The future is lazy, so only the routes that await it take a sample.
    let sample = Sample::take(&site.node);
    match path {
        "/" => page::page(),
        "/metrics" => content(PROMETHEUS, site.node.metrics_text().await),
        "/health" => probe_response(sample.await.health(), "healthy"),
        "/live" => probe_response(site.node.live().await, "live"),
        "/ready" => probe_response(sample.await.ready(), "ready"),
        "/state.json" => json(state::state(&site.node, &sample.await, &site.recent).await),
        "/overlay.json" => json(site.overlay.read(overlay::fetch(&site.node)).await),
        "/shards.json" => json(site.shards.read(shards::fetch(&site.node)).await),
        _ => {
            let text = "There are /, /metrics, /health, /ready, /live, /state.json, /overlay.json \
                        and /shards.json.";
            plain(StatusCode::NOT_FOUND, text.into())
        }
    }
}

fn json(result: serde_json::Result<String>) -> Response<String> {
    match result {
        Ok(text) => content("application/json", text),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn probe_response(result: Result<(), HealthError>, ok_text: &str) -> Response<String> {
    match result {
        Ok(()) => plain(StatusCode::OK, ok_text.into()),
        Err(error) => plain(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

fn plain(status: StatusCode, text: String) -> Response<String> {
    let mut response = content(PLAIN, text + "\n");
    *response.status_mut() = status;
    response
}

pub(super) fn content(kind: &'static str, content: String) -> Response<String> {
    let mut response = Response::new(content);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
