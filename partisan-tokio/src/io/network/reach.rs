//! The addresses that a node advertises to other nodes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use partisan_proto::types::Host;
use partisan_proto::{Address, NodeName};

use crate::io::network::interfaces;
use crate::io::network::listener::check_descriptors;
use crate::io::network::resolve::resolve;
use crate::types::error::StartError;

/// How often a node checks that its machine still has the addresses that it derived.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The address of a listening socket.
#[derive(Clone, Debug)]
pub(crate) struct Bound {
    pub(crate) address: Address,
    /// Whether it refuses IPv4, as a socket on `[::]` does on OpenBSD, or beside one on `0.0.0.0`.
    pub(crate) is_ipv6_only: bool,
}

/// The addresses to advertise for a node that listens on `bound`.
pub(crate) async fn advertised(
    name: &NodeName,
    bound: &[Bound],
) -> Result<Vec<Address>, StartError> {
    let wildcards = Vec::from_iter(bound.iter().filter(|socket| !socket.address.is_dialable()));
    let candidates =
        if wildcards.is_empty() { Vec::new() } else { candidates(name, &wildcards).await };

    let mut advertised = Vec::new();
    for socket in bound {
        if socket.address.is_dialable() {
            advertised.push(socket.address.clone());
        } else {
            let accepted = candidates.iter().filter(|candidate| socket.accepts(candidate));
            let port = socket.address.port;
            advertised.extend(accepted.map(|it| Address { host: it.host.clone(), port }));
        }
    }

    // With a socket for each address family, the machine needs an address of only one.
    let has_replaced_wildcard = advertised.len() > bound.len() - wildcards.len();
    let Some(first) = wildcards.first().filter(|_| !has_replaced_wildcard) else {
        return Ok(advertised);
    };
    let address = first.address.clone();
    if first.is_ipv6_only && !candidates.is_empty() {
        // The node can still dial its peers.
        tracing::error!(
            "{address} accepts only IPv6 on this system, and the node found no IPv6 address to \
             advertise, so no peer can dial it there; also listen on 0.0.0.0, or set `advertise`"
        );
        return Ok(advertised);
    }
    check_descriptors(&address)?;
    Err(StartError::NothingToAdvertise { address })
}

/// A host that may take the place of a wildcard address such as 0.0.0.0.
struct Candidate {
    host: Host,
    has_ipv6: bool,
    /// Whether it comes from an interface, and not from the node's name.
    is_local: bool,
}

impl Bound {
    fn accepts(&self, candidate: &Candidate) -> bool {
        match self.address.host {
            // A gateway may translate a name's IPv6 address.
            Host::Ip(IpAddr::V4(_)) => !(candidate.has_ipv6 && candidate.is_local),
            _ => candidate.has_ipv6 || !self.is_ipv6_only,
        }
    }
}

/// The host part of the node's name if it resolves and a socket accepts it, or else this machine's
/// externally reachable addresses.
async fn candidates(name: &NodeName, wildcards: &[&Bound]) -> Vec<Candidate> {
    let mut found = Vec::new();
    if let Some(host) = name.host() {
        let host = host.parse().map_or_else(|_| Host::Name(host.into()), Host::Ip);
        let address = Address { host, port: wildcards[0].address.port };
        let records = match address.is_dialable() {
            true => resolve(address.clone()).await.unwrap_or_default(),
            false => Vec::new(),
        };
        // Many systems resolve their own host name to the loopback interface, and other machines
        // may not be able to resolve it at all. So the addresses of this machine are added.
        let is_loopback_only = matches!(&address.host, Host::Name(name) if &**name != "localhost")
            && records.iter().all(|record| record.ip().is_loopback());

        if !records.is_empty() {
            let has_ipv6 = records.iter().any(SocketAddr::is_ipv6);
            found.push(Candidate { host: address.host, has_ipv6, is_local: false });
            if !is_loopback_only && wildcards.iter().any(|socket| socket.accepts(&found[0])) {
                return found;
            }
        }
    }

    let local = interfaces::reachable().into_iter();
    found.extend(local.map(|ip| Candidate {
        host: Host::Ip(ip),
        has_ipv6: ip.is_ipv6(),
        is_local: true,
    }));
    found
}

