//! A session with one peer, with its channels and lanes.
//!
//! - **State:** the [`PeerChannels`] (`lanes.rs`), the faults of lanes (`faults.rs`), whether the
//!   manager knows of the session (`overlay.rs`), and whether it is closing.
//! - **Inputs:** a completed handshake, lanes that open and close, and a goodbye.
//! - **Outputs:** the peer's routes, and the notifications about the peer and its channels.
//! - **Invariant:** until a goodbye, the routes list exactly the open lanes. Only a session in the
//!   overlay reports that its peer or a channel is up or down.
//!
//! If a dial races with an existing session, the node pings the peer immediately. So a half-open
//! session, which only one side still has, closes after one ping timeout.
//!
//! After a peer says goodbye, leaves or is removed, this node sends nothing more to it. The
//! connections stay open until the peer closes them or a deadline passes, so that its last messages
//! arrive.

mod faults;
mod lanes;
mod overlay;

pub(super) use self::overlay::OverlayState;

use alloc::boxed::Box;
use alloc::sync::Arc;

use self::faults::LaneFaults;
use super::on_demand::Usage;
use super::table::Origin;
use crate::channels::{Input, PeerChannels};
use crate::interface::{self, Change, Context, Lanes, PeerRoutes, Timer};
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, Epoch, Incarnation, Instance, Instant, NodeId,
    NodeSpec,
};
use crate::wire::{ControlMessage, Frame, GoodbyeReason, Hello, MIN_FRAME_LIMIT};

/// What the handshake of a membership connection has established.
pub(crate) struct NewSession {
    pub(crate) connection: ConnectionId,
    pub(crate) origin: Origin,
    /// The address that answered this node's dial, if the driver has reported it.
    pub(crate) dialed: Option<Address>,
    pub(crate) instance: Instance,
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) epoch: Epoch,
    /// The index of the secret that both nodes share.
    pub(crate) secret: u8,
    pub(crate) features: u64,
    pub(crate) max_frame: u32,
    /// Whether the session begins outside the overlay.
    pub(crate) is_on_demand: bool,
    pub(crate) is_for_leases: bool,
}

/// A session with a peer.
#[derive(Debug)]
pub(crate) struct Session {
    instance: Instance,
    /// This node's incarnation, as the peer knows it.
    local_incarnation: Incarnation,
    epoch: Epoch,
    /// Where this side dialed the session, unless that is exactly what the peer advertises.
    opened_at: Option<Arc<[Address]>>,
    began: Instant,
    round_trip: Option<Duration>,
    /// The last sample that the session has given to the node's estimate, from a handshake or from pings.
    pub(crate) rtt_sample: Duration,
    channels: PeerChannels,
    /// `None` while nothing is known to be wrong with the lanes.
    faults: Option<Box<LaneFaults>>,
    /// Set once the session is closing, usually because the peer said goodbye. This node still
    /// receives what the peer sent earlier, but sends nothing more.
    goodbye: Option<CloseReason>,
    overlay_state: OverlayState,
    /// Whether this is a session on demand between a lease holder and a voter, which is exempt from
    /// `max_sessions`.
    is_for_leases: bool,
    /// `None` until either node has considered the session to be outside the overlay.
    usage: Option<Box<Usage>>,
}

impl Session {
    /// Negotiates the lanes, and publishes routes in which none is open yet.
    pub(crate) fn begin(
        cx: &mut Context<'_>,
        new: &NewSession,
        opened_at: Option<Arc<[Address]>>,
    ) -> Self {
        let NewSession { instance, epoch, .. } = *new;
        let ours = &cx.config.channels;
        let theirs = new.spec.channels();
        let is_dialer = new.origin != Origin::Accepted;
        let channels = PeerChannels::new(cx.config, theirs, is_dialer);
        let lane_counts = ours.iter().map(|(channel, ..)| channels.lanes_of(channel).len() as u8);

        let routes = PeerRoutes {
            instance,
            epoch,
            max_frame: new.max_frame.max(MIN_FRAME_LIMIT),
            anchor: new.connection,
            channels: Lanes::none_open(lane_counts),
        };
        cx.routes.up(routes, new.features);
        cx.routes.set_common_channels(instance.node, ours.common_with(theirs));

        Self {
            instance,
            local_incarnation: cx.me.instance.incarnation,
            epoch,
            opened_at,
            began: cx.now,
            round_trip: None,
            rtt_sample: Duration::ZERO,
            channels,
            faults: None,
            goodbye: None,
            overlay_state: if new.is_on_demand {
                OverlayState::Outside
            } else {
                OverlayState::Inside
            },
            is_for_leases: new.is_for_leases,
            usage: new.is_on_demand.then(|| Box::new(Usage::new(cx.now))),
        }
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.instance.node
    }

    pub(crate) const fn instance(&self) -> Instance {
        self.instance
    }

    pub(crate) const fn local_incarnation(&self) -> Incarnation {
        self.local_incarnation
    }

    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether this side dialed the membership connection. If so, it dials the lanes, too.
    pub(crate) const fn is_connector(&self) -> bool {
        self.channels.is_dialer()
    }

