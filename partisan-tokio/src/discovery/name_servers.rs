//! The name servers that DNS discovery asks, and whose response counts.
//!
//! The system's list often has an internal server and public ones as fallbacks, which deny every
//! internal name. Hickory asks several servers at once and accepts the first denial. Asking them in
//! turn fails too, because hickory has one deadline for all, which a silent server uses up. So each
//! of the system's servers gets a resolver of its own, all are asked at once, and the first answer
//! wins.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig,
    ResolverOpts,
};
use hickory_resolver::net::{DnsError, NetError, runtime::TokioRuntimeProvider};
use hickory_resolver::proto::op::ResponseCode;
use tokio::time::{Instant, timeout_at};

/// The longest wait for the other servers after a denial. A whole lookup may take 30 s.
const MAX_DENIAL_DELAY: Duration = Duration::from_secs(10);

/// The name servers for one lookup, which may consist of many queries.
#[derive(Clone)]
pub(super) struct NameServers<R = TokioResolver> {
    servers: Arc<[Server<R>]>,
    /// How long a denial waits for the answers of the other servers.
    denial_delay: Duration,
}

struct Server<R> {
    resolver: R,
    has_responded: AtomicBool,
    /// Whether a query has waited for this server in vain.
    has_timed_out: AtomicBool,
}

impl NameServers {
    /// The system's servers, with its search list and hosts file.
    pub(super) fn of_system() -> Result<Self, NetError> {
        let (mut config, mut options) = read_system_config()?;
        // As in the C library, the host's own domain applies only if there is no search list.
        if !config.search.is_empty() {
            config.domain = None;
        }
        options.use_hosts_file = ResolveHosts::Always;

        let resolvers = std::mem::take(&mut config.name_servers).into_iter().map(|server| {
            let mut config = config.clone();
            config.name_servers = vec![server];
            resolver(config, options.clone())
        });
        let resolvers = resolvers.collect::<Result<_, _>>()?;
        Ok(Self::new(resolvers, options.timeout.min(MAX_DENIAL_DELAY)))
    }

    /// The servers that the application has chosen. They count as equivalent, so one resolver asks
    /// them all, and any denial is final.
    pub(super) fn at(addresses: &[SocketAddr]) -> Result<Self, NetError> {
        let servers = addresses.iter().copied().map(server).collect();
        let mut options = ResolverOpts::default();
        options.use_hosts_file = ResolveHosts::Never;
        let resolver = resolver(ResolverConfig::from_name_servers(servers), options)?;
        Ok(Self::new(vec![resolver], Duration::ZERO))
    }
}

impl<R> NameServers<R> {
    fn new(resolvers: Vec<R>, denial_delay: Duration) -> Self {
        Self { servers: resolvers.into_iter().map(Server::new).collect(), denial_delay }
    }

    /// Sends a query to all servers, and returns the first answer. Without one, it returns the most
    /// informative error.
    pub(super) async fn ask<'a, T, F: Future<Output = Result<T, NetError>>>(
        &'a self,
        query: impl Fn(&'a R) -> F,
    ) -> Result<T, NetError> {
        let ask = |(index, server): (usize, &'a Server<R>)| {
            let response = query(&server.resolver);
            async move { (index, response.await) }
        };
        let mut responses: FuturesUnordered<_> = self.servers.iter().enumerate().map(ask).collect();
        let mut pending = Vec::from_iter(0..self.servers.len());
        let mut errors = Vec::new();
        let mut deadline = None;

        loop {
            let response = match deadline {
                None => responses.next().await,
                Some(_) if pending.iter().all(|index| self.servers[*index].is_silent()) => None,
                Some(deadline) => timeout_at(deadline, responses.next()).await.ok().flatten(),
            };
            let Some((index, response)) = response else { break };
            self.servers[index].on_response(response.as_ref().err());
            let error = match response {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if is_denial(&error) {
                deadline.get_or_insert_with(|| Instant::now() + self.denial_delay);
            }
            pending.retain(|other| *other != index);
            errors.push((index, error));
        }

        for index in pending {
            self.servers[index].on_response(Some(&NetError::Timeout));
        }
        let best = errors.into_iter().min_by_key(|(index, error)| (!is_denial(error), *index));
        Err(best.map_or(NetError::NoConnections, |(_, error)| error))
    }
}

impl<R> Server<R> {
    const fn new(resolver: R) -> Self {
        Self {
            resolver,
            has_responded: AtomicBool::new(false),
            has_timed_out: AtomicBool::new(false),
        }
    }

