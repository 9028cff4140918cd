//! Binds listening sockets.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use partisan_proto::Address;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

use super::resolve::resolve;
use crate::types::error::{StartError, is_out_of_descriptors};

/// How many ports are tried to find one that is free for all records of a name.
const MAX_PORTS_TRIED: usize = 32;

/// Listens on all these addresses. For a host name, listens on all of its local addresses, with the
/// same port.
pub(crate) async fn bind(
    addresses: &[Address],
    backlog: usize,
) -> Result<Vec<TcpListener>, StartError> {
    let mut groups = Vec::new();
    for address in addresses {
        let found = resolve(address.clone()).await.unwrap_or_default();
        if found.is_empty() {
            check_descriptors(address)?;
            return Err(StartError::Unresolved { address: address.clone() });
        }
        groups.push((address, found));
    }
    let all: Vec<SocketAddr> = groups.iter().flat_map(|(_, found)| found.clone()).collect();

    let mut listeners = Vec::new();
    let mut bound_targets: Vec<SocketAddr> = Vec::new();
    for (address, mut found) in groups {
        // The records of a name may repeat an address that is also in the list.
        found.retain(|target| address.port == 0 || !bound_targets.contains(target));
        if found.is_empty() {
            continue;
        }
        bound_targets.extend(&found);

        // The addresses that may share a port with this group. A port chosen by the operating
        // system is shared only within the group.
        let others = if address.port == 0 { &found } else { &all };
        let bound = bind_group(&found, others, backlog);
        listeners.extend(bound.map_err(|error| match error.kind() {
            ErrorKind::AddrInUse => StartError::AddressInUse { address: address.clone() },
            _ => StartError::Bind { address: address.clone(), error },
        })?);
    }
    Ok(listeners)
}

/// Fails if no file descriptor is free. A lookup of names or interfaces then finds nothing, and
/// does not say why.
pub(super) fn check_descriptors(address: &Address) -> Result<(), StartError> {
    match TcpSocket::new_v4() {
        Err(error) if is_out_of_descriptors(&error) => {
            Err(StartError::Bind { address: address.clone(), error })
        }
        _ => Ok(()),
    }
}

/// Binds all local `targets` to the same port. Fails if none can be bound or the port is in use.
fn bind_group(
    targets: &[SocketAddr],
    others: &[SocketAddr],
    backlog: usize,
) -> io::Result<Vec<TcpListener>> {
    let mut tries = 0;
    loop {
        tries += 1;
        let mut listeners: Vec<TcpListener> = Vec::new();
        let mut last_error = None;
        for target in targets {
            let mut target = *target;
            let is_any_port = target.port() == 0;
            // With port 0, the first bind chooses the port for all other targets.
            if is_any_port && let Some(first) = listeners.first() {
                target.set_port(first.local_addr()?.port());
            }

            // An IPv6 socket also occupies the IPv4 port, unless `IPV6_V6ONLY` is set.
            let shares_port = |other: &SocketAddr| other.port() == target.port() || is_any_port;
            let only_v6 = others.iter().any(|other| other.is_ipv4() && shares_port(other));
            match bind_socket(target, only_v6, backlog) {
                Ok(listener) => listeners.push(listener),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    last_error = Some(error);
                    listeners.clear();
                    break;
                }
                // A name may have records of other machines, or of an address family that is
                // disabled.
                Err(error) => last_error = Some(error),
            }
        }

        let error = match last_error {
            Some(error) if listeners.is_empty() => error,
            _ => return Ok(listeners),
        };

        // A port that was free for the first target may be in use for another one.
        let can_try_another_port = targets.len() > 1
            && targets[0].port() == 0
            && error.kind() == ErrorKind::AddrInUse
            && tries < MAX_PORTS_TRIED;
        if !can_try_another_port {
            return Err(error);
        }
    }
}

pub(crate) fn bind_socket(
    target: SocketAddr,
    only_v6: bool,
    backlog: usize,
) -> io::Result<TcpListener> {
    let socket = match target {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // The default differs between hosts. OpenBSD refuses to clear the option, and accepts only IPv6.
    if target.is_ipv6() && (only_v6 || !cfg!(target_os = "openbsd")) {
        SockRef::from(&socket).set_only_v6(only_v6)?;
    }
    // On other systems this option would let two programs share a port.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    socket.bind(target)?;
    socket.listen(u32::try_from(backlog).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use partisan_test_features::skip_test;

    use super::*;

    fn targets(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn both_families_share_one_port() {
        if std::net::TcpListener::bind("[::1]:0").is_err() {
            return skip_test("this machine has no IPv6");
        }
        for texts in [["127.0.0.1:0", "[::1]:0"], ["[::]:0", "0.0.0.0:0"]] {
            let found = targets(&texts);
            let listeners = bind_group(&found, &found, 16).unwrap();
            let ports: Vec<u16> =
                listeners.iter().map(|listener| listener.local_addr().unwrap().port()).collect();
            assert_eq!(ports, [ports[0]; 2]);
            drop(listeners);

            // The same with a list of addresses that has a fixed port.
            let texts = texts.map(|text| text.replace(":0", &format!(":{}", ports[0])));
            let all: Vec<Address> = texts.iter().map(|text| text.parse().unwrap()).collect();
            assert_eq!(bind(&all, 16).await.unwrap().len(), 2);
        }
    }

    #[tokio::test]
    async fn records_of_other_machines_are_skipped() {
        let found = targets(&["192.0.2.77:0", "127.0.0.1:0"]);
        assert_eq!(bind_group(&found, &found, 16).unwrap().len(), 1);
        assert!(bind_group(&found[..1], &found[..1], 16).is_err());
    }
}
