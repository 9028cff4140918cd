//! Recognizes the service links of Kubernetes.
//!
//! For a Service named `partisan-app`, every pod in the namespace gets variables such as
//! `PARTISAN_APP_PORT=tcp://10.0.0.1:80` and `PARTISAN_APP_SERVICE_HOST=10.0.0.1`. They look like
//! settings, but must be ignored.

use std::ffi::OsString;

/// Whether a variable is a service link, even if its name matches a setting. A link's value is
/// always part of one of the Service's URLs, so a variable that the user has overridden is not one.
pub(super) fn is_service_link(name: &str, value: &str, all: &[(OsString, OsString)]) -> bool {
    let service_of = |(other, url): &(OsString, OsString)| {
        url.to_str().filter(|url| is_url(url) && url.contains(value))?;
        let (service, _) = other.to_str()?.rsplit_once("_PORT")?;
        all.iter().find(|(host, _)| *host == *format!("{service}_SERVICE_HOST"))?;
        name.strip_prefix(service)?.strip_prefix('_')
    };
    all.iter().filter_map(service_of).any(|suffix| is_link_suffix(suffix, value))
}

/// Whether an unknown variable looks like a service link, and so needs no warning. `key` is its
/// name without `PARTISAN_`.
pub(super) fn may_be_service_link(key: &str, value: &str) -> bool {
    match key.strip_prefix("APP_") {
        // Be stricter here, because an application's own settings may contain these words.
        Some(suffix) => is_link_suffix(suffix, value),
        None => key.contains("SERVICE_") || key.contains("PORT_") || is_url(value),
    }
}

fn is_link_suffix(suffix: &str, value: &str) -> bool {
    match suffix.strip_prefix("PORT_") {
        Some(port) => port.starts_with(|c: char| c.is_ascii_digit()),
        None if suffix == "PORT" => is_url(value),
        None => suffix == "SERVICE_HOST" || suffix.starts_with("SERVICE_PORT"),
    }
}

fn is_url(value: &str) -> bool {
    ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme))
}
