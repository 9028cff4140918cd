//! The keep-alive state machine of one connection.
//!
//! After an idle period the node sends a ping. If nothing arrives, it repeats the ping and suspects
//! the peer. After `max_attempts` unanswered pings it closes the connection. Any received frame
//! resets this state.
//!
//! # Timeouts
//!
//! Silence on the membership connection means that the peer has failed. Its timeout is short,
//! because it never carries large messages. Silence on another lane means only that this lane is
//! broken. Lanes get a longer timeout, because a ping queues behind the message being written.
//!
//! While a large message is arriving, the receiver reports progress with `FlowMessage::Arriving`.
//! TCP acknowledgments would prove nothing, because the kernel of a stopped process sends them too.
//!
//! # Large full meshes
//!
//! If every node pinged every peer at the full rate, ping traffic would grow quadratically. So only
//! a node's *close watchers* do: its two predecessors and two successors on the ring of
//! identifiers. The other peers watch it *loosely*, with a longer idle timeout. With nine nodes or
//! fewer, and in other overlays, all peers are close watchers.
//!
//! A close watcher notifies the other nodes when it suspects a peer. Each of them then pings that
//! peer itself, so no node is declared dead on a report alone. When two nodes fall silent together,
//! every node checks all its peers.
//!
//! # Differences from Erlang's Partisan
//!
//! The ping rules follow `partisan_peer_service_client` and `_server`, with two defects fixed: a
//! late pong counts as a sign of life, and keep-alive can be disabled.

use crate::config::KeepAliveConfig;
use crate::types::planted::Bug;
use crate::types::{Duration, Instant};

/// The round trip is measured again when no ping was sent for this many idle timeouts.
const MEASURE_AFTER_IDLE: u32 = 10;

/// Half the range of [`KeepAlive::peer_pinged`], in seconds.
const HALF_WRAP: u8 = 128;

/// The keep-alive state of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeepAlive {
    last_received: Instant,
    pinged: Instant,
    /// The sequence number of the last ping. It wraps around to 1, which is safe because no
    /// connection has that many pings outstanding.
    last_ping: u32,
    attempts: u8,
    /// When the peer last pinged, in seconds modulo 256.
    peer_pinged: u8,
    watch: Watch,
    flags: u8,
}

// Kept small: every connection has one, and a simulation has very many connections.
const _: () = assert!(size_of::<KeepAlive>() == 24);

/// This node dialed the connection. The acceptor waits 25% longer before it pings.
const DIALED: u8 = 1;
/// A ping was not answered, and nothing has arrived since.
const SUSPECTED: u8 = 2;
/// The peer's last ping on a lane came too soon to be its first, so it has missed a pong.
const PING_REPEATED: u8 = 4;
/// The last ping has no pong yet. Other frames do not show that the peer hears this node.
const AWAITS_PONG: u8 = 8;
/// A ping was sent while one from an earlier instant had no pong.
const MISSED_PONG: u8 = 16;

/// How soon a silent connection is pinged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    /// A lane other than the membership connection.
    Lane,
    /// The membership connection of a peer that other nodes watch closely.
    Loose,
    /// A `Loose` connection whose next ping uses the timeout of `Close`. Either the peer watches
    /// this node closely and so should have pinged, or this node has another reason to check it.
    Alerted,
    /// The membership connection of a peer that this node watches closely.
    Close,
}

/// What to do when the timer of a connection fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// Check again at this time.
    Wait(Instant),
    /// Send a ping with this number to measure the round trip, and check again at this time.
    Measure(u64, Instant),
    /// Send a ping with this number because of silence, and check again at this time.
    Ping(u64, Instant),
    /// Like `Ping`, and also mark the peer as suspected.
    Suspect(u64, Instant),
    /// Close the connection: the peer does not answer.
    Dead,
}

/// Which ping a pong replies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PongMatch {
    /// It answers the last ping. This is the round-trip time.
    RoundTrip(Duration),
    /// It answers an earlier ping.
    Late,
    /// It answers no ping of this node.
    Unsolicited,
}

/// The idle timeout, the ping timeout and the maximum number of pings of a connection.
#[derive(Clone, Copy, Debug)]
struct Timing {
    idle: Duration,
    ping: Duration,
    attempts: u8,
}

