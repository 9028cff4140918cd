//! The addresses that a node advertises to other nodes.

use std::net::IpAddr;

use partisan_proto::{Address, Host, NodeName};

use crate::io::network::interfaces;
use crate::io::network::resolve::resolve;
use crate::types::error::StartError;

/// The addresses to advertise for a node that listens on `bound`.
pub(crate) async fn advertised(
    name: &NodeName,
    bound: Vec<Address>,
) -> Result<Vec<Address>, StartError> {
    let mut advertised = Vec::new();
    for address in bound {
        if address.is_dialable() {
            advertised.push(address);
            continue;
        }
        let found = for_wildcard(name, &address).await;
        if found.is_empty() {
            return Err(StartError::NothingToAdvertise { address });
        }
        advertised.extend(found);
    }
    Ok(advertised)
}

/// The addresses to advertise for a wildcard address such as 0.0.0.0: the host part of the node's
/// name if it resolves, or else this machine's externally reachable addresses.
async fn for_wildcard(name: &NodeName, bound: &Address) -> Vec<Address> {
    let port = bound.port;
    let mut found = Vec::new();
    let mut is_loopback_only = false;
    if let Some(host) = name.host() {
        let host = host.parse().map_or_else(|_| Host::Name(host.into()), Host::Ip);
        let address = Address { host, port };
        if address.is_dialable() {
            let records = resolve(address.clone()).await.unwrap_or_default();
            // Many systems resolve their own host name to the loopback interface, and other
            // machines may not be able to resolve it at all. So the addresses of this machine are
            // added.
            is_loopback_only = matches!(&address.host, Host::Name(name) if &**name != "localhost")
                && records.iter().all(|record| record.ip().is_loopback());
            found.extend((!records.is_empty()).then_some(address));
        }
    }
    if found.is_empty() || is_loopback_only {
        // A socket on 0.0.0.0 accepts only IPv4, while one on [::] may accept both families.
        let is_ipv4_only = matches!(bound.host, Host::Ip(IpAddr::V4(_)));
        let local = interfaces::reachable().into_iter().filter(|ip| ip.is_ipv4() || !is_ipv4_only);
        found.extend(local.map(|ip| Address { host: Host::Ip(ip), port }));
    }
    found
}
