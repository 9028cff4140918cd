//! The live page: one document with its own style and script.

use std::fmt::Write;

use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use hyper::{Response, StatusCode};

use super::answer::content;

const DOCUMENT: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str =
    concat!(include_str!("nodes.js"), include_str!("page.js"), include_str!("application.js"));

/// Renders the page. Its Content-Security-Policy has a fresh nonce, so that browsers run only the
/// page's own style and script, even if other content is injected.
pub(super) fn page() -> Response<String> {
    let mut random = [0; 16];
    if let Err(error) = getrandom::fill(&mut random) {
        let mut response = content("text/plain", format!("No random numbers: {error}\n"));
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        return response;
    }
    let nonce = random.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    });

    let document = DOCUMENT
        .replace("NONCE", &nonce)
        .replace("/* STYLE */", STYLE)
        .replace("/* SCRIPT */", SCRIPT);
    let policy = format!(
        "default-src 'none'; style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );

    let mut response = content("text/html; charset=utf-8", document);
    if let Ok(policy) = HeaderValue::try_from(policy) {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}
