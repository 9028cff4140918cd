//! The timeouts of the attempts of a dial.
//!
//! An endpoint tries one address at a time, so a long timeout for a dead address would delay the next
//! one. But a short timeout never reaches a distant peer. So an address first gets the configured
//! timeout, and gets more only after that was too short and no other address has connected.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::types::ordered::OrderedSet;
use crate::types::{Address, Duration, Instant};

/// The minimum timeout for a slow address. The tokio driver gives every address as long.
const SLOW_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of slow addresses that are remembered.
const MAX_SLOW_ADDRESSES: usize = 4096;

/// The attempts to open one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Dial {
    /// The configured timeout for one address.
    timeout: Duration,
    untried: VecDeque<Address>,
    /// The address that the driver is dialing, and since when.
    current: Option<(Address, Instant)>,
    /// The addresses that have failed, and whether each took at least `timeout` to do so.
    failed: Vec<(Address, bool)>,
}

impl Dial {
    pub(super) fn new(addresses: &[Address], timeout: Duration) -> Self {
        let untried = addresses.iter().cloned().collect();
        Self { timeout, untried, current: None, failed: Vec::new() }
    }

    /// Ends the current attempt as failed, and returns the next address with its deadline.
    pub(super) fn next_attempt(
        &mut self,
        now: Instant,
        slow: &mut SlowAddresses,
    ) -> Option<(Address, Instant)> {
        let ended = self.end_attempt(now);
        self.failed.extend(ended);
        let Some(address) = self.untried.pop_front() else {
            self.failed.drain(..).for_each(|(address, is_slow)| slow.set(address, is_slow));
            return None;
        };

        let is_slow = slow.0.contains(&address);
        let timeout = if is_slow { self.timeout.max(SLOW_TIMEOUT) } else { self.timeout };
        self.current = Some((address.clone(), now));
        Some((address, now + timeout))
    }

    /// Ends the dial with success. An address that has needed the longer timeout keeps it, because the
    /// lanes of the session dial it next.
    pub(super) fn on_connected(&mut self, now: Instant, slow: &mut SlowAddresses) {
        self.failed.drain(..).for_each(|(address, _)| slow.set(address, false));
        if let Some((address, is_slow)) = self.end_attempt(now) {
            slow.set(address, is_slow);
        }
    }

    fn end_attempt(&mut self, now: Instant) -> Option<(Address, bool)> {
        self.current.take().map(|(address, since)| (address, now.since(since) >= self.timeout))
    }
}

/// The addresses for which the configured timeout was too short in their last dial.
#[derive(Debug, Default)]
pub(super) struct SlowAddresses(OrderedSet<Address>);

impl SlowAddresses {
    fn set(&mut self, address: Address, is_slow: bool) {
        self.0.remove(&address);
        if is_slow {
            if self.0.len() >= MAX_SLOW_ADDRESSES {
                self.0.pop_first();
            }
            self.0.insert(address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Network;

    /// How an address answers, after how many milliseconds.
    #[derive(Clone, Copy)]
    enum Answer {
        Accepts(u64),
        Refuses(u64),
    }

    const SILENT: Answer = Answer::Refuses(u32::MAX as u64);

    /// Runs a dial, and returns the index and the timeout in seconds of each attempt.
    fn attempts(slow: &mut SlowAddresses, seconds: u64, answers: &[Answer]) -> Vec<(usize, u64)> {
        let addresses = Vec::from_iter((0..answers.len()).map(Network::address));
        let mut dial = Dial::new(&addresses, Duration::from_secs(seconds));
        let mut now = Instant::ZERO;
        let mut attempts = Vec::new();
        while let Some((address, deadline)) = dial.next_attempt(now, slow) {
            let index = addresses.iter().position(|it| *it == address).unwrap();
            attempts.push((index, deadline.since(now).as_secs()));
            let (Answer::Accepts(millis) | Answer::Refuses(millis)) = answers[index];
            now = deadline.min(now + Duration::from_millis(millis));
            if now < deadline && matches!(answers[index], Answer::Accepts(_)) {
                dial.on_connected(now, slow);
                break;
            }
        }
        attempts
    }

    #[test]
    fn after_all_addresses_have_timed_out_each_gets_at_least_three_seconds() {
        for (configured, raised) in [(1, 3), (5, 5)] {
            let slow = &mut SlowAddresses::default();
            let dials = [(); 3].map(|()| attempts(slow, configured, &[SILENT; 2]));
            assert_eq!(dials, [configured, raised, raised].map(|it| [(0, it), (1, it)]));
        }
    }

    #[test]
    fn a_dead_address_before_a_live_one_keeps_the_configured_timeout() {
        let slow = &mut SlowAddresses::default();
        let answers = [SILENT, Answer::Accepts(1)];
        assert_eq!([(); 2].map(|()| attempts(slow, 1, &answers)), [[(0, 1), (1, 1)]; 2]);

        // The peer is cut off, and returns.
        attempts(slow, 1, &[SILENT; 2]);
        assert_eq!(attempts(slow, 1, &answers), [(0, 3), (1, 3)]);
        assert_eq!(attempts(slow, 1, &answers), [(0, 1), (1, 1)]);
    }

    #[test]
    fn an_address_keeps_the_longer_timeout_while_it_needs_it() {
        let slow = &mut SlowAddresses::default();
        let answers = [
            Answer::Accepts(1_400),
            Answer::Accepts(1_400),
            Answer::Refuses(1_400),
            Answer::Refuses(1),
            SILENT,
        ];
        assert_eq!(answers.map(|it| attempts(slow, 1, &[it])[0].1), [1, 3, 3, 3, 1]);
    }

    #[test]
    fn a_slow_address_gets_more_time_although_another_has_refused() {
        let slow = &mut SlowAddresses::default();
        let answers = [Answer::Accepts(1_400), Answer::Refuses(0)];
        assert_eq!(attempts(slow, 1, &answers), [(0, 1), (1, 1)]);
        assert_eq!(attempts(slow, 1, &answers), [(0, 3)]);
    }

    #[test]
    fn an_outage_does_not_change_the_order_of_the_addresses() {
        let slow = &mut SlowAddresses::default();
        attempts(slow, 1, &[SILENT, Answer::Refuses(0)]);
        let dials = [(); 2].map(|()| attempts(slow, 1, &[Answer::Accepts(1); 2]));
        assert_eq!(dials, [[(0, 3)], [(0, 1)]]);
    }

    #[test]
    fn the_slow_addresses_are_bounded() {
        let mut slow = SlowAddresses::default();
        (0..=MAX_SLOW_ADDRESSES).for_each(|index| slow.set(Network::address(index), true));
        assert_eq!(slow.0.len(), MAX_SLOW_ADDRESSES);
        assert!(slow.0.contains(&Network::address(MAX_SLOW_ADDRESSES)));
    }
}
