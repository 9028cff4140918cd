//! The name servers that DNS discovery asks, and whose response counts.
//!
//! The system's list often has an internal server and public ones as fallbacks, which deny every
//! internal name, and should not hear it. Hickory asks several servers at once and accepts the first denial.
//! It also has one deadline for all, which a silent server uses up. So each of the system's servers gets a
//! resolver of its own. They are asked in order: the next one after a failure, a denial or [`FALLBACK_DELAY`].
//! The queries stay open, and the first answer wins.
//!
//! This module also walks the search list, because an internal server may stall on a name outside
//! its zone, and hickory would not ask it for the next one in time. An answer waits a moment for
//! the names that come earlier in that list. The address of an SRV target also waits for the server
//! that named the target, because a public server may have a wildcard for the domain.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig,
    ResolverOpts,
};
use hickory_resolver::net::{DnsError, NetError, runtime::TokioRuntimeProvider};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::Name;
use tokio::time::{Instant, timeout_at};

use super::hosts_file;

/// The longest wait for the other servers after a denial. A whole lookup may take 30 s.
const MAX_DENIAL_DELAY: Duration = Duration::from_secs(10);
/// The shortest timeout of a query. The C library also waits this long with `options timeout:0`.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a server is silent before the next one is asked too.
pub(super) const FALLBACK_DELAY: Duration = Duration::from_secs(1);
/// How long a server may lag behind another's denial, where that denial is probably right.
const GRACE: Duration = Duration::from_millis(100);
/// How long an answer usually waits for the open queries of a better [`Rank`].
const BETTER_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The name servers for one lookup, which may consist of many queries.
#[derive(Clone)]
pub(super) struct NameServers<R = TokioResolver> {
    resolvers: Arc<[R]>,
    /// How long a denial waits for the answers of the other servers.
    denial_delay: Duration,
    /// How long an answer waits for the open queries of a better rank.
    better_answer_timeout: Duration,
    search: Vec<Name>,
    /// A name with at least this many dots is tried as it is before the search list.
    ndots: usize,
    /// Whether the system lists no server, so that the only one is 127.0.0.1.
    pub(super) is_fallback: bool,
    /// The server that gave the lookup's first answer, and so named the targets of an SRV name.
    source: Arc<OnceLock<usize>>,
}

/// The precedence of a query's answer. The lowest wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The position of its name in the search list.
    candidate: usize,
    /// Whether another server has given the lookup's first answer.
    is_secondhand: bool,
}

impl NameServers {
    /// The system's servers, with its search list and hosts file.
    pub(super) async fn of_system() -> Result<Self, NetError> {
        let (mut config, mut options, is_fallback) = read_system_config()?;
        // As in the C library, the host's own domain applies only if there is no search list.
        let mut search = std::mem::take(&mut config.search);
        if search.is_empty() {
            search.extend(config.domain.take());
        }
        options.use_hosts_file = ResolveHosts::Never;
        options.timeout = options.timeout.max(MIN_TIMEOUT);
        let hosts = hosts_file::read().await?;

        let resolvers = std::mem::take(&mut config.name_servers).into_iter().map(|server| {
            let mut config = config.clone();
            config.name_servers = vec![server];
            let mut resolver = resolver(config, options.clone())?;
            resolver.set_hosts(Arc::clone(&hosts));
            Ok(resolver)
        });
        let resolvers = resolvers.collect::<Result<_, NetError>>()?;
        let servers = Self::new(resolvers, options.timeout.min(MAX_DENIAL_DELAY));
        Ok(Self { search, ndots: options.ndots, is_fallback, ..servers })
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
        Self {
            resolvers: resolvers.into(),
            denial_delay,
            better_answer_timeout: BETTER_ANSWER_TIMEOUT,
            search: Vec::new(),
            ndots: 0,
            is_fallback: false,
            source: Arc::default(),
        }
    }

    /// Shortens the wait for earlier names, for a caller with a short deadline that verifies the answer.
    pub(super) fn with_short_wait(self) -> Self {
        Self { better_answer_timeout: GRACE, ..self }
    }

    /// The fully qualified names that `name` may stand for, in the order of the C library.
    fn candidates(&self, mut name: Name) -> Vec<Name> {
        if name.is_fqdn() {
            return vec![name];
        }
        let expand = |domain| name.clone().append_domain(domain).ok();
        let mut names = Vec::from_iter(self.search.iter().filter_map(expand));
        let is_first = usize::from(name.num_labels()) > self.ndots || name.is_localhost();
        name.set_fqdn(true);
        names.insert(if is_first { 0 } else { names.len() }, name);
        names
    }

