//! The addresses of this machine's network interfaces.

use std::fmt;
use std::net::IpAddr;

/// An address of an interface that is up and not the loopback interface.
#[derive(Clone, Debug)]
pub(crate) struct LocalAddress {
    pub(crate) interface: String,
    /// The interface index, which is also the IPv6 scope ID.
    pub(crate) index: Option<u32>,
    pub(crate) ip: IpAddr,
}

impl LocalAddress {
    /// Empty if the system does not tell.
    pub(crate) fn all() -> Vec<Self> {
        let all = if_addrs::get_if_addrs().unwrap_or_default();
        // The loopback interface can have other addresses too, such as that of a load balancer.
        let is_loopback =
            |index| all.iter().any(|found| found.index == index && found.is_loopback());
        let used = all.iter().filter(|found| found.is_oper_up() && !is_loopback(found.index));
        used.map(|found| Self { interface: found.name.clone(), index: found.index, ip: found.ip() })
            .collect()
    }

    /// Whether it is not link-local.
    pub(crate) const fn is_routable(&self) -> bool {
        match self.ip {
            IpAddr::V4(ip) => !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_unicast_link_local(),
        }
    }
}

impl fmt::Display for LocalAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.ip, self.interface)
    }
}
