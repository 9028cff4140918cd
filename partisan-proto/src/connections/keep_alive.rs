//! Keep-alive of one connection. After silence the node sends a ping. It repeats unanswered pings,
//! and finally closes the connection.
//!
//! These are the ping rules of `partisan_peer_service_client` and `_server` without their defects:
//! a late pong counts as a sign of life, and keep-alive can be switched off.
//!
//! Silence on the membership connection means that the peer is gone. It is noticed soon, since no
//! long message ever travels there. Silence on another lane means only that the lane is broken.
//! Lanes get more time, since a ping waits there behind the message that is being written.
//!
//! In a large full mesh only a few nodes watch each node closely. Otherwise the number of pings
//! would grow with the number of pairs of nodes. The other nodes wait longer before they ping. A
//! node that closely watches a peer tells them when the peer falls silent. When two nodes fall
//! silent together, every node checks all its peers.
//!
//! The close watchers of a node are the two next to it each way, in the order of identifiers; with
//! nine nodes or fewer, and in other overlays, all its peers. Nodes that are told of silence ping
//! for themselves, so no node is given up on hearsay.
//!
//! The receiver vouches for a lane while bytes arrive on it (`FlowMessage::Arriving`). Bytes that
//! TCP has acknowledged would prove nothing, since the kernel of a stopped process acknowledges
//! too.

use crate::config::KeepAliveConfig;
use crate::types::planted::Bug;
use crate::types::{Duration, Instant};

/// The round trip is measured again when no ping was sent for this many idle timeouts.
const MEASURE_AFTER_IDLE: u32 = 10;

/// The keep-alive state of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeepAlive {
    heard: Instant,
    pinged: Instant,
    /// The number of the last ping. After the greatest number it starts again at 1. That is safe,
    /// since no connection has so many unanswered pings.
    last_ping: u32,
    attempts: u8,
    /// The second of the peer's last ping, modulo 256.
    peer_pinged: u8,
    watch: Watch,
    flags: u8,
}

// Kept small: every connection has one, and a simulation has very many connections.
const _: () = assert!(size_of::<KeepAlive>() == 24);

/// This node dialed the connection. The accepting side waits a quarter longer before it pings.
const DIALLED: u8 = 1;
/// A ping was not answered, and nothing has arrived since.
const SUSPECTED: u8 = 2;

/// How soon a silent connection is pinged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    /// A lane other than the membership connection.
    Lane,
    /// The membership connection of a peer that other nodes watch closely.
    Loose,
    /// As `Loose`, but pinged as soon as with `Close`. The peer watches this node closely, so that
    /// it should have pinged; or this node has another reason to check the peer.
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
    /// As `Ping`; and the peer becomes suspected.
    Suspect(u64, Instant),
    /// Close the connection: the peer does not answer.
    Dead,
}

/// What a pong shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PongValue {
    /// It answers the last ping. This is the round-trip time.
    RoundTrip(Duration),
    /// It answers an earlier ping.
    Late,
    /// It answers no ping of this node.
    Stray,
}

/// When a silent connection is pinged, and when it is given up.
#[derive(Clone, Copy, Debug)]
struct Timing {
    idle: Duration,
    ping: Duration,
    attempts: u8,
}

impl KeepAlive {
    pub(super) const fn new(now: Instant, dialled: bool, watch: Watch) -> Self {
        let flags = if dialled { DIALLED } else { 0 };
        let peer_pinged = second(now).wrapping_add(128);
        Self { heard: now, pinged: now, last_ping: 0, attempts: 0, peer_pinged, watch, flags }
    }

