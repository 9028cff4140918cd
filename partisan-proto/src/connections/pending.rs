//! Limits the number of unauthenticated connections, so that idle ones cannot lock out real peers.
//!
//! There is no fixed quota per address, because many nodes can share one. At capacity, the address
//! with the most connections loses one. This does not defend against a flood from hundreds of
//! addresses.

use core::net::{IpAddr, Ipv6Addr};

use crate::types::compact::Sorted;
use crate::types::{Duration, Instant};

/// An overflow is reported again only after this long without one.
const REPORT_QUIET_PERIOD: Duration = Duration::from_secs(60);

/// The accepted connections on a port whose peers have not authenticated yet.
///
/// One source may use the whole capacity while no other needs it, because many nodes can share an
/// address. When a new connection exceeds the limit, the source with the most connections loses the
/// first of these that applies:
///
/// 1. Its oldest connection on which no request has arrived.
/// 2. Its oldest connection, if that is overdue or the new one comes from a source with fewer
///    connections.
/// 3. The new connection, so that handshakes in progress can finish during a mass join.
///
/// A source is an IPv4 address or an IPv6 /64 network. A connection from an unknown address counts
/// as its own source, and the first rule does not apply to it.
///
/// A connection is overdue after half of `handshake_timeout`, or 2 s for HTTP. The node logs a
/// warning that names the busiest address (`Notification::TooManyPending`,
/// `NodeEvent::TooManyHttpConnections`), and repeats it only after a quiet minute.
#[derive(Debug)]
pub struct Pending<K> {
    connections: Sorted<K, Entry>,
    /// How many connections each source has.
    sources: Sorted<IpAddr, usize>,
    last_overflow: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    source: Option<IpAddr>,
    overdue_at: Instant,
    is_silent: bool,
}

/// The result of exceeding the limit on pending connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Overflow<K> {
    /// The connection to close, which may be the new one. It is not pending any more.
    pub close: K,
    /// The source of that connection. No source has more connections.
    pub source: Option<IpAddr>,
    /// Whether to report this overflow to the operator: it is the first in at least a minute.
    #[doc(alias = "should_report")]
    pub is_news: bool,
}

impl<K> Default for Pending<K> {
    fn default() -> Self {
        Self { connections: Sorted::new(), sources: Sorted::new(), last_overflow: None }
    }
}

impl<K: Copy + Ord> Pending<K> {
    /// Adds a connection, which becomes overdue after `timeout`. If that exceeds `max` connections,
    /// evicts one and returns it.
    pub fn admit(
        &mut self,
        now: Instant,
        key: K,
        from: Option<IpAddr>,
        max: usize,
        timeout: Duration,
    ) -> Option<Overflow<K>> {
        self.remove(key);
        let source = from.map(source_of);
        // A connection from an unknown address is never evicted merely for being silent.
        let new = Entry { source, overdue_at: now + timeout, is_silent: source.is_some() };
        self.connections.insert(key, new);
        if let Some(source) = source {
            *self.sources.get_or_insert_with(source, || 0) += 1;
        }
        if self.connections.len() <= max {
            return None;
        }

        let (close, Entry { source, .. }) =
            self.select_victim(now, key, &new).unwrap_or((key, new));
        self.remove(close);

        let last = self.last_overflow.replace(now);
        Some(Overflow {
            close,
            source,
            is_news: last.is_none_or(|last| now.since(last) >= REPORT_QUIET_PERIOD),
        })
    }

    /// Records that the first request has arrived on a connection.
    pub fn on_heard(&mut self, key: K) {
        if let Some(entry) = self.connections.get_mut(key) {
            entry.is_silent = false;
        }
    }

    /// Removes a connection that has closed or authenticated.
    pub fn remove(&mut self, key: K) {
        if let Some(Entry { source: Some(source), .. }) = self.connections.remove(key)
            && let Some(count) = self.sources.get_mut(source)
        {
            *count -= 1;
            if *count == 0 {
                self.sources.remove(source);
            }
        }
    }

    pub(super) fn first(&self) -> Option<K> {
        self.connections.first()
    }

    /// The connections, ascending.
    pub(super) fn keys(&self) -> impl Iterator<Item = K> {
        self.connections.keys().copied()
    }

    /// Selects the connection to evict for the new one. `None` means that the new one is rejected.
    fn select_victim(&self, now: Instant, key: K, new: &Entry) -> Option<(K, Entry)> {
        // A connection from an unknown address counts as its own source.
        let count = |entry: &Entry| {
            entry.source.and_then(|source| self.sources.get(source)).copied().unwrap_or(1)
        };
        let max = self.sources.values().copied().max().unwrap_or(1);

        // Only the busiest sources lose a connection: silent ones first, then the earliest to be
        // overdue.
        let others = self.connections.iter().filter(|(other, _)| **other != key);
        let of_busiest = others.filter(|(_, entry)| count(entry) == max);
        let (key, old) = of_busiest.min_by_key(|(_, it)| (!it.is_silent, it.overdue_at))?;

        // A handshake in progress yields only if it is overdue, or to a less busy source.
        (old.is_silent || old.overdue_at <= now || count(new) < max).then_some((*key, *old))
    }
}

