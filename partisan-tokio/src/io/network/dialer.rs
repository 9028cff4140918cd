//! Happy Eyeballs (RFC 8305): dials a peer's addresses concurrently, with staggered starts and
//! alternating address families, and keeps the first connection that succeeds.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures_util::TryFutureExt;
use partisan_proto::Address;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{Host, OpenError};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::interfaces::scopes;
use super::resolve::resolve;
use super::socket::prepare;
use crate::types::log_limit::LogLimit;
use crate::types::sync::Mutex;

/// The delay before the next attempt starts in parallel (RFC 8305's Connection Attempt Delay).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The minimum timeout of one attempt. It allows for a lost SYN, which TCP resends after a second.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a DNS lookup. Dials to other addresses do not wait for the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of one name's records that a dial tries. The next dial tries the others.
const MAX_RECORDS: usize = 64;
/// The maximum number of targets in the dial history.
const MAX_HISTORY: usize = 4096;

/// The order in which the records of names were last dialed by this process.
static DIAL_HISTORY: Mutex<DialHistory> = Mutex::new(DialHistory::new());

/// Connects to the first target that accepts. On failure, returns the error of the last attempt.
///
/// Names are looked up again each time, while other addresses are dialed. Successive dials of one
/// name start with different records, because the name may stand for several nodes, even for this
/// one, and only the handshake shows which node answers.
pub(crate) async fn dial(
    addresses: &[Address],
    per_address: Duration,
    tcp_timeout: Duration,
) -> Result<(TcpStream, SocketAddr), OpenError> {
    let (stream, target) =
        race(addresses, per_address, &DIAL_HISTORY, resolve, TcpStream::connect).await?;
    prepare(&stream, tcp_timeout);
    Ok((stream, target))
}

/// Like [`dial`], with its own history, and custom functions to resolve a name and to connect.
pub(crate) async fn race<S, L, C>(
    addresses: &[Address],
    per_address: Duration,
    history: &Mutex<DialHistory>,
    look_up: impl Fn(Address) -> L,
    connect: impl Fn(SocketAddr) -> C,
) -> Result<(S, SocketAddr), OpenError>
where
    S: Send + 'static,
    L: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    C: Future<Output = io::Result<S>> + Send + 'static,
{
    let attempt_timeout = per_address.max(MIN_ATTEMPT_TIMEOUT);
    let mut pending = PendingTargets::default();
    let mut lookups = JoinSet::new();
    let mut dials = JoinSet::new();
    // An IP address can be dialed at once, and a name when its lookup ends.
    for address in addresses {
        match &address.host {
            Host::Ip(ip) => pending.add(SocketAddr::new(*ip, address.port)),
            Host::Name(_) => drop(lookups.spawn(timeout(LOOKUP_TIMEOUT, look_up(address.clone())))),
        }
    }

    let mut next_dial_at = Instant::now();
    let mut last_failure = Failure::from(OpenError::NoAddress);
    loop {
        tokio::select! {
            biased;
            Some(found) = lookups.join_next(), if !lookups.is_empty() => {
                // A lookup that has panicked, timed out or failed counts as an empty result.
                let (mut found, cause) = match found {
                    Ok(Ok(Ok(found))) => (found, None),
                    Ok(Ok(Err(error))) => (Vec::new(), error.raw_os_error().map(|_| error)),
                    _ => (Vec::new(), None),
                };
                if found.is_empty() {
                    last_failure = Failure { error: OpenError::Unresolved, cause };
                }
                history.lock().sort(&mut found);
                found.into_iter().take(MAX_RECORDS).for_each(|target| pending.add(target));
            }
            Some(ended) = dials.join_next(), if !dials.is_empty() => {
                last_failure = match ended {
                    // The results nest as: task join, then timeout, then connect.
                    Ok(Ok(Ok(connected))) => return Ok(connected),
                    Ok(Ok(Err(error))) => Failure::of_connect(error),
                    Ok(Err(_)) => OpenError::TimedOut.into(),
                    Err(_) => OpenError::System.into(),
                };
                tracing::debug!(error = %last_failure.error, "dial failed");
                // After a failure, dial the next target without waiting for the attempt delay.
                next_dial_at = Instant::now();
            }
            () = sleep_until(next_dial_at), if !pending.targets.is_empty() => {
                if let Some(target) = pending.next() {
                    tracing::debug!(%target, "dialing");
                    history.lock().record(target);
                    let connecting = connect(target).map_ok(move |stream| (stream, target));
                    dials.spawn(timeout(attempt_timeout, connecting));
                }
                next_dial_at = Instant::now() + ATTEMPT_DELAY;
            }
            // No lookups, dials or targets remain.
            else => {
                last_failure.log_cause(addresses, history);
                return Err(last_failure.error);
            }
        }
    }
}