    /// Sets how closely the peer is watched. This changes as nodes join and leave.
    pub(super) fn set_watch(&mut self, watch: Watch) {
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

    pub(super) const fn is_suspected(&self) -> bool {
        self.flags & SUSPECTED != 0
    }

    /// The peer has pinged. Returns `true` if the ping shows for the first time that the peer
    /// watches this node closely. The caller must then check the connection sooner.
    pub(super) fn on_ping(&mut self, config: &KeepAliveConfig, now: Instant) -> bool {
        let since = u64::from(second(now).wrapping_sub(self.peer_pinged));
        self.peer_pinged = second(now);
        // A dialing side that watches closely always pings first. Without this condition, two
        // nodes that checked each other once would go on alerting each other.
        let took_turns = self.flags & DIALLED == 0 && now.since(self.pinged).as_secs() < since;
        since <= config.idle_timeout.as_secs().saturating_mul(2).saturating_add(1)
            && !took_turns
            && self.watch_sooner()
    }

    /// Makes a loosely watched peer be checked soon. Returns whether that is a change. A peer that
    /// has a ping to answer is being checked already, and keeps its full time for that.
    pub(super) fn watch_sooner(&mut self) -> bool {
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
        let longer = idle.max(config.lane_timeout / 3);
        match self.watch {
            Watch::Close | Watch::Alerted => Timing { idle, ping, attempts },
            Watch::Loose => Timing { idle: longer, ping, attempts },
            Watch::Lane => {
                let ping = ping.max(config.lane_timeout / 6);
                Timing { idle: longer, ping, attempts: attempts.max(4) }
            }
        }
    }

    /// The time until which silence is no reason for a ping. It is also the time of the first
    /// check.
    ///
    /// For connections that are not watched closely, it is rounded up to a multiple of a quarter of
    /// the idle time. So a node checks many connections at once and wakes rarely.
    pub(super) fn quiet_until(&self, config: &KeepAliveConfig) -> Instant {
        let idle = self.timing(config).idle;
        let dialled = self.flags & DIALLED != 0;
        let longer = if dialled { Duration::ZERO } else { idle / 4 };
        let quiet = self.heard + idle.saturating_add(longer);
        if let Watch::Close | Watch::Alerted = self.watch {
            return quiet;
        }
        let quarter = u64::try_from(idle.as_nanos() / 4).unwrap_or(u64::MAX).max(1);
        let together = quiet.as_nanos().checked_next_multiple_of(quarter);
        together.map_or(Instant::FAR_FUTURE, Instant::from_nanos)
    }

    /// Anything has arrived. Returns whether that ends a suspicion.
    pub(super) const fn heard(&mut self, now: Instant) -> bool {
        self.heard = now;
        self.attempts = 0;
        let suspected = self.is_suspected();
        self.flags &= !SUSPECTED;
        suspected
    }

    /// When anything arrived for the last time.
    pub(super) const fn last_heard(&self) -> Instant {
        self.heard
    }

    /// What to do at this time. `heard_on_lanes` is when the peer was last heard on its other
    /// connections. If that was after the last ping, the ping may be waiting behind a long message
    /// on a shared link. The peer then gets as much time as a lane.
    pub(super) fn due(
        &mut self,
        config: &KeepAliveConfig,
        now: Instant,
        heard_on_lanes: Instant,
    ) -> Due {
        let quiet_until = self.quiet_until(config);
        if self.attempts == 0 && now < quiet_until {
            let stale = self.pinged + config.idle_timeout.saturating_mul(MEASURE_AFTER_IDLE);
            let measures = self.watch != Watch::Lane;
            return match measures && (self.last_ping == 0 || now >= stale) {
                true => Due::Measure(self.measure(now), quiet_until),
                false => Due::Wait(quiet_until),
            };
        }
        let Timing { idle, ping, attempts } = self.timing(config);
        let patience = self.heard + config.lane_timeout.max(idle);
        let alive = heard_on_lanes > self.pinged && now < patience;
        if self.attempts >= attempts && !alive && !Bug::PingsForever.is_planted() {
            return Due::Dead;
        }
        let unanswered = self.is_unanswered() && self.watch != Watch::Lane && !alive;
        let (id, again) = self.ping(ping, now);
        // If the peer watched this node closely, it would have pinged before this node had to.
        if self.watch == Watch::Alerted {
            self.watch = Watch::Loose;
        }
        if unanswered && self.flags & SUSPECTED == 0 {
            self.flags |= SUSPECTED;
            return Due::Suspect(id, again);
        }
        Due::Ping(id, again)
    }

    fn ping(&mut self, timeout: Duration, now: Instant) -> (u64, Instant) {
        self.attempts = self.attempts.saturating_add(1);
        (self.measure(now), now + timeout)
    }

    /// Returns the number of a ping that only measures the round trip. Not answering it does not
    /// count against the peer.
    pub(super) const fn measure(&mut self, now: Instant) -> u64 {
        self.last_ping = match self.last_ping.checked_add(1) {
            Some(next) => next,
            None => 1,
        };
        self.pinged = now;
        self.last_ping as u64
    }

    pub(super) fn pong(&self, now: Instant, id: u64) -> PongValue {
        match id {
            0 => PongValue::Stray,
            _ if id == u64::from(self.last_ping) => PongValue::RoundTrip(now.since(self.pinged)),
            _ if id < u64::from(self.last_ping) => PongValue::Late,
            _ => PongValue::Stray,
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
    fn dialled() -> (KeepAlive, KeepAliveConfig) {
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
    fn pings_go_out_at_the_configured_times_and_the_second_raises_suspicion() {
        let (mut keep_alive, config) = dialled();
        let mut due = |seconds| keep_alive.due(&config, at(seconds), NEVER);
        assert_eq!(due(19), Due::Wait(at(20)));
        assert_eq!(due(20), Due::Ping(2, at(30)));
        assert_eq!(due(30), Due::Suspect(3, at(40)));
        for (ping, seconds) in (4..=6).zip((40..).step_by(10)) {
            assert_eq!(due(seconds), Due::Ping(ping, at(seconds + 10)));
        }
        assert_eq!(due(70), Due::Dead);
        assert!(keep_alive.heard(at(70)) && !keep_alive.heard(at(70)), "trusted again, once");
    }

    #[test]
    fn by_default_a_silent_peer_is_given_up_within_ten_seconds() {
        let config = KeepAliveConfig::default();
        let began = (0..30).map(|tenths| Instant::from_millis(tenths * 100));
        for (began, dialled) in began.flat_map(|began| [(began, true), (began, false)]) {
            let mut keep_alive = KeepAlive::new(began, dialled, Watch::Close);
            let mut now = keep_alive.quiet_until(&config);
            loop {
                match keep_alive.due(&config, now, NEVER) {
                    Due::Dead => break,
                    Due::Ping(_, at) | Due::Suspect(_, at) => now = at,
                    other => panic!("{other:?} after silence"),
                }
            }
            let silent = now.since(began);
            let least = Duration::from_secs(5);
            let most = Duration::from_secs(10);
            assert!(silent > least && silent <= most, "{silent:?}");
        }
    }

    #[test]
    fn a_lane_is_closed_after_the_lane_timeout() {
        let config = KeepAliveConfig::default();
        let mut lane = KeepAlive::new(Instant::ZERO, true, Watch::Lane);
        let timeout = config.lane_timeout.as_secs();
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
        assert_eq!(keep_alive.quiet_until(&config), Instant::ZERO + config.lane_timeout / 3);
        let mut peer_pinged = |seconds| keep_alive.on_ping(&config, at(seconds));
        assert!(
            !peer_pinged(0) && !peer_pinged(20),
            "seldom: the peer does not watch this node closely"
        );
        assert!(
            peer_pinged(23) && !peer_pinged(26),
            "often: the peer watches closely, which is new only once"
        );
        let soon = Instant::ZERO + config.idle_timeout;
        assert_eq!(keep_alive.quiet_until(&config), soon);
        assert!(matches!(keep_alive.due(&config, soon, NEVER), Due::Ping(_, _)));
        keep_alive.heard(soon);
        assert!(keep_alive.quiet_until(&config) >= soon + config.lane_timeout / 3);
    }

    #[test]
    fn a_peer_that_is_heard_on_its_lanes_gets_as_much_time_as_a_lane() {
        let (mut keep_alive, config) = dialled();
        let lane_timeout = config.lane_timeout.as_secs();
        for seconds in (20..lane_timeout).step_by(10) {
            let due = keep_alive.due(&config, at(seconds), at(seconds - 1));
            assert!(matches!(due, Due::Ping(_, _)), "{due:?} after {seconds} s");
        }
        assert_eq!(keep_alive.due(&config, at(lane_timeout), at(lane_timeout - 1)), Due::Dead);
    }

    #[test]
    fn the_accepting_side_waits_a_quarter_longer() {
        let (_, config) = dialled();
        let keep_alive = KeepAlive::new(Instant::ZERO, false, Watch::Close);
        assert_eq!(keep_alive.quiet_until(&config), at(25));
    }

    #[test]
    fn the_round_trip_of_a_busy_connection_is_measured_from_time_to_time() {
        let (_, config) = dialled();
        let mut keep_alive = KeepAlive::new(Instant::ZERO, true, Watch::Close);
        let mut measured = 0;
        for seconds in (15..=615).step_by(15) {
            keep_alive.heard(at(seconds - 1));
            match keep_alive.due(&config, at(seconds), NEVER) {
                Due::Measure(_, until) => {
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
        let (mut keep_alive, config) = dialled();
        keep_alive.due(&config, at(20), NEVER);
        keep_alive.heard(at(25));
        assert_eq!(keep_alive.due(&config, at(30), NEVER), Due::Wait(at(45)));
        assert_eq!(keep_alive.due(&config, at(45), NEVER), Due::Ping(3, at(55)));
    }

    #[test]
    fn a_late_pong_is_told_from_a_stray_one() {
        let (mut keep_alive, config) = dialled();
        keep_alive.due(&config, at(20), NEVER);
        keep_alive.due(&config, at(30), NEVER);
        assert_eq!(keep_alive.pong(at(31), 3), PongValue::RoundTrip(Duration::from_secs(1)));
        assert_eq!(keep_alive.pong(at(31), 2), PongValue::Late);
        assert_eq!(keep_alive.pong(at(31), 0), PongValue::Stray);
        assert_eq!(keep_alive.pong(at(31), 9), PongValue::Stray);
    }

    #[test]
    fn the_greatest_number_of_attempts_can_be_made() {
        let (mut keep_alive, mut config) = dialled();
        config.max_attempts = u8::MAX;
        let pings =
            (0..).take_while(|i| keep_alive.due(&config, at(20 + 10 * i), NEVER) != Due::Dead);
        assert_eq!(pings.count(), 255);
    }
}
