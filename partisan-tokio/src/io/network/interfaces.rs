//! The local network interfaces: which addresses to advertise, and which scope IDs to try for
//! link-local peers.

use std::net::IpAddr;

use crate::types::local_address::LocalAddress;

/// The addresses at which other machines reach this one, one for each address family. They belong
/// to the interface with the default route, or else to the only interface. Empty when there are
/// several interfaces and no default route.
pub(crate) fn reachable() -> Vec<IpAddr> {
    // Other systems than Linux have no such file.
    let table = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    choose(&LocalAddress::all(), &default_routes(&table))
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

/// Picks the first IPv4 and IPv6 address of the first of the `defaults` that has one, or else of
/// the only interface. Link-local addresses do not count.
fn choose(local: &[LocalAddress], defaults: &[&str]) -> Vec<IpAddr> {
    let all: Vec<&LocalAddress> = local.iter().filter(|local| local.is_routable()).collect();

    // An `unreachable`, `prohibit` or `blackhole` route has the interface `*`, and so no address.
    let default = defaults.iter().copied().find(|name| all.iter().any(|it| it.interface == *name));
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

/// The interfaces of the default routes for IPv4, the preferred one first. `table` is the routing
/// table of Linux: `Iface Destination Gateway Flags RefCnt Use Metric Mask ...`.
fn default_routes(table: &str) -> Vec<&str> {
    let routes = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, "00000000", _, _, _, _, metric, "00000000", ..] = fields[..] else {
            return None;
        };
        Some((metric.parse::<u32>().ok()?, interface))
    });
    let mut routes = Vec::from_iter(routes);
    routes.sort_unstable();
    routes.into_iter().map(|(_, interface)| interface).collect()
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
        assert_eq!(default_routes(table), ["eth0", "wlan0"]);

        let all = [
            local("docker0", "172.17.0.1"),
            local("eth0", "fe80::1"),
            local("eth0", "10.0.2.15"),
            local("eth0", "2001:db8::5"),
        ];
        let advertised: Vec<IpAddr> =
            ["10.0.2.15", "2001:db8::5"].map(|ip| ip.parse().unwrap()).into();

        assert_eq!(choose(&all, &["eth0"]), advertised);
        assert_eq!(choose(&all[1..], &[]), advertised);
        assert!(
            choose(&all, &[]).is_empty(),
            "two interfaces without a default route are ambiguous"
        );
    }

    #[test]
    fn a_default_route_without_an_address_is_skipped() {
        // The routes `unreachable default`, `blackhole default metric 5` and `default dev lo metric 6`.
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\n\
                     *\t00000000\t00000000\t0201\t0\t0\t0\t00000000\t0\n\
                     *\t00000000\t00000000\t0001\t0\t0\t5\t00000000\t0\n\
                     lo\t00000000\t00000000\t0001\t0\t0\t6\t00000000\t0\n";
        let all = [local("docker0", "172.17.0.1"), local("eth0", "10.0.2.15")];
        assert_eq!(choose(&all[1..], &default_routes(table)), [all[1].ip]);
        assert!(choose(&all, &default_routes(table)).is_empty());

        let table = format!("{table}eth0\t00000000\t0102000A\t0003\t0\t0\t100\t00000000\t0\n");
        assert_eq!(choose(&all, &default_routes(&table)), [all[1].ip]);
    }
}
