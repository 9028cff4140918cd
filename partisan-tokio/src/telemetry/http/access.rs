//! Access control for HTTP requests. A third-party web page must not be able to read a node's state
//! through the browser of someone who can reach the node.

use std::net::IpAddr;

use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Method, Request, StatusCode, Version};
use partisan_proto::NodeSpec;
use partisan_proto::types::Host;

/// The status and message with which a request is rejected.
pub(super) type Refused = (StatusCode, String);

/// How much of the response a request may get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Full,
    /// A probe for an unknown host gets no body, because the reason for a failure names nodes.
    StatusOnly,
}

/// Checks the method, the host and the origin of a request. `hosts` are the allowed names, in lower
/// case, besides `localhost`.
pub(super) fn check<B>(
    request: &Request<B>,
    hosts: &[String],
    on_unknown_host: impl FnOnce(&str),
) -> Result<Access, Refused> {
    let access = match is_probe_without_host(request) {
        true => Access::Full,
        false => check_host(request, hosts, on_unknown_host)?,
    };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let text = "Nothing can be changed here: use GET or HEAD.";
        return Err((StatusCode::METHOD_NOT_ALLOWED, text.into()));
    }
    Ok(access)
}

/// Checks that a client may see a path, if the live page is not public.
pub(super) fn check_client(client: IpAddr, path: &str) -> Result<(), Refused> {
    if is_probe(path) || path == "/metrics" || client.to_canonical().is_loopback() {
        return Ok(());
    }
    let text = "Other machines get only /metrics, /health, /ready and /live, because the live page lists \
                server keys. To show it to them, set `http_public_page`.";
    Err((StatusCode::FORBIDDEN, text.into()))
}

fn is_probe(path: &str) -> bool {
    matches!(path, "/health" | "/ready" | "/live")
}

/// Whether this is a health check as HAProxy sends it by default. HTTP/1.0 needs no `Host` header.
/// Browsers always send one, so no web page can make such a request.
fn is_probe_without_host<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    request.version() == Version::HTTP_10
        && is_probe(request.uri().path())
        && request.uri().authority().is_none()
        && !headers.contains_key(HOST)
        && !headers.contains_key(ORIGIN)
}

fn check_host<B>(
    request: &Request<B>,
    hosts: &[String],
    on_unknown_host: impl FnOnce(&str),
) -> Result<Access, Refused> {
    let host = host(request)?;
    if !is_allowed(host, hosts) {
        if is_probe(request.uri().path()) {
            return Ok(Access::StatusOnly);
        }
        on_unknown_host(host);
        let text = format!(
            "This node does not answer under the name `{host}`. Use an IP address or localhost, or \
             allow the name in the setting `http_hosts`."
        );
        return Err((StatusCode::FORBIDDEN, text));
    }
    if let Some(origin) = request.headers().get(ORIGIN)
        && !is_same_origin(origin, host)
    {
        let text = "Pages of other sites may not read the state of this node.";
        return Err((StatusCode::FORBIDDEN, text.into()));
    }
    Ok(Access::Full)
}

/// The host names in a node's name and advertised addresses. A name without `@` counts as a host name,
/// because containers are named so.
pub(super) fn own_hosts(spec: &NodeSpec) -> impl Iterator<Item = String> {
    let name = spec.name();
    let advertised = spec.addresses().iter().filter_map(|address| match &address.host {
        Host::Name(host) => Some(host.to_string()),
        Host::Ip(_) => None,
    });
    advertised.chain([name.host().unwrap_or_else(|| name.as_str()).to_owned()])
}

/// The host and port that the request is for.
fn host<B>(request: &Request<B>) -> Result<&str, Refused> {
    let (first, has_more) = host_header(request.headers());
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let named = first.and_then(|value| value.to_str().ok());
    // An absolute request URI also contains the host, which must then match the header.
    match named {
        Some(host) if !has_more && authority.is_none_or(|authority| authority == host) => Ok(host),
        _ => Err((StatusCode::BAD_REQUEST, "The request needs exactly one Host header.".into())),
    }
}