/// Why an attempt has failed.
struct Failure {
    error: OpenError,
    /// The error of the operating system, if `error` does not tell it.
    cause: Option<io::Error>,
}

impl Failure {
    fn of_connect(cause: io::Error) -> Self {
        let error = classify(&cause);
        Self { error, cause: (error == OpenError::System).then_some(cause) }
    }

    fn log_cause(&self, addresses: &[Address], history: &Mutex<DialHistory>) {
        if let Some(error) = &self.cause
            && history.lock().logged_causes.admit(&error.to_string())
        {
            let addresses = Vec::from_iter(addresses.iter().map(Address::to_string)).join(", ");
            tracing::warn!(
                %error, addresses,
                "the operating system refused a dial; check the firewall, and the limits on open \
                 files, ephemeral ports and threads"
            );
        }
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        Self { error, cause: None }
    }
}

fn classify(error: &io::Error) -> OpenError {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => OpenError::Refused,
        ErrorKind::TimedOut => OpenError::TimedOut,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown => {
            OpenError::Unreachable
        }
        _ => OpenError::System,
    }
}

/// Targets that are not dialed yet.
#[derive(Default)]
struct PendingTargets {
    targets: VecDeque<SocketAddr>,
    seen: Vec<SocketAddr>,
    /// Whether the last dial used IPv6.
    last_v6: Option<bool>,
}

impl PendingTargets {
    /// Adds a target, unless it was added before. A link-local address without a zone is tried on
    /// every interface.
    fn add(&mut self, target: SocketAddr) {
        if let SocketAddr::V6(v6) = target
            && v6.ip().is_unicast_link_local()
            && v6.scope_id() == 0
        {
            for scope in scopes() {
                self.add(SocketAddrV6::new(*v6.ip(), v6.port(), 0, scope).into());
            }
        } else if !self.seen.contains(&target) {
            self.seen.push(target);
            self.targets.push_back(target);
        }
    }

    /// Takes the next target, alternating between IPv4 and IPv6 if possible.
    fn next(&mut self) -> Option<SocketAddr> {
        let is_other_family =
            |target: &SocketAddr| self.last_v6.is_some_and(|v6| v6 != target.is_ipv6());
        let index = self.targets.iter().position(is_other_family).unwrap_or(0);
        let target = self.targets.remove(index)?;
        self.last_v6 = Some(target.is_ipv6());
        Some(target)
    }
}

/// The order in which targets were last dialed, and why the machine has refused dials.
#[derive(Debug, Default)]
pub(crate) struct DialHistory {
    last: u64,
    last_dialed: OrderedMap<SocketAddr, u64>,
    logged_causes: LogLimit,
}

impl DialHistory {
    const fn new() -> Self {
        Self { last: 0, last_dialed: OrderedMap::new(), logged_causes: LogLimit::new() }
    }

    /// Sorts the targets by their last dial, the oldest first.
    fn sort(&self, targets: &mut [SocketAddr]) {
        targets.sort_by_key(|target| self.last_dialed.get(target).copied().unwrap_or(0));
    }

    fn record(&mut self, target: SocketAddr) {
        if self.last_dialed.len() >= MAX_HISTORY {
            self.last_dialed.clear();
        }
        self.last += 1;
        self.last_dialed.insert(target, self.last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;
    use tokio::net::TcpListener;

    async fn try_dial(texts: &[String]) -> Result<TcpStream, OpenError> {
        let addresses: Vec<_> = texts.iter().map(|text| text.parse().unwrap()).collect();
        let second = Duration::from_secs(1);
        dial(&addresses, second, second).await.map(|(stream, _)| stream)
    }

    async fn closed_port() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap().to_string()
    }

    #[tokio::test]
    async fn a_dial_falls_back_to_the_second_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap().to_string();
        try_dial(&[closed_port().await, open]).await.unwrap();
    }

    #[tokio::test]
    async fn names_are_resolved_and_both_families_dialed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        try_dial(&[format!("localhost:{port}")]).await.unwrap();

