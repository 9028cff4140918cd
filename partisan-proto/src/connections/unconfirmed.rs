//! Decides whether a lane that closes may have lost a cast or a plain message.
//!
//! - **State:** for each open lane, whether it has carried a message since its last
//!   probe, and whether that probe is unanswered.
//! - **Inputs:** the node's own messages, the driver's reports of its fast path, the lane's keep-alive timer,
//!   confirmations, and the close.
//! - **Outputs:** probes, and [`Change::MessagesInDoubt`].
//! - **Invariant:** a lane is *clean* only if the peer has delivered all its messages.
//!
//! A *probe* is the `Down` of a monitor that does not exist, which every node confirms. A lane with new
//! messages gets one when its keep-alive timer fires, so it is clean again about one ping interval after
//! its last message. A pong would not do, for three reasons:
//!
//! - A ping overtakes the messages in the send queue, and those that wait for a mailbox at the peer.
//! - On an idle lane, only the dialer pings.
//! - A lane that carries calls is never idle.

use alloc::boxed::Box;
use core::mem;

use super::Connections;
use super::liveness::OpenConnection;
use crate::interface::{Change, Context};
use crate::types::{CloseReason, ConnectionId, ExitReason, LossCause, MonitorId, NodeId, Serial};
use crate::wire::{Frame, ProcessMessage};

/// The owner of a probe's monitor. No process has this number, and neither do the probes of acknowledged
/// messages.
const PROBE_OWNER: Serial = Serial(u64::MAX - 1);

/// The messages of one lane that the peer has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unconfirmed {
    /// Whether some are behind the last probe.
    has_unprobed: bool,
    /// Whether some are ahead of a probe. At most one probe is in flight, so it needs no number.
    has_probed: bool,
}

impl Unconfirmed {
    /// Adds the messages that the driver has sent on its fast path.
    pub(super) fn ask_driver(&mut self, cx: &Context<'_>, lane: ConnectionId) {
        self.has_unprobed |= cx.receivers.as_ref().is_some_and(|it| it.take_sent_messages(lane));
    }

    /// Returns whether to send a probe.
    const fn begin_probe(&mut self) -> bool {
        let is_due = self.has_unprobed && !self.has_probed;
        if is_due {
            self.has_probed = mem::replace(&mut self.has_unprobed, false);
        }
        is_due
    }

    const fn is_clean(self) -> bool {
        !self.has_unprobed && !self.has_probed
    }
}

impl Connections {
    /// Records that the node has sent a cast or a plain message on a lane.
    pub(crate) fn on_message_sent(&mut self, lane: ConnectionId) {
        if let Some(open) = self.engine.table.open_mut(lane) {
            open.unconfirmed.has_unprobed = true;
        }
    }

    /// Probes a lane, if it has carried a message since its last probe.
    pub(super) fn probe_messages(&mut self, cx: &mut Context<'_>, lane: ConnectionId) {
        let Some(open) = self.engine.table.open_mut(lane) else { return };
        if open.slot().is_membership() || !cx.routes.has_session(open.slot().node) {
            return;
        }

        // What the driver reports now is in its queue, and so ahead of the probe.
        open.unconfirmed.ask_driver(cx, lane);
        if open.unconfirmed.begin_probe() {
            let monitor = MonitorId { owner: PROBE_OWNER, number: lane.as_u64() };
            let probe = ProcessMessage::Down { monitor, reason: ExitReason::NoProcess };
            cx.send_on(lane, Frame::Signal(Box::new(probe)));
        }
    }

    /// Handles a peer's signal if it confirms a probe. Returns whether it does.
    pub(crate) fn on_confirmation(&mut self, from: NodeId, message: &ProcessMessage) -> bool {
        let ProcessMessage::DownSeen { monitor: MonitorId { owner: PROBE_OWNER, number } } =
            *message
        else {
            return false;
        };
        let open = self.engine.table.open_mut(ConnectionId::from_u64(number));
        if let Some(open) = open.filter(|open| open.slot().node == from) {
            open.unconfirmed.has_probed = false;
        }
        true
    }
}

/// Counts a lane that closes with its session, unless the lane is clean.
pub(super) fn record_doubt(
    cx: &Context<'_>,
    lane: ConnectionId,
    open: &OpenConnection,
    is_graceful: bool,
) {
    let mut messages = open.unconfirmed;
    messages.ask_driver(cx, lane);
    cx.losses.record(LossCause::of_lane(is_graceful), (!messages.is_clean()).into());
}

