//! The local network interfaces: which addresses to advertise, and which scope IDs to try for
//! link-local peers.

use std::net::IpAddr;

use crate::types::local_address::LocalAddress;

/// The addresses at which other machines reach this one, one for each address family. They belong
/// to the interface with the default route, or else to the only interface. Empty when there are
/// several interfaces and no default route.
pub(crate) fn reachable() -> Vec<IpAddr> {
    choose(&LocalAddress::all(), default_interface().as_deref())
}

/// Whether any interface has this address, or `None` if the system does not tell.
pub(crate) fn has(ip: IpAddr) -> Option<bool> {
    if_addrs::get_if_addrs().ok().map(|all| all.iter().any(|found| found.ip() == ip))
}

/// The scope IDs of the interfaces to try for a link-local address without a zone.
pub(super) fn scopes() -> Vec<u32> {
    let scope = |local: LocalAddress| match local.ip {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => local.index,
        _ => None,
    };
    let mut scopes: Vec<u32> = LocalAddress::all().into_iter().filter_map(scope).collect();
    scopes.sort_unstable();
    scopes.dedup();
    scopes
}

/// Picks the first IPv4 and IPv6 address of the `default` interface, or else of the only one.
/// Link-local addresses do not count.
fn choose(local: &[LocalAddress], default: Option<&str>) -> Vec<IpAddr> {
    let all: Vec<&LocalAddress> = local.iter().filter(|local| local.is_routable()).collect();

    let sole_interface =
        all.first().filter(|first| all.iter().all(|local| local.interface == first.interface));
    let Some(chosen) = default.or_else(|| sole_interface.map(|local| &*local.interface)) else {
        return Vec::new();
    };

    let chosen_ips = || all.iter().filter(|local| local.interface == chosen).map(|local| local.ip);
    chosen_ips()
        .find(IpAddr::is_ipv4)
        .into_iter()
        .chain(chosen_ips().find(IpAddr::is_ipv6))
        .collect()
}

/// The interface with the default route for IPv4, on systems with `/proc/net/route`.
fn default_interface() -> Option<String> {
    default_route(&std::fs::read_to_string("/proc/net/route").ok()?)
}

/// Reads the routing table of Linux: `Iface Destination Gateway Flags RefCnt Use Metric Mask ...`.
fn default_route(table: &str) -> Option<String> {
    let routes = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, "00000000", _, _, _, _, metric, "00000000", ..] = fields[..] else {
            return None;
        };
        Some((metric.parse::<u32>().ok()?, interface.to_owned()))
    });
    routes.min().map(|(_, interface)| interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(interface: &str, ip: &str) -> LocalAddress {
        LocalAddress { interface: interface.into(), index: None, ip: ip.parse().unwrap() }
    }

    #[test]
    fn the_addresses_of_the_default_route_are_advertised() {
        // Both interfaces have a default route, and that of eth0 has the lower metric.
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\n\
                     wlan0\t00000000\t0102A8C0\t0003\t0\t0\t600\t00000000\t0\n\
                     eth0\t00000000\t0102000A\t0003\t0\t0\t100\t00000000\t0\n\
                     eth0\t0002000A\t00000000\t0001\t0\t0\t100\t00FFFFFF\t0\n";
        assert_eq!(default_route(table).as_deref(), Some("eth0"));

        let all = [
            local("docker0", "172.17.0.1"),
            local("eth0", "fe80::1"),
            local("eth0", "10.0.2.15"),
            local("eth0", "2001:db8::5"),
        ];
        let advertised: Vec<IpAddr> =
            ["10.0.2.15", "2001:db8::5"].map(|ip| ip.parse().unwrap()).into();

        assert_eq!(choose(&all, Some("eth0")), advertised);
        assert_eq!(choose(&all[1..], None), advertised);
        assert!(
            choose(&all, None).is_empty(),
            "two interfaces without a default route are ambiguous"
        );
    }
}
