//! DNS-based discovery.
//!
//! Host names go through the system resolver (`getaddrinfo`), as they do for dialing, because only
//! the system knows its hosts file, search list and other sources. It returns no TTL, so getting
//! that costs a second query.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RData, Record};
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::Host;
use partisan_proto::{Address, Contact};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::name_servers::{FALLBACK_DELAY, NameServers};
use super::{Discover, Discovering, DiscoveryError, Found, MAX_FOUND};
use crate::io::network::records::Records;
use crate::io::network::resolve::resolve;

/// The maximum number of concurrent lookups for the targets of one SRV name.
const MAX_LOOKUPS: usize = 16;
/// The timeout for the extra TTL query that follows a lookup through the system resolver. It leaves time for a
/// second server if the first is silent.
const TTL_QUERY_TIMEOUT: Duration = FALLBACK_DELAY.saturating_add(Duration::from_millis(500));

/// Discovers nodes through DNS: from the addresses of a host name, or from SRV records.
///
/// A host name resolves as it does for every other program on the machine (`getent ahosts`), unless
/// you set [`Dns::resolvers`]. The name is looked up again when its records' TTL expires, but at
/// least once per [`Dns::every`] interval.
///
/// For SRV records and TTLs, the system's name servers are asked in order. The next one hears the name only after
/// a failure, a denial or a second of silence, and the first answer wins. A denial counts only if no other server
/// answers within the resolver's timeout. But if the server that returned an SRV record does not know its target,
/// the others get only 100 ms.
///
/// The resolver's timeout is 5 s by default, so a public fallback server cannot hide an internal name. The server that
/// returned an SRV record also decides the address of its host: the node waits up to 1 s for it before it takes another
/// one's answer, so a public server's wildcard does not override an internal address. If `resolv.conf` lists no server,
/// the node asks `127.0.0.1`.
///
/// End an SRV name with a dot if it exists in several search domains. Without the dot, the node tries
/// the domains in order on each server. It also asks a server for the next domain if that server is
/// still silent 100 ms after another one's denial. Another server's failure, such as SERVFAIL, does
/// not have that effect. An answer for a later domain waits only 1 s for the earlier domains, so it
/// can win over a slow answer for an earlier one.
///
/// These queries follow the `resolv.conf` options `ndots`, `timeout`, `attempts`, `edns0` and
/// `use-vc`. Unlike the C library, they have two limits:
///
/// - They ignore the zone of a name server's address, such as `%eth0`, so they may not reach a
///   link-local server. Give [`Dns::resolvers`] another address of that server.
/// - They ignore the environment variables `LOCALDOMAIN` and `RES_OPTIONS`. Write the SRV name in
///   full, and put options into `resolv.conf`.
#[derive(Clone, Debug)]
pub struct Dns {
    records: Records,
    resolvers: Vec<SocketAddr>,
    every: Duration,
}

impl Dns {
    /// All addresses of a host name, each with the given port.
    ///
    /// # Errors
    /// [`DiscoveryError::BadName`] if the address has an IP address in place of the name.
    pub fn host(address: &Address) -> Result<Self, DiscoveryError> {
        Records::host(address).map(Self::new)
    }

    /// All hosts and ports of a service (RFC 2782), such as `_partisan._tcp.store.example`.
    ///
    /// # Errors
    /// [`DiscoveryError::BadService`].
    pub fn service(name: &str) -> Result<Self, DiscoveryError> {
        Records::service(name).map(Self::new)
    }

    const fn new(records: Records) -> Self {
        Self { records, resolvers: Vec::new(), every: Duration::from_secs(10) }
    }

    /// Queries these resolvers instead of the system's. Names are then treated as fully qualified:
    /// no search domain is appended.
    ///
    /// All of them must know the name, because a denial from any of them is final.
    #[must_use]
    pub fn resolvers(mut self, resolvers: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.resolvers = resolvers.into_iter().collect();
        self
    }

    /// Sets the maximum interval between lookups. Default 10 s.
    #[must_use]
    pub const fn every(mut self, interval: Duration) -> Self {
        self.every = interval;
        self
    }

    /// Returns the addresses and their TTL, or a readable error message.
    async fn find(&self) -> Result<Answer, String> {
        match &self.records {
            Records::Host(name, port) if self.resolvers.is_empty() => {
                self.query_system(name, *port).await
            }
            _ => self.query_resolvers().await.map_err(|error| reason(&error)),
        }
    }

    async fn query_resolvers(&self) -> Result<Answer, NetError> {
        // Each lookup reads the system's configuration again, because it may change.
        let servers = match &self.resolvers[..] {
            [] => NameServers::of_system().await?,
            addresses => NameServers::at(addresses)?,
        };
        match &self.records {
            Records::Host(name, port) => addresses(&servers, name, *port).await,
            Records::Service(name) => services(&servers, name).await,
        }
    }