fn host_header(headers: &HeaderMap) -> (Option<&HeaderValue>, bool) {
    let mut all = headers.get_all(HOST).iter();
    (all.next(), all.next().is_some())
}

/// Whether the `Host` header is acceptable. An attacker's page can point its own domain at any
/// address (DNS rebinding), but the browser then still sends that domain as the host.
fn is_allowed(host: &str, hosts: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => host.split(':').next().unwrap_or(host),
    };
    let name = name.to_ascii_lowercase();
    // A final dot only marks a DNS name as absolute.
    let is_listed =
        hosts.iter().any(|host| host.trim_end_matches('.') == name.trim_end_matches('.'));
    name == "localhost" || name.parse::<IpAddr>().is_ok() || is_listed
}

/// Whether the `Origin` header names this node's own page.
fn is_same_origin(origin: &HeaderValue, host: &str) -> bool {
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    authority.is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: &str, target: &str, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::builder().method(method).uri(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).unwrap();
        check(&request, &["node.example".into()], |_| {})
            .map_or_else(|(status, _)| status.as_u16(), |_| 200)
    }

    #[test]
    fn only_allowed_host_headers_are_accepted() {
        let allowed = ["localhost", "LOCALHOST:9464", "127.0.0.1:9464", "[::1]:80", "10.0.0.7"];
        for host in allowed.into_iter().chain(["node.example", "Node.Example:9464"]) {
            assert_eq!(status("GET", "/", &[("host", host)]), 200, "{host}");
        }
        let rejected =
            ["evil.example", "localhost.evil.example", "127.0.0.1.evil.example", "", "[x]"];
        for host in rejected {
            assert_eq!(status("GET", "/", &[("host", host)]), 403, "{host}");
        }
        assert_eq!(status("GET", "/", &[]), 400);
        assert_eq!(status("GET", "/", &[("host", "localhost"), ("host", "evil.example")]), 400);
        assert_eq!(status("GET", "http://evil.example/", &[("host", "localhost")]), 400);
    }

    #[test]
    fn a_probe_for_an_unknown_host_gets_only_the_status() {
        let access = |path, host| {
            let request = Request::builder().uri(path).header("host", host).body(()).unwrap();
            check(&request, &[], |_| {}).ok()
        };
        assert_eq!(access("/ready", "localhost"), Some(Access::Full));
        assert_eq!(access("/ready", "envoy_cluster"), Some(Access::StatusOnly));
        assert_eq!(access("/metrics", "envoy_cluster"), None);
    }

    #[test]
    fn other_machines_get_only_the_probes_and_the_metrics() {
        let is_allowed = |client: &str, path| check_client(client.parse().unwrap(), path).is_ok();
        for path in ["/", "/state.json", "/overlay.json", "/shards.json"] {
            assert!(["127.0.0.1", "::1", "::ffff:127.0.0.1"].iter().all(|it| is_allowed(it, path)));
            assert!(!is_allowed("10.0.0.1", path) && !is_allowed("::ffff:10.0.0.1", path));
        }
        assert!(
            ["/metrics", "/health", "/ready", "/live"].iter().all(|it| is_allowed("10.0.0.1", it))
        );
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let from = |origin| status("GET", "/", &[("host", "localhost:9464"), ("origin", origin)]);
        assert_eq!(from("http://localhost:9464"), 200);
        for origin in ["http://evil.example", "http://localhost:3000", "null", ""] {
            assert_eq!(from(origin), 403, "{origin}");
        }
    }

    #[test]
    fn only_get_and_head_are_allowed() {
        let host = [("host", "localhost")];
        assert_eq!(status("HEAD", "/", &host), 200);
        for method in ["POST", "PUT", "DELETE", "OPTIONS", "X"] {
            assert_eq!(status(method, "/", &host), 405, "{method}");
        }
    }
}