/// The IP addresses that [`advertised`] has put in place of wildcards.
pub(crate) fn derived(advertised: &[Address], bound: &[Address]) -> Vec<IpAddr> {
    let ip = |address: &Address| match address.host {
        Host::Ip(ip) if !ip.is_loopback() && !bound.contains(address) => Some(ip),
        _ => None,
    };
    advertised.iter().filter_map(ip).collect()
}

/// Calls `on_change` with a warning when the machine loses one of these addresses, and with `None`
/// when it has all of them again. `has` is [`interfaces::has`].
pub(crate) async fn watch(
    mut derived: Vec<IpAddr>,
    has: impl Fn(IpAddr) -> Option<bool>,
    on_change: impl Fn(Option<String>),
) {
    // The host part of a node's name may be an address that only a NAT gateway has.
    derived.retain(|ip| has(*ip) == Some(true));
    let mut lost = None;
    while !derived.is_empty() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let missing = derived.iter().copied().find(|ip| has(*ip) == Some(false));
        if std::mem::replace(&mut lost, missing) != missing {
            on_change(missing.map(|ip| {
                format!(
                    "this machine no longer has the address {ip}, which the node advertises; \
                     restart the node, or set `advertise` to a host name that follows the machine"
                )
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn a_socket_that_refuses_ipv4_is_not_advertised_with_an_ipv4_address() {
        let name = NodeName::new("a@192.0.2.1").unwrap();
        let socket =
            |text: &str, is_ipv6_only| Bound { address: text.parse().unwrap(), is_ipv6_only };
        let texts = |all: Vec<Address>| Vec::from_iter(all.iter().map(Address::to_string));

        let dual_stack = advertised(&name, &[socket("[::]:6", false)]).await;
        assert_eq!(texts(dual_stack.unwrap()), ["192.0.2.1:6"]);
        let both = advertised(&name, &[socket("0.0.0.0:4", false), socket("[::]:6", true)]).await;
        assert_eq!(texts(both.unwrap()), ["192.0.2.1:4"]);

        // The result depends on whether this machine has an IPv6 address.
        let alone = advertised(&name, &[socket("[::]:6", true)]).await.unwrap();
        assert!(alone.iter().all(|it| matches!(it.host, Host::Ip(IpAddr::V6(_)))), "{alone:?}");
    }

    #[test]
    fn only_addresses_in_place_of_wildcards_are_derived() {
        let parse = |texts: &[&str]| Vec::from_iter(texts.iter().map(|it| it.parse().unwrap()));
        let advertised = parse(&["10.0.0.1:1", "10.0.0.2:2", "db:2", "127.0.0.1:2"]);
        let bound = parse(&["10.0.0.1:1", "0.0.0.0:2"]);
        assert_eq!(derived(&advertised, &bound), [IpAddr::from([10, 0, 0, 2])]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_address_is_reported_once_and_so_is_its_return() {
        let own = IpAddr::from([10, 0, 0, 1]);
        // The machine never has this address, so it cannot lose it.
        let of_gateway = IpAddr::from([192, 0, 2, 1]);
        let began = Instant::now();
        let absence = 2 * CHECK_INTERVAL..6 * CHECK_INTERVAL;
        let has = |ip| Some(ip == own && !absence.contains(&began.elapsed()));

        let changes = RefCell::new(Vec::new());
        let watching = watch(vec![of_gateway, own], has, |it| changes.borrow_mut().push(it));
        timeout(10 * CHECK_INTERVAL, watching).await.unwrap_err();

        let [Some(warning), None] = &changes.borrow()[..] else { panic!("{changes:?}") };
        assert!(warning.contains("10.0.0.1") && warning.contains("restart"), "{warning}");
    }
}