/// Reports the close of a lane within a live session, unless the lane is clean.
pub(super) fn report_close(
    cx: &mut Context<'_>,
    lane: ConnectionId,
    open: &OpenConnection,
    reason: CloseReason,
) {
    let has_sent = cx.receivers.as_ref().is_some_and(|driver| driver.close_fast_path(lane));
    if has_sent || !open.unconfirmed.is_clean() {
        let node = open.slot().node;
        let channel = open.slot().channel;
        let may_be_graceful = reason == CloseReason::ClosedByPeer;
        cx.change(Change::MessagesInDoubt { node, channel, may_be_graceful });
    }
}

pub(crate) const fn is_message_probe(message: &ProcessMessage) -> bool {
    matches!(message, ProcessMessage::Down { monitor: MonitorId { owner: PROBE_OWNER, .. }, .. })
}

#[cfg(test)]
mod tests {
    use core::panic::AssertUnwindSafe;
    use core::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::connections::Slot;
    use crate::connections::tests::fixture::{accepted_session, environment, take_frames};
    use crate::interface::testing::id;
    use crate::interface::{Environment, Receivers};
    use crate::types::{ChannelId, Seed};
    use crate::wire::Destination;

    const LANE: ConnectionId = ConnectionId::accepted(2);

    /// A driver, and whether its fast path has sent a message that it has not reported.
    #[derive(Debug, Default)]
    struct FastPath(AtomicBool);

    impl Receivers for FastPath {
        fn accepts(&self, _: &Destination) -> bool {
            true
        }

        fn take_sent_messages(&self, _: ConnectionId) -> bool {
            self.0.swap(false, Ordering::Relaxed)
        }

        fn close_fast_path(&self, _: ConnectionId) -> bool {
            self.0.load(Ordering::Relaxed)
        }
    }

    /// A node with a session and a lane to node 1.
    struct Sender {
        env: Environment,
        connections: Connections,
        driver: FastPath,
    }

    impl Sender {
        fn new() -> Self {
            let mut env = environment();
            let mut connections = Connections::new(&Seed::default());
            let cx = &mut env.context();
            let session = accepted_session(1);
            connections.on_accepted(cx, session.connection, None);
            connections.engine.begin_session(cx, session);
            connections.on_accepted(cx, LANE, None);
            let slot = Slot { node: id(1), channel: ChannelId::DEFAULT, lane: 0 };
            connections.engine.begin_lane(cx, LANE, slot);
            take_frames(&mut env);
            Self { env, connections, driver: FastPath::default() }
        }

        /// Returns whether the timer sends a probe.
        fn probe(&mut self) -> bool {
            let mut cx = self.env.context();
            cx.receivers = Some(AssertUnwindSafe(&self.driver));
            self.connections.probe_messages(&mut cx, LANE);
            !take_frames(&mut self.env).is_empty()
        }

        fn confirm(&mut self, from: NodeId) {
            let monitor = MonitorId { owner: PROBE_OWNER, number: LANE.as_u64() };
            assert!(self.connections.on_confirmation(from, &ProcessMessage::DownSeen { monitor }));
        }

        fn reset_leaves_doubt(mut self) -> bool {
            let mut cx = self.env.context();
            cx.receivers = Some(AssertUnwindSafe(&self.driver));
            self.connections.on_closed(&mut cx, LANE, CloseReason::Broken);
            cx.changes.iter().any(|change| matches!(change, Change::MessagesInDoubt { .. }))
        }
    }

    #[test]
    fn a_lane_without_messages_needs_no_probe_and_loses_nothing() {
        let mut sender = Sender::new();
        assert!(!sender.probe());
        assert!(!sender.reset_leaves_doubt());
    }

    #[test]
    fn a_message_is_in_doubt_until_its_peer_confirms_a_later_probe() {
        for (steps, is_by_driver) in (0..4).flat_map(|steps| [(steps, false), (steps, true)]) {
            let mut sender = Sender::new();
            match is_by_driver {
                true => sender.driver.0.store(true, Ordering::Relaxed),
                false => sender.connections.on_message_sent(LANE),
            }

            assert!(steps < 1 || sender.probe());
            [id(2), id(1)].into_iter().take(steps.max(1) - 1).for_each(|it| sender.confirm(it));
            assert_eq!(sender.reset_leaves_doubt(), steps < 3, "after {steps} steps");
        }
    }

    #[test]
    fn a_confirmation_does_not_cover_the_messages_behind_its_probe() {
        for has_second_probe in [false, true] {
            let mut sender = Sender::new();
            sender.connections.on_message_sent(LANE);
            assert!(sender.probe());
            sender.driver.0.store(true, Ordering::Relaxed);
            assert!(!sender.probe(), "one probe at a time");
            sender.confirm(id(1));

            if has_second_probe {
                assert!(sender.probe());
                sender.confirm(id(1));
            }
            assert_eq!(sender.reset_leaves_doubt(), !has_second_probe);
        }
    }
}