    /// Resolves the name with the system resolver. That returns no TTL, so the TTL comes from a
    /// direct DNS query, provided that the query returns the same addresses.
    async fn query_system(&self, name: &str, port: u16) -> Result<Answer, String> {
        let address = Address { host: Host::Name(name.into()), port };
        let found = resolve(address).await.map_err(|error| error.to_string())?;
        let found: OrderedSet<SocketAddr> = found.into_iter().collect();
        // Without a listed server, the name is probably from the hosts file, and nothing would answer.
        let Some(servers) = NameServers::of_system().await.ok().filter(|it| !it.is_fallback) else {
            return Ok((found, self.every));
        };
        let servers = servers.with_short_wait();
        let ttl = match timeout(TTL_QUERY_TIMEOUT, addresses(&servers, name, port)).await {
            Ok(Ok((recorded, ttl))) if recorded == found => ttl,
            _ => self.every,
        };
        Ok((found, ttl))
    }
}

impl Discover for Dns {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async move {
            let (addresses, ttl) = self.find().await.map_err(|reason| {
                let (Records::Host(name, _) | Records::Service(name)) = self.records.clone();
                DiscoveryError::Lookup { name, reason }
            })?;
            let contacts = addresses.into_iter().map(|address| Contact::at(address.into()));
            Ok(Found { contacts: contacts.collect(), again: ttl.min(self.every) })
        })
    }

    fn name(&self) -> String {
        match &self.records {
            Records::Host(name, port) => format!("dns:{name}:{port}"),
            Records::Service(name) => format!("srv:{name}"),
        }
    }
}

type Answer = (OrderedSet<SocketAddr>, Duration);

async fn addresses(servers: &NameServers, name: &str, port: u16) -> Result<Answer, NetError> {
    let name = Name::from_str_relaxed(name)?;
    let found = servers.ask(name, TokioResolver::lookup_ip).await?;
    let addresses = found.iter().map(|ip| SocketAddr::new(ip, port)).collect();
    Ok((addresses, min_ttl(found.as_lookup().answers())))
}

async fn services(servers: &NameServers, name: &str) -> Result<Answer, NetError> {
    let name = Name::from_str_relaxed(name)?;
    let found = servers.ask(name, TokioResolver::srv_lookup).await?;
    let target = |record: &Record| match &record.data {
        // A target of "." means that the service is not available (RFC 2782).
        RData::SRV(service) if !service.target.is_root() && service.port != 0 => {
            Some((service.target.clone(), service.port))
        }
        _ => None,
    };
    let targets: OrderedSet<(Name, u16)> =
        found.answers().iter().filter_map(target).take(MAX_FOUND).collect();

    // Most servers include the targets' addresses in the additional section.
    let mut glue: OrderedMap<&Name, Vec<(IpAddr, u32)>> = OrderedMap::new();
    for record in found.additionals() {
        if let Some(ip) = record.data.ip_addr() {
            glue.entry(&record.name).or_default().push((ip, record.ttl));
        }
    }

    let mut addresses = OrderedSet::new();
    let mut ttl = min_ttl(found.answers());
    let mut lookups = JoinSet::new();
    let mut last_error = None;
    let mut targets = targets.into_iter();
    // Resolve the other targets, with at most `MAX_LOOKUPS` lookups in flight.
    loop {
        while lookups.len() < MAX_LOOKUPS
            && let Some((target, port)) = targets.next()
        {
            if let Some(records) = glue.get(&target) {
                for &(ip, seconds) in records {
                    addresses.insert(SocketAddr::new(ip, port));
                    ttl = ttl.min(Duration::from_secs(seconds.into()));
                }
                continue;
            }
            let servers = servers.clone();
            lookups.spawn(async move { self::addresses(&servers, &target.to_ascii(), port).await });
        }

        match lookups.join_next().await {
            Some(Ok(Ok((found, target_ttl)))) => {
                addresses.extend(found);
                ttl = ttl.min(target_ttl);
            }
            Some(Ok(Err(error))) => last_error = Some(error),
            // The lookup task has panicked or was canceled.
            Some(Err(_)) => {}
            None => break,
        }
    }

    // A partial result is a success, so that one bad target does not hide the others.
    match last_error {
        Some(error) if addresses.is_empty() => Err(error),
        _ => Ok((addresses, ttl)),
    }
}

fn min_ttl(records: &[Record]) -> Duration {
    let shortest = records.iter().map(|record| record.ttl).min();
    Duration::from_secs(shortest.unwrap_or(0).into())
}

/// A readable message for a failed lookup.
fn reason(error: &NetError) -> String {
    match error {
        NetError::Timeout => "no resolver answered in time".into(),
        error if error.is_nx_domain() => "the name does not exist".into(),
        error if error.is_no_records_found() => "the name has no such records".into(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_before_they_are_looked_up() {
        let host = |text: &str| Dns::host(&text.parse().unwrap());
        assert_eq!(host("my_store.default:9000").unwrap().name(), "dns:my_store.default:9000");
        for wrong in ["10.0.0.1:9000", "store:0", "a..b:9000"] {
            let error = host(wrong).unwrap_err().to_string();
            assert!(error.contains(wrong), "{error}");
        }

        assert!(Dns::service("_partisan._tcp.store.example").is_ok());
        for wrong in ["store.example", "_partisan._tcp", "_partisan.store.example", "", "_._.a"] {
            assert!(Dns::service(wrong).is_err(), "{wrong}");
        }
    }
}
