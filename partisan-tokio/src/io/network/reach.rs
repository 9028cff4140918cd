//! The addresses that a node advertises to other nodes.

use std::net::IpAddr;
use std::sync::Arc;

use partisan_proto::{Address, Host, NodeName, NodeSpec, Notification};
use tokio::sync::broadcast::{self, error::RecvError};

use crate::api::events::NodeEvent;
use crate::config::settings::Settings;
use crate::io::network::interfaces;
use crate::io::network::resolve::resolve;
use crate::types::error::StartError;

/// The addresses to advertise: the configured ones, or else those that the node listens at.
pub(crate) async fn advertised(
    settings: &Settings,
    bound: Vec<Address>,
) -> Result<Vec<Address>, StartError> {
    if !settings.advertise.is_empty() {
        return Ok(settings.advertise.clone());
    }
    let mut advertised = Vec::new();
    for address in bound {
        if address.is_dialable() {
            advertised.push(address);
            continue;
        }
        let found = of_every_interface(&settings.name, &address).await;
        if found.is_empty() {
            return Err(StartError::NothingToAdvertise { address });
        }
        advertised.extend(found);
    }
    Ok(advertised)
}

/// The addresses to advertise for one that means every interface: the host part of the node's name,
/// if it resolves, or else the addresses at which other machines reach this one.
async fn of_every_interface(name: &NodeName, bound: &Address) -> Vec<Address> {
    let port = bound.port;
    let mut found = Vec::new();
    let mut only_here = false;
    if let Some(host) = name.host() {
        let host = host.parse().map_or_else(|_| Host::Name(host.into()), Host::Ip);
        let address = Address { host, port };
        if address.is_dialable() {
            let records = resolve(address.clone()).await.unwrap_or_default();
            // Many systems resolve their own host name to the loopback interface, and other
            // machines may not be able to resolve it at all. So the addresses of this machine are
            // added.
            only_here = matches!(&address.host, Host::Name(name) if &**name != "localhost")
                && records.iter().all(|record| record.ip().is_loopback());
            found.extend((!records.is_empty()).then_some(address));
        }
    }
    if found.is_empty() || only_here {
        let v4_alone = matches!(bound.host, Host::Ip(IpAddr::V4(_)));
        let own = interfaces::reachable().into_iter().filter(|ip| ip.is_ipv4() || !v4_alone);
        found.extend(own.map(|ip| Address { host: Host::Ip(ip), port }));
    }
    found
}

/// Whether only this machine can dial these addresses.
fn only_loopback(addresses: &[Address]) -> bool {
    !addresses.is_empty() && addresses.iter().all(Address::is_loopback)
}

/// Logs one warning when a node on another machine connects while this node advertises only
/// addresses that its own machine can dial.
pub(crate) async fn warn_of_loopback(
    spec: Arc<NodeSpec>,
    mut events: broadcast::Receiver<NodeEvent>,
) {
    if !only_loopback(spec.addresses()) {
        return;
    }
    loop {
        match events.recv().await {
            Ok(NodeEvent::Notification(Notification::NodeUp { spec: peer, .. })) => {
                let addresses = peer.addresses();
                if !addresses.is_empty() && !only_loopback(addresses) {
                    tracing::warn!(
                        peer = %peer, told = %spec,
                        "other machines cannot dial the loopback address that the node advertises; \
                         set `listen` or `advertise` to an address at which they reach it"
                    );
                    return;
                }
            }
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}