    /// Sends a query to the servers in order, and returns the first answer. Without one, it returns the most
    /// informative error.
    ///
    /// Each server is asked for the next candidate once it has failed on the current one, or `GRACE`
    /// after another server has denied it. Its earlier queries stay open, and their answers take precedence.
    pub(super) async fn ask<'a, T, F: Future<Output = Result<T, NetError>>>(
        &'a self,
        name: Name,
        query: impl Fn(&'a R, Name) -> F,
    ) -> Result<T, NetError> {
        let names = self.candidates(name);
        let last = names.len() - 1;
        let send = |server: usize, candidate: usize| {
            let response = query(&self.resolvers[server], names[candidate].clone());
            async move { (server, candidate, response.await) }
        };
        // The servers that have not heard the name yet, and when the first of them does.
        let (mut unasked, mut fallback_at) = (self.order(), Instant::now());
        let mut responses = FuturesUnordered::new();
        // The latest candidate of each server that was asked, and when it was sent.
        let mut latest: Vec<Option<(usize, Instant)>> = vec![None; self.resolvers.len()];
        let mut denied_at: Vec<Option<Instant>> = vec![None; last];
        let mut errors = Vec::new();
        // The rank of each open query, and the answer with the best rank so far.
        let mut open = Vec::new();
        let mut best: Option<(Rank, usize, T)> = None;
        let mut deadline = self.is_fallback.then(|| Instant::now() + self.denial_delay);

        while best.as_ref().is_none_or(|(first, ..)| open.iter().any(|other| other < first)) {
            let fallback =
                unasked.front().filter(|_| best.is_none()).map(|it| (fallback_at, Some(*it)));
            let others = fallback.into_iter().chain(deadline.map(|at| (at, None)));
            let response = match skips(&latest, &denied_at).chain(others).min() {
                Some((_, Some(server))) if responses.is_empty() => Err(Some(server)),
                Some((at, lagging)) => timeout_at(at, responses.next()).await.map_err(|_| lagging),
                None => Ok(responses.next().await),
            };
            if let Ok(Some((server, candidate, result))) = &response {
                let index = open.iter().position(|it| *it == self.rank(*server, *candidate));
                _ = index.map(|index| open.swap_remove(index));
                // A denial of an earlier candidate is usual, and says nothing about the server.
                if matches!(result, Err(error) if *candidate == last || !is_denial(error)) {
                    fallback_at = Instant::now();
                }
            }

            let server = match response {
                Ok(None) | Err(None) => break,
                Err(Some(lagging)) => lagging,
                Ok(Some((server, candidate, Ok(answer)))) => {
                    let timeout = Instant::now() + self.better_answer_timeout;
                    deadline = Some(deadline.map_or(timeout, |at| at.min(timeout)));
                    let rank = self.rank(server, candidate);
                    best.take_if(|(first, ..)| rank < *first);
                    best.get_or_insert((rank, server, answer));
                    continue;
                }
                Ok(Some((server, candidate, Err(error)))) if candidate == last => {
                    deadline =
                        deadline.into_iter().chain(self.deadline_after(server, &error)).min();
                    errors.push((server, error));
                    continue;
                }
                Ok(Some((server, candidate, Err(error)))) => {
                    denied_at[candidate] =
                        denied_at[candidate].or_else(|| is_denial(&error).then(Instant::now));
                    if latest[server].is_some_and(|(latest, _)| candidate < latest) {
                        continue;
                    }
                    server
                }
            };
            if unasked.front() == Some(&server) {
                unasked.pop_front();
                fallback_at = Instant::now() + FALLBACK_DELAY;
            }
            let next = latest[server].map_or(0, |(candidate, _)| candidate + 1);
            latest[server] = Some((next, Instant::now()));
            open.push(self.rank(server, next));
            responses.push(send(server, next));
        }

        let Some((_, server, answer)) = best else { return Err(self.best_error(errors)) };
        _ = self.source.set(server);
        Ok(answer)
    }

    /// The order in which the servers are asked. The one that has named an SRV target is first for its address.
    fn order(&self) -> VecDeque<usize> {
        let mut servers = Vec::from_iter(0..self.resolvers.len());
        servers.sort_by_key(|server| self.rank(*server, 0));
        servers.into()
    }

    fn rank(&self, server: usize, candidate: usize) -> Rank {
        Rank { candidate, is_secondhand: self.source.get().is_some_and(|source| *source != server) }
    }