        let Ok(listener) = TcpListener::bind("[::1]:0").await else {
            return partisan_test_features::skip_test("this machine has no IPv6");
        };
        try_dial(&[listener.local_addr().unwrap().to_string()]).await.unwrap();
    }

    #[tokio::test]
    async fn each_failure_has_its_error() {
        let error = try_dial(&[closed_port().await]).await.unwrap_err();
        assert_eq!(error, OpenError::Refused);
        let error = try_dial(&[]).await.unwrap_err();
        assert_eq!(error, OpenError::NoAddress);
        let error = try_dial(&["no-such-host.invalid:1".into()]).await.unwrap_err();
        assert!(matches!(error, OpenError::Unresolved | OpenError::TimedOut));
    }

    /// Dials fake targets in virtual time. The last octet of a target's IPv4 address is its connect
    /// latency, in tenths of a second. Returns the target that connected first, and the elapsed
    /// time.
    async fn race_in(
        addresses: &[&str],
        lookup: Duration,
        found: &'static [&str],
    ) -> (Result<SocketAddr, OpenError>, Duration) {
        let began = Instant::now();
        let addresses: Vec<Address> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        let look_up = move |_| async move {
            sleep_until(Instant::now() + lookup).await;
            Ok(found.iter().map(|text| text.parse().unwrap()).collect())
        };
        let connect = |target: SocketAddr| async move {
            let IpAddr::V4(ip) = target.ip() else { return Err(ErrorKind::Unsupported.into()) };
            let tenths = u64::from(ip.octets()[3]);
            sleep_until(Instant::now() + Duration::from_millis(100 * tenths)).await;
            Ok(target)
        };
        let result =
            race(&addresses, Duration::from_secs(1), &DIAL_HISTORY, look_up, connect).await;
        (result.map(|(_, target)| target), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_dial_survives_a_lost_syn() {
        // A latency of 1.1 s models a SYN that is retransmitted after one second.
        let (result, took) = race_in(&["10.7.0.11:1"], Duration::ZERO, &[]).await;
        assert_eq!(result, Ok("10.7.0.11:1".parse().unwrap()));
        assert!(took < Duration::from_millis(1200), "{took:?}");

        // A latency of 20 s exceeds the timeout.
        let (result, _) = race_in(&["10.7.0.200:1"], Duration::ZERO, &[]).await;
        assert_eq!(result, Err(OpenError::TimedOut));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_target_delays_the_next_only_by_the_attempt_delay() {
        // The first two targets take about 20 s, and the third connects at once.
        let silent = ["10.7.1.200:1", "10.7.1.201:1", "10.7.1.0:1"];
        let (result, took) = race_in(&silent, Duration::ZERO, &[]).await;
        assert_eq!(result, Ok("10.7.1.0:1".parse().unwrap()));
        // Two attempt delays of 250 ms.
        assert!(took < Duration::from_millis(600), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_neither_shortens_the_dial_timeout_nor_delays_other_addresses() {
        let slow = Duration::from_secs(10);
        // The name resolves to targets that connect in 20 s and in 0.9 s.
        let (result, _) = race_in(&["store:1"], slow, &["10.7.2.200:1", "10.7.2.9:1"]).await;
        assert_eq!(result, Ok("10.7.2.9:1".parse().unwrap()));

        // The second address connects in 0.1 s, while the lookup is still running.
        let (result, took) = race_in(&["store:1", "10.7.2.1:1"], slow, &[]).await;
        assert_eq!(result, Ok("10.7.2.1:1".parse().unwrap()));
        assert!(took < Duration::from_secs(1), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn successive_dials_reach_every_node_behind_a_name() {
        let mut reached = Vec::new();
        for _ in 0..3 {
            let records = &["10.7.3.0:1", "10.7.4.0:1", "10.7.5.0:1"];
            reached.push(race_in(&["store:1"], Duration::ZERO, records).await.0.unwrap());
        }

        reached.sort_unstable();
        reached.dedup();
        assert_eq!(reached.len(), 3, "{reached:?}");
    }

    #[test]
    fn address_families_alternate() {
        let mut pending = PendingTargets::default();
        let all = ["10.9.9.1:1", "10.9.9.2:1", "[fd99::1]:1", "[fd99::2]:1", "10.9.9.1:1"];
        all.iter().for_each(|text| pending.add(text.parse().unwrap()));
        let order: Vec<String> =
            std::iter::from_fn(|| pending.next()).map(|target| target.to_string()).collect();
        assert_eq!(order, ["10.9.9.1:1", "[fd99::1]:1", "10.9.9.2:1", "[fd99::2]:1"]);
    }
}