    fn on_response(&self, error: Option<&NetError>) {
        match error {
            None | Some(NetError::Dns(_)) => self.has_responded.store(true, Ordering::Relaxed),
            Some(NetError::Timeout) => self.has_timed_out.store(true, Ordering::Relaxed),
            Some(_) => {}
        }
    }

    /// A denial does not wait for a silent server, because an SRV name may have many targets that
    /// no longer exist. A server that stalls only on some names is not silent.
    fn is_silent(&self) -> bool {
        self.has_timed_out.load(Ordering::Relaxed) && !self.has_responded.load(Ordering::Relaxed)
    }
}

/// Whether a server says that the name or its records do not exist, or refuses to look.
fn is_denial(error: &NetError) -> bool {
    error.is_no_records_found()
        || matches!(error, NetError::Dns(DnsError::ResponseCode(ResponseCode::Refused)))
}

fn resolver(config: ResolverConfig, mut options: ResolverOpts) -> Result<TokioResolver, NetError> {
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    // Disable the cache, because discovery schedules the next lookup by the TTL itself.
    options.cache_size = 0;
    let provider = TokioRuntimeProvider::default();
    TokioResolver::builder_with_config(config, provider).with_options(options).build()
}

fn server(address: SocketAddr) -> NameServerConfig {
    let at = |mut connection: ConnectionConfig| {
        connection.port = address.port();
        connection
    };
    let connections = vec![at(ConnectionConfig::udp()), at(ConnectionConfig::tcp())];
    let trust_negative_responses = true;
    NameServerConfig::new(address.ip(), trust_negative_responses, connections)
}

/// Reads `resolv.conf`. As in the C library, the server is on this machine if the file lists none
/// or is missing.
#[cfg(all(unix, not(any(target_os = "android", target_vendor = "apple"))))]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    use std::io::ErrorKind::{NotFound, PermissionDenied};

    use hickory_resolver::system_conf::parse_resolv_conf;

    let text = match std::fs::read("/etc/resolv.conf") {
        Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => Vec::new(),
        read => read?,
    };
    // Hickory rejects a file without a server. Any other error occurs again.
    parse_resolv_conf(&text)
        .or_else(|_| parse_resolv_conf([&text[..], b"\nnameserver 127.0.0.1\n"].concat()))
}

#[cfg(not(all(unix, not(any(target_os = "android", target_vendor = "apple")))))]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    hickory_resolver::system_conf::read_system_conf().map_err(|error| error.to_string().into())
}

#[cfg(test)]
mod tests {
    use hickory_resolver::net::NoRecords;
    use hickory_resolver::proto::op::Query;
    use tokio::time::sleep_until;

    use super::*;

    const DELAY: Duration = Duration::from_secs(5);

    /// A server that responds after so many milliseconds.
    type Scripted = (u64, Result<(), NetError>);

    const SILENT: Scripted = (15_000, Err(NetError::Timeout));

    fn denies(code: ResponseCode) -> Scripted {
        let error = match code {
            ResponseCode::NXDomain | ResponseCode::NoError => {
                NoRecords::new(Query::new(), code).into()
            }
            _ => DnsError::ResponseCode(code).into(),
        };
        (1, Err(error))
    }

    /// The result of one query, and how many milliseconds it took.
    async fn ask(servers: &NameServers<Scripted>) -> (Result<(), NetError>, u128) {
        let began = Instant::now();
        let respond = async |(millis, response): &Scripted| {
            sleep_until(began + Duration::from_millis(*millis)).await;
            response.clone()
        };
        (servers.ask(respond).await, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_beats_every_faster_denial_and_waits_for_no_silent_server() {
        use ResponseCode::{NXDomain, NoError, Refused, ServFail};
        for code in [NXDomain, NoError, Refused, ServFail] {
            let mut servers = vec![(3_000, Ok(())), denies(code), SILENT];
            for _ in 0..servers.len() {
                servers.rotate_left(1);
                let outcome = ask(&NameServers::new(servers.clone(), DELAY)).await;
                assert!(matches!(outcome, (Ok(()), 3_000)), "{code}: {outcome:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_denial_of_a_lookup_waits_for_a_silent_server() {
        let servers = NameServers::new(vec![SILENT, denies(ResponseCode::NXDomain)], DELAY);
        for expected in [DELAY.as_millis() + 1, 1] {
            let (result, millis) = ask(&servers).await;
            assert!(result.unwrap_err().is_nx_domain());
            assert_eq!(millis, expected);
        }

        // A server that has answered another query is always awaited.
        servers.servers[0].on_response(None);
        assert_eq!(ask(&servers).await.1, DELAY.as_millis() + 1);
    }
}