    /// When to stop waiting for the other servers after this error. A target that the source of its
    /// SRV record does not know is probably stale, and must not delay every lookup.
    fn deadline_after(&self, server: usize, error: &NetError) -> Option<Instant> {
        let is_stale = error.is_no_records_found() && self.source.get() == Some(&server);
        let delay = if is_stale { GRACE } else { self.denial_delay };
        is_denial(error).then(|| Instant::now() + delay)
    }

    fn best_error(&self, errors: Vec<(usize, NetError)>) -> NetError {
        let best = errors.into_iter().min_by_key(|(server, error)| (!is_denial(error), *server));
        match best {
            Some((_, error)) if !self.is_fallback || matches!(error, NetError::Dns(_)) => error,
            _ if self.is_fallback => {
                "/etc/resolv.conf lists no name server, and none answered at 127.0.0.1".into()
            }
            _ => NetError::NoConnections,
        }
    }
}

/// When each server is asked for its next candidate, because another one has denied its latest.
fn skips(
    latest: &[Option<(usize, Instant)>],
    denied_at: &[Option<Instant>],
) -> impl Iterator<Item = (Instant, Option<usize>)> {
    latest.iter().enumerate().filter_map(|(server, latest)| {
        let (candidate, sent_at) = (*latest)?;
        Some(((*denied_at.get(candidate)?)?.max(sent_at) + GRACE, Some(server)))
    })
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
/// or is missing. The flag tells whether that is so.
#[cfg(all(unix, not(any(target_os = "android", target_vendor = "apple"))))]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts, bool), NetError> {
    use std::io::ErrorKind::{NotFound, PermissionDenied};

    use hickory_resolver::system_conf::parse_resolv_conf;

    let text = match std::fs::read("/etc/resolv.conf") {
        Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => Vec::new(),
        read => read?,
    };
    // Hickory rejects a file without a server. Any other error occurs again.
    let parsed = parse_resolv_conf(&text);
    let is_fallback = parsed.is_err();
    let (mut config, options) =
        parsed.or_else(|_| parse_resolv_conf([&text[..], b"\nnameserver 127.0.0.1\n"].concat()))?;

    // Hickory ignores this option, which asks for TCP alone.
    if resolv_conf::Config::parse_with_errors(&text).0.use_vc {
        for server in &mut config.name_servers {
            server.connections = vec![ConnectionConfig::tcp()];
        }
    }
    Ok((config, options, is_fallback))
}