/// Maps an address to its source. IPv6 addresses are grouped by /64 prefix, because one machine
/// often has a whole such network.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into()
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MAX: usize = 4;
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// A listening port with its own clock.
    #[derive(Default)]
    struct Port {
        pending: Pending<u32>,
        elapsed: Duration,
        last_id: u32,
    }

    impl Port {
        fn overflow(&mut self, from: &str) -> Option<Overflow<u32>> {
            self.elapsed += Duration::from_millis(1);
            self.last_id += 1;
            self.pending.admit(
                Instant::ZERO + self.elapsed,
                self.last_id,
                from.parse().ok(),
                MAX,
                TIMEOUT,
            )
        }

        /// Returns the connection to close. The first one has the number 1.
        fn accept(&mut self, from: &str) -> Option<u32> {
            self.overflow(from).map(|overflow| overflow.close)
        }

        /// A full port on which every connection has sent a request.
        fn busy(sources: [&str; MAX]) -> Self {
            let mut port = Self::default();
            for source in sources {
                assert_eq!(port.accept(source), None);
                port.pending.on_heard(port.last_id);
            }
            port
        }
    }

    #[test]
    fn the_busiest_source_loses_its_oldest_connection_and_cannot_reclaim_the_slot() {
        let mut port = Port::busy(["10.0.0.2", "10.0.0.1", "10.0.0.1", "10.0.0.1"]);
        // The port has the connections 1 to 4, so the new ones are 5 and 6.
        assert_eq!(port.accept("10.0.0.3"), Some(2));
        assert_eq!(port.accept("10.0.0.1"), Some(6));
    }

    #[test]
    fn silent_connections_are_evicted_for_a_new_one_from_the_same_address() {
        let mut port = Port::default();
        (0..MAX).for_each(|_| assert_eq!(port.accept("10.0.0.1"), None));
        assert_eq!(port.accept("10.0.0.1"), Some(1));
        port.pending.on_heard(5);
        assert!((0..100).all(|_| port.accept("10.0.0.1") != Some(5)));
    }

    #[test]
    fn handshakes_in_progress_are_evicted_only_when_overdue() {
        for sources in [["10.0.0.1"; MAX], ["unknown"; MAX]] {
            let mut port = Port::busy(sources);
            // Connection 5 is the new one, and connection 1 the oldest.
            assert_eq!(port.accept(sources[0]), Some(5));
            port.elapsed += TIMEOUT;
            assert_eq!(port.accept(sources[0]), Some(1));
        }
    }

    #[test]
    fn an_ipv6_network_is_one_source_and_mapped_addresses_are_not() {
        let mut port = Port::busy(["::ffff:10.0.0.1", "fd00::1", "fd00::2", "::ffff:10.0.0.2"]);
        let overflow = port.overflow("10.0.0.3").unwrap();
        assert_eq!((overflow.close, overflow.source), (2, "fd00::".parse().ok()));
    }

    #[test]
    fn an_overflow_is_reported_once_and_again_after_a_quiet_minute() {
        let mut port = Port::busy(["10.0.0.1"; MAX]);
        let mut after = |seconds| {
            port.elapsed += Duration::from_secs(seconds);
            port.overflow("10.0.0.1").unwrap().is_news
        };
        assert_eq!([after(0), after(59), after(59), after(60)], [true, false, false, true]);
    }

    proptest! {
        #[test]
        fn the_limit_holds_and_only_the_busiest_source_is_evicted(
            steps in proptest::collection::vec((0..4u8, 0..4u8, 0..8u32), 0..100),
        ) {
            let mut port = Port::default();
            for (action, source, back) in steps {
                match action {
                    0 => port.pending.remove(port.last_id.saturating_sub(back)),
                    1 => port.pending.on_heard(port.last_id.saturating_sub(back)),
                    _ => if let Some(overflow) = port.overflow(&alloc::format!("10.0.0.{source}")) {
                        let left = port.pending.sources.get(overflow.source.unwrap()).unwrap_or(&0);
                        prop_assert!(port.pending.sources.values().all(|count| *count <= left + 1));
                    },
                }
                prop_assert!(port.pending.connections.len() <= MAX);
                let total = port.pending.sources.values().sum::<usize>();
                prop_assert_eq!(total, port.pending.connections.len());
            }
        }
    }
}