    pub(crate) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub(crate) const fn goodbye(&self) -> Option<CloseReason> {
        self.goodbye
    }

    pub(crate) const fn opened_at(&self) -> Option<&Arc<[Address]>> {
        self.opened_at.as_ref()
    }

    /// The time since the session began, or last entered the overlay.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.since(self.began)
    }

    /// Whether the session is not draining, as it does after a goodbye, a leave or a removal.
    pub(crate) const fn is_live(&self) -> bool {
        self.goodbye.is_none()
    }

    /// The peer, as the other components know it.
    pub(crate) fn peer(&self, spec: &Arc<NodeSpec>) -> interface::Peer {
        interface::Peer { instance: self.instance, spec: spec.clone(), epoch: self.epoch }
    }

    /// Whether the sender of a hello belongs to the session. Its incarnation may be newer than at the
    /// start of the session, because a node raises it when others report a higher one.
    pub(crate) fn includes(&self, theirs: &Hello) -> bool {
        self.epoch == theirs.epoch && theirs.incarnation >= self.instance.incarnation
    }

    /// Records a round trip, and returns the sample for the node's estimate.
    pub(crate) fn on_round_trip(&mut self, cx: &mut Context<'_>, span: Duration) -> Duration {
        if self.is_in_overlay() {
            cx.change(Change::RoundTrip { node: self.node(), span });
        }

        // Use the smaller of the last two samples, because a single slow pong indicates a pause of
        // either node rather than network latency.
        let previous = self.round_trip.replace(span);
        self.rtt_sample = span.min(previous.unwrap_or(span));
        self.rtt_sample
    }

    pub(crate) const fn take_round_trip(&mut self) -> Option<Duration> {
        self.round_trip.take()
    }

    pub(crate) fn send_goodbye(&self, cx: &mut Context<'_>, reason: CloseReason) {
        let goodbye = match reason {
            CloseReason::Left => GoodbyeReason::Left,
            CloseReason::Removed => GoodbyeReason::Removed,
            CloseReason::Stopped => GoodbyeReason::Stopping,
            CloseReason::Requested => GoodbyeReason::Requested,
            CloseReason::OTHER_MANAGER => GoodbyeReason::OtherManager,
            _ => GoodbyeReason::NotWanted,
        };
        if let Some(connection) = self.membership_connection() {
            cx.send_on(connection, Frame::Control(ControlMessage::Goodbye(goodbye)));
        }
    }

    /// Stops sending, and gives the peer `timeout` to close its connections.
    pub(crate) fn drain(&mut self, cx: &mut Context<'_>, reason: CloseReason, timeout: Duration) {
        self.goodbye = Some(reason);
        self.update_lanes(cx, Input::Drain);
        cx.routes.down(self.node());
        self.end_waits(cx);
        cx.set_timer(Timer::EndGoodbye(self.node()), timeout);
    }
}

/// Why a session closes whose peer has said this goodbye.
pub(crate) const fn close_reason(goodbye: GoodbyeReason) -> CloseReason {
    match goodbye {
        GoodbyeReason::Left => CloseReason::Left,
        GoodbyeReason::Removed => CloseReason::Removed,
        GoodbyeReason::Stopping => CloseReason::Stopped,
        GoodbyeReason::Requested => CloseReason::Requested,
        GoodbyeReason::NotWanted => CloseReason::NotWanted,
        GoodbyeReason::OtherManager => CloseReason::OTHER_MANAGER,
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::connections::table::Table;
    use crate::connections::tests::fixture::{accepted_session, environment, take_notifications};
    use crate::interface::testing::id;
    use crate::interface::{Environment, Notification};

    fn with_all_lanes(env: &mut Environment, new: &NewSession) -> Session {
        let cx = &mut env.context();
        let mut session = Session::begin(cx, new, None);
        session.announce(cx, &new.spec, None);
        let slots: Vec<_> = session.missing_lanes().collect();
        for (number, slot) in (1..).zip(slots) {
            session.on_lane_opened(cx, &mut Table::default(), slot, ConnectionId::accepted(number));
        }
        session
    }

    #[test]
    fn a_session_on_demand_is_reported_like_a_new_one_when_it_enters_the_overlay() {
        let mut ordinary = environment();
        with_all_lanes(&mut ordinary, &accepted_session(1));
        let expected = take_notifications(&mut ordinary);
        assert_eq!(expected.last(), Some(&Notification::FullyConnected { node: id(1) }));

        let mut env = environment();
        let new = NewSession { is_on_demand: true, ..accepted_session(1) };
        let mut session = with_all_lanes(&mut env, &new);
        assert_eq!(take_notifications(&mut env), []);

        session.enter_overlay(&mut env.context(), &new.spec, None);
        assert_eq!(take_notifications(&mut env), expected);
    }

    #[test]
    fn a_goodbye_withdraws_the_routes_but_keeps_the_lanes() {
        let mut env = environment();
        let mut session = with_all_lanes(&mut env, &accepted_session(1));
        assert!(env.routes.session(id(1)).is_some());

        session.drain(&mut env.context(), CloseReason::Left, Duration::from_secs(1));

        assert!(env.routes.session(id(1)).is_none());
        assert!(session.is_complete());
    }
}