impl KeepAlive {
    pub(super) const fn new(now: Instant, dialed: bool, watch: Watch) -> Self {
        let flags = if dialed { DIALED } else { 0 };
        // Start half a wraparound ago, so that the peer's first ping does not look frequent.
        let peer_pinged = second(now).wrapping_add(HALF_WRAP);
        Self {
            last_received: now,
            pinged: now,
            last_ping: 0,
            attempts: 0,
            peer_pinged,
            watch,
            flags,
        }
    }

    /// Sets how closely the peer is watched. This changes as nodes join and leave.
    pub(super) fn set_watch(&mut self, watch: Watch) {
        // An alert stays in effect until its ping has been sent.
        if (watch, self.watch) != (Watch::Loose, Watch::Alerted) {
            self.watch = watch;
        }
    }

    pub(super) const fn is_close(&self) -> bool {
        matches!(self.watch, Watch::Close)
    }

    /// Whether silence caused a ping, and nothing has arrived since.
    pub(super) const fn is_unanswered(&self) -> bool {
        self.attempts > 0
    }

    /// Whether the peer owes a pong for more than one ping, or for longer than `timeout`.
    pub(super) fn is_overdue(&self, now: Instant, timeout: Duration) -> bool {
        self.flags & MISSED_PONG != 0
            || (self.flags & AWAITS_PONG != 0 && now.since(self.pinged) > timeout)
    }

    pub(super) const fn is_suspected(&self) -> bool {
        self.flags & SUSPECTED != 0
    }

    /// Whether the peer has just been repeating its pings on this lane. It then receives nothing of
    /// what this node sends, although the other direction works.
    pub(super) fn is_unheard(&self, config: &KeepAliveConfig, now: Instant) -> bool {
        let since = u64::from(second(now).wrapping_sub(self.peer_pinged));
        self.flags & PING_REPEATED != 0 && since <= self.timing(config).idle.as_secs()
    }

    /// Records a ping from the peer. Returns `true` if the ping rate newly shows that the peer
    /// watches this node closely. The caller must then move the keep-alive timer earlier.
    pub(super) fn on_ping(&mut self, config: &KeepAliveConfig, now: Instant) -> bool {
        let since = u64::from(second(now).wrapping_sub(self.peer_pinged));
        self.peer_pinged = second(now);
        self.flags &= !PING_REPEATED;

        // With a longer idle timeout, `due` would not run often enough to prevent a wraparound.
        let idle = self.timing(config).idle.as_secs();
        if self.watch == Watch::Lane && since < idle / 4 * 3 && idle < u64::from(HALF_WRAP / 2) {
            self.flags |= PING_REPEATED;
        }

        // A dialer that watches closely always pings first, so alternating pings do not indicate a
        // close watcher. Without this check, two nodes would keep alerting each other after one
        // alert.
        let took_turns = self.flags & DIALED == 0 && now.since(self.pinged).as_secs() < since;
        // A close watcher pings at least once in two idle timeouts, plus a second for rounding.
        since <= config.idle_timeout.as_secs().saturating_mul(2).saturating_add(1)
            && !took_turns
            && self.alert()
    }

    /// Shortens the idle timeout of a loosely watched peer for its next ping. Returns whether
    /// anything changed. A peer with an outstanding ping is already being checked, and keeps its
    /// full timeout.
    pub(super) fn alert(&mut self) -> bool {
        let changed = self.watch == Watch::Loose && !self.is_unanswered();
        if changed {
            self.watch = Watch::Alerted;
        }
        changed
    }

    fn timing(&self, config: &KeepAliveConfig) -> Timing {
        let idle = config.idle_timeout;
        let ping = config.ping_timeout;
        let attempts = config.max_attempts;
        let long_idle = idle.max(config.lane_timeout / 3);
        match self.watch {
            Watch::Close | Watch::Alerted => Timing { idle, ping, attempts },
            Watch::Loose => Timing { idle: long_idle, ping, attempts },
            Watch::Lane => {
                // Split `lane_timeout` into one third of idle time and four pings of one sixth.
                let ping = ping.max(config.lane_timeout / 6);
                Timing { idle: long_idle, ping, attempts: attempts.max(4) }
            }
        }
    }