#[cfg(not(all(unix, not(any(target_os = "android", target_vendor = "apple")))))]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts, bool), NetError> {
    let read = hickory_resolver::system_conf::read_system_conf();
    let (config, options) = read.map_err(|error| error.to_string())?;
    Ok((config, options, false))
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
        let respond = async |(millis, response): &Scripted, _| {
            sleep_until(began + Duration::from_millis(*millis)).await;
            response.clone()
        };
        (servers.ask(Name::root(), respond).await, began.elapsed().as_millis())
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
    async fn only_a_denial_by_the_source_does_not_wait_long_for_a_silent_server() {
        let late = FALLBACK_DELAY + DELAY;
        for (source, delay) in [(None, late), (Some(0), late), (Some(1), GRACE)] {
            let servers = NameServers::new(vec![SILENT, denies(ResponseCode::NXDomain)], DELAY);
            _ = source.map(|server| servers.source.set(server));
            let (result, millis) = ask(&servers).await;
            assert!(result.unwrap_err().is_nx_domain());
            assert!((delay.as_millis()..=delay.as_millis() + 1).contains(&millis), "{millis}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_stalls_on_one_candidate_is_asked_for_the_next() {
        let denial = || denies(ResponseCode::NXDomain);
        let longest = (GRACE + BETTER_ANSWER_TIMEOUT).as_millis();
        // The internal server's responses for `a.` and `a.corp.`, which of them wins, and when.
        let cases = [
            ([SILENT, (1, Ok(()))], "a.corp.", longest + 3),
            ([(300, Ok(())), (1, Ok(()))], "a.", 302),
            ([(50, Ok(())), (1, Ok(()))], "a.", 52),
            ([(3_000, Ok(())), denial()], "a.", 3_002),
        ];
        for (internal, winner, millis) in cases {
            let mut servers = NameServers::new(vec![[denial(), denial()], internal], DELAY);
            servers.search = vec!["corp".parse().unwrap()];
            let respond = async |script: &[Scripted; 2], name: Name| {
                let (millis, response) = script[usize::from(name.num_labels()) - 1].clone();
                sleep_until(Instant::now() + Duration::from_millis(millis)).await;
                response.map(|()| name.to_ascii())
            };
            let began = Instant::now();
            assert_eq!(servers.ask("a".parse().unwrap(), respond).await.unwrap(), winner);
            assert_eq!(began.elapsed().as_millis(), millis);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_denial_hastens_other_servers_to_the_next_candidate() {
        use ResponseCode::{NXDomain, Refused, ServFail};
        let timeout = (1, Err(NetError::Timeout));
        for (response, winner) in [
            (denies(ServFail), "a."),
            (timeout, "a."),
            (denies(NXDomain), "a.corp."),
            (denies(Refused), "a.corp."),
        ] {
            let slow_at_first = [(3_000, Ok(())), (1, Ok(()))];
            let mut servers =
                NameServers::new(vec![slow_at_first, [response.clone(), response]], DELAY);
            servers.search = vec!["corp".parse().unwrap()];
            let respond = async |script: &[Scripted; 2], name: Name| {
                let (millis, response) = script[usize::from(name.num_labels()) - 1].clone();
                sleep_until(Instant::now() + Duration::from_millis(millis)).await;
                response.map(|()| name.to_ascii())
            };
            assert_eq!(servers.ask("a".parse().unwrap(), respond).await.unwrap(), winner);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_of_a_target_waits_a_second_for_the_server_that_named_it() {
        // The response of that server, whose answer wins, and when.
        for (response, winner, millis) in [
            ((25, Ok(())), "source", 25),
            (SILENT, "public", (FALLBACK_DELAY + BETTER_ANSWER_TIMEOUT).as_millis()),
            (denies(ResponseCode::NXDomain), "public", 2),
        ] {
            let servers =
                NameServers::new(vec![("public", (2, Ok(()))), ("source", response)], DELAY);
            servers.source.set(1).unwrap();
            let began = Instant::now();
            let respond = async |(name, (millis, response)): &(&'static str, Scripted), _| {
                sleep_until(began + Duration::from_millis(*millis)).await;
                response.clone().map(|()| *name)
            };
            assert_eq!(servers.ask(Name::root(), respond).await.unwrap(), winner);
            assert_eq!(began.elapsed().as_millis(), millis);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_wait_leaves_time_for_a_ttl_beside_a_silent_server() {
        let working = [denies(ResponseCode::NXDomain), (1, Ok(()))];
        let mut servers = NameServers::new(vec![[SILENT; 2], working], DELAY).with_short_wait();
        servers.search = vec!["corp".parse().unwrap()];
        let respond = async |script: &[Scripted; 2], name: Name| {
            let (millis, response) = script[usize::from(name.num_labels()) - 1].clone();
            sleep_until(Instant::now() + Duration::from_millis(millis)).await;
            response
        };

        let began = Instant::now();
        servers.ask("a".parse().unwrap(), respond).await.unwrap();
        assert_eq!(began.elapsed().as_millis(), (FALLBACK_DELAY + GRACE).as_millis() + 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_server_hears_a_name_only_after_a_failure_a_denial_or_a_delay() {
        use ResponseCode::{NXDomain, ServFail};
        let answer = || (900, Ok(()));
        // The first server's responses for `a.` and `a.corp.`, and when the second one is asked.
        for (first, asked_at) in [
            ([answer(), answer()], None),
            ([denies(NXDomain), answer()], None),
            ([denies(NXDomain), denies(NXDomain)], Some(2)),
            ([denies(ServFail), SILENT], Some(1)),
            ([SILENT, SILENT], Some(FALLBACK_DELAY.as_millis())),
        ] {
            let mut servers = NameServers::new(vec![Some(first), None], DELAY);
            servers.search = vec!["corp".parse().unwrap()];
            let began = Instant::now();
            let heard_at = OnceLock::new();
            let respond = async |script: &Option<[Scripted; 2]>, name: Name| {
                let Some(script) = script else {
                    return Ok(_ = heard_at.set(began.elapsed().as_millis()));
                };
                let (millis, response) = script[usize::from(name.num_labels()) - 1].clone();
                sleep_until(Instant::now() + Duration::from_millis(millis)).await;
                response
            };
            servers.ask("a".parse().unwrap(), respond).await.unwrap();
            assert_eq!(heard_at.get().copied(), asked_at);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_fallback_is_named_in_the_error() {
        let servers = NameServers { is_fallback: true, ..NameServers::new(vec![SILENT], DELAY) };
        let (result, millis) = ask(&servers).await;
        assert!(result.unwrap_err().to_string().contains("lists no name server"));
        assert_eq!(millis, DELAY.as_millis());
    }
}