    /// Returns when the idle timeout expires, which is also the time of the first check.
    ///
    /// For lanes and loosely watched peers, it is rounded up to a multiple of a quarter of the
    /// timeout. This coalesces timers, so that the node wakes rarely.
    pub(super) fn idle_deadline(&self, config: &KeepAliveConfig) -> Instant {
        let idle = self.timing(config).idle;
        let dialed = self.flags & DIALED != 0;
        // The acceptor waits longer, so that normally only the connector pings.
        let acceptor_delay = if dialed { Duration::ZERO } else { idle / 4 };
        let deadline = self.last_received + idle.saturating_add(acceptor_delay);
        if let Watch::Close | Watch::Alerted = self.watch {
            return deadline;
        }
        let quarter = u64::try_from(idle.as_nanos() / 4).unwrap_or(u64::MAX).max(1);
        let rounded = deadline.as_nanos().checked_next_multiple_of(quarter);
        rounded.map_or(Instant::FAR_FUTURE, Instant::from_nanos)
    }

    /// Records that data has arrived. Returns whether that clears a suspicion.
    pub(super) const fn on_received(&mut self, now: Instant) -> bool {
        self.last_received = now;
        self.attempts = 0;
        let suspected = self.is_suspected();
        self.flags &= !SUSPECTED;
        suspected
    }

    /// When data last arrived.
    pub(super) const fn last_received(&self) -> Instant {
        self.last_received
    }

    /// Returns the action that is due now. `last_received_on_lanes` is when data last arrived on
    /// the peer's other connections. If that was after the last ping, the ping may be queued behind
    /// a large message on a shared network link, so the longer lane timeout applies.
    pub(super) fn due(
        &mut self,
        config: &KeepAliveConfig,
        now: Instant,
        last_received_on_lanes: Instant,
    ) -> Due {
        // An old ping must not wrap around and look recent.
        if self.watch == Watch::Lane && second(now).wrapping_sub(self.peer_pinged) >= HALF_WRAP {
            self.peer_pinged = second(now).wrapping_add(HALF_WRAP);
        }

        let idle_deadline = self.idle_deadline(config);
        if self.attempts == 0 && now < idle_deadline {
            // The connection is not idle, so ping only if the round trip is unknown or stale.
            let stale = self.pinged + config.idle_timeout.saturating_mul(MEASURE_AFTER_IDLE);
            let measures = self.watch != Watch::Lane;
            return match measures && (self.last_ping == 0 || now >= stale) {
                true => Due::Measure(self.measure(now), idle_deadline),
                false => Due::Wait(idle_deadline),
            };
        }

        // The connection is silent. Traffic on other lanes defers both suspicion and the close.
        let Timing { idle, ping, attempts } = self.timing(config);
        let lane_deadline = self.last_received + config.lane_timeout.max(idle);
        let is_alive_on_lanes = last_received_on_lanes > self.pinged && now < lane_deadline;
        if self.attempts >= attempts && !is_alive_on_lanes && !Bug::PingsForever.is_planted() {
            return Due::Dead;
        }

        let should_suspect =
            self.is_unanswered() && self.watch != Watch::Lane && !is_alive_on_lanes;
        let (id, again) = self.ping(ping, now);
        // The peer does not watch this node closely, or it would have pinged first.
        if self.watch == Watch::Alerted {
            self.watch = Watch::Loose;
        }

        if should_suspect && self.flags & SUSPECTED == 0 {
            self.flags |= SUSPECTED;
            return Due::Suspect(id, again);
        }
        Due::Ping(id, again)
    }

    fn ping(&mut self, timeout: Duration, now: Instant) -> (u64, Instant) {
        self.attempts = self.attempts.saturating_add(1);
        (self.measure(now), now + timeout)
    }

    /// Allocates the sequence number of a ping that only measures the round-trip time. A missing
    /// pong does not count as a failed attempt.
    pub(super) fn measure(&mut self, now: Instant) -> u64 {
        self.last_ping = self.last_ping.checked_add(1).unwrap_or(1);
        if self.flags & AWAITS_PONG != 0 && now > self.pinged {
            self.flags |= MISSED_PONG;
        }
        self.flags |= AWAITS_PONG;
        self.pinged = now;
        self.last_ping as u64
    }

    pub(super) fn pong(&mut self, now: Instant, id: u64) -> PongMatch {
        match id {
            0 => PongMatch::Unsolicited,
            _ if id == u64::from(self.last_ping) => {
                self.flags &= !(AWAITS_PONG | MISSED_PONG);
                PongMatch::RoundTrip(now.since(self.pinged))
            }
            _ if id < u64::from(self.last_ping) => PongMatch::Late,
            _ => PongMatch::Unsolicited,
        }
    }
}

const fn second(now: Instant) -> u8 {
    (now.as_nanos() / 1_000_000_000) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Instant = Instant::ZERO;

    fn at(seconds: u64) -> Instant {
        Instant::from_secs(seconds)
    }

    /// The keep-alive of a dialed membership connection, with round numbers in its configuration.
    fn dialed() -> (KeepAlive, KeepAliveConfig) {
        let config = KeepAliveConfig {
            idle_timeout: Duration::from_secs(20),
            ping_timeout: Duration::from_secs(10),
            max_attempts: 5,
            ..KeepAliveConfig::default()
        };
        let mut keep_alive = KeepAlive::new(Instant::ZERO, true, Watch::Close);
        assert_eq!(keep_alive.measure(Instant::ZERO), 1);
        (keep_alive, config)
    }

    #[test]
    fn a_pong_is_overdue_after_a_timeout_or_a_second_ping_whatever_else_arrives() {
        let (mut keep_alive, _) = dialed();
        let timeout = Duration::from_secs(1);
        // Two pings at the same instant count as one.
        keep_alive.measure(at(0));
        keep_alive.on_received(at(1));
        assert_eq!([1, 2].map(|it| keep_alive.is_overdue(at(it), timeout)), [false, true]);

        let ping = keep_alive.measure(at(2));
        assert!(keep_alive.is_overdue(at(2), timeout));
        keep_alive.pong(at(3), ping);
        assert!(!keep_alive.is_overdue(at(9), timeout));
    }

    #[test]
    fn pings_go_out_at_the_configured_times_and_the_second_raises_suspicion() {
        let (mut keep_alive, config) = dialed();
        let mut due = |seconds| keep_alive.due(&config, at(seconds), NEVER);

        // Ping 1 was the measurement in `dialed`. Each result has the time of the next check.
        assert_eq!(due(19), Due::Wait(at(20)));
        assert_eq!(due(20), Due::Ping(2, at(30)));
        assert_eq!(due(30), Due::Suspect(3, at(40)));
        for (ping, seconds) in (4..=6).zip((40..).step_by(10)) {
            assert_eq!(due(seconds), Due::Ping(ping, at(seconds + 10)));
        }
        assert_eq!(due(70), Due::Dead);

        assert!(
            keep_alive.on_received(at(70)) && !keep_alive.on_received(at(70)),
            "trusted again, once"
        );
    }

    #[test]
    fn only_a_ping_soon_after_another_shows_that_a_lane_is_unheard() {
        let config = KeepAliveConfig::default();
        let mut lane = KeepAlive::new(Instant::ZERO, false, Watch::Lane);

        // Data arrives all the time. The early pings come where a clock modulo 256 would mislead.
        for seconds in 1..=412 {
            lane.on_received(at(seconds));
            if [135, 400, 412].contains(&seconds) {
                lane.on_ping(&config, at(seconds));
            } else if seconds % 30 == 0 {
                lane.due(&config, at(seconds), NEVER);
            }
            assert_eq!(lane.is_unheard(&config, at(seconds)), seconds == 412, "at {seconds} s");
        }
    }

    #[test]
    fn by_default_a_silent_peer_is_declared_dead_within_ten_seconds() {
        let config = KeepAliveConfig::default();
        let began = (0..30).map(|tenths| Instant::from_millis(tenths * 100));
        for (began, dialed) in began.flat_map(|began| [(began, true), (began, false)]) {
            let mut keep_alive = KeepAlive::new(began, dialed, Watch::Close);
            let mut now = keep_alive.idle_deadline(&config);
            loop {
                match keep_alive.due(&config, now, NEVER) {
                    Due::Dead => break,
                    Due::Ping(_, at) | Due::Suspect(_, at) => now = at,
                    other => panic!("{other:?} after silence"),
                }
            }

            let silent = now.since(began);
            let min = Duration::from_secs(5);
            let max = Duration::from_secs(10);
            assert!(silent > min && silent <= max, "{silent:?}");
        }
    }

    #[test]
    fn a_lane_is_closed_after_the_lane_timeout() {
        let config = KeepAliveConfig::default();
        let mut lane = KeepAlive::new(Instant::ZERO, true, Watch::Lane);
        let timeout = config.lane_timeout.as_secs();

        // The pings begin after a third of the timeout, and follow each other by a sixth.
        for pings in 1..=4 {
            let now = at(timeout / 3 + (pings - 1) * timeout / 6);
            assert_eq!(
                lane.due(&config, now, NEVER),
                Due::Ping(pings, now + config.lane_timeout / 6)
            );
        }

        assert_eq!(lane.due(&config, at(timeout), NEVER), Due::Dead);
    }

    #[test]
    fn a_loosely_watched_peer_is_pinged_late_unless_it_pings_often() {
        let config = KeepAliveConfig::default();
        let mut keep_alive = KeepAlive::new(Instant::ZERO, true, Watch::Loose);
        assert_eq!(keep_alive.idle_deadline(&config), Instant::ZERO + config.lane_timeout / 3);

        let mut peer_pinged = |seconds| keep_alive.on_ping(&config, at(seconds));
        assert!(
            !peer_pinged(0) && !peer_pinged(20),
            "seldom: the peer does not watch this node closely"
        );
        assert!(
            peer_pinged(23) && !peer_pinged(26),
            "often: the peer watches closely, which is reported only once"
        );

        let soon = Instant::ZERO + config.idle_timeout;
        assert_eq!(keep_alive.idle_deadline(&config), soon);
        assert!(matches!(keep_alive.due(&config, soon, NEVER), Due::Ping(_, _)));

        keep_alive.on_received(soon);
        assert!(keep_alive.idle_deadline(&config) >= soon + config.lane_timeout / 3);
    }

    #[test]
    fn traffic_on_other_lanes_extends_the_timeout_to_the_lane_timeout() {
        let (mut keep_alive, config) = dialed();
        let lane_timeout = config.lane_timeout.as_secs();

        for seconds in (20..lane_timeout).step_by(10) {
            // Another lane received a frame a second ago.
            let due = keep_alive.due(&config, at(seconds), at(seconds - 1));
            assert!(matches!(due, Due::Ping(_, _)), "{due:?} after {seconds} s");
        }

        assert_eq!(keep_alive.due(&config, at(lane_timeout), at(lane_timeout - 1)), Due::Dead);
    }

    #[test]
    fn the_accepting_side_waits_a_quarter_longer() {
        let (_, config) = dialed();
        let keep_alive = KeepAlive::new(Instant::ZERO, false, Watch::Close);
        assert_eq!(keep_alive.idle_deadline(&config), at(25));
    }

    #[test]
    fn the_round_trip_of_a_busy_connection_is_measured_from_time_to_time() {
        let (_, config) = dialed();
        let mut keep_alive = KeepAlive::new(Instant::ZERO, true, Watch::Close);

        let mut measured = 0;
        for seconds in (15..=615).step_by(15) {
            keep_alive.on_received(at(seconds - 1));
            match keep_alive.due(&config, at(seconds), NEVER) {
                Due::Measure(_, until) => {
                    // The idle timeout of 20 s counts from the frame of a second ago.
                    assert_eq!(until, at(seconds + 19));
                    measured += 1;
                }
                due => assert_eq!(due, Due::Wait(at(seconds + 19))),
            }
        }

        assert_eq!(measured, 3, "at the start, then every 200 s");
    }

    #[test]
    fn any_frame_restarts_the_idle_time() {
        let (mut keep_alive, config) = dialed();
        keep_alive.due(&config, at(20), NEVER);
        keep_alive.on_received(at(25));

        assert_eq!(keep_alive.due(&config, at(30), NEVER), Due::Wait(at(45)));
        assert_eq!(keep_alive.due(&config, at(45), NEVER), Due::Ping(3, at(55)));
    }

    #[test]
    fn a_late_pong_is_distinguished_from_an_unsolicited_one() {
        let (mut keep_alive, config) = dialed();
        // Sends the pings 2 and 3.
        keep_alive.due(&config, at(20), NEVER);
        keep_alive.due(&config, at(30), NEVER);

        assert_eq!(keep_alive.pong(at(31), 3), PongMatch::RoundTrip(Duration::from_secs(1)));
        assert_eq!(keep_alive.pong(at(31), 2), PongMatch::Late);
        assert_eq!(keep_alive.pong(at(31), 0), PongMatch::Unsolicited);
        assert_eq!(keep_alive.pong(at(31), 9), PongMatch::Unsolicited);
    }

    #[test]
    fn max_attempts_of_255_does_not_overflow() {
        let (mut keep_alive, mut config) = dialed();
        config.max_attempts = u8::MAX;
        let pings =
            (0..).take_while(|i| keep_alive.due(&config, at(20 + 10 * i), NEVER) != Due::Dead);
        assert_eq!(pings.count(), 255);
    }
}
