//! Fires the monitors and links on a channel that may have lost a cast or a plain message.
//! `connections/unconfirmed.rs` decides whether it may have.
//!
//! The node does not know which process has sent a message, so all the application's monitors of that peer's
//! processes on that channel fire, and on the default channel all its links to them break, except those
//! between a supervisor and its child.
//!
//! A peer that shuts down closes its lanes too, and that may arrive before its goodbye, and before its last
//! signals on other lanes. So if the peer has closed the lane, nothing fires until the lane has opened again or
//! the wait for it has ended. No later call can succeed on that lane before then.

use alloc::vec::Vec;

use super::Processes;
use crate::interface::{Context, Lane, Transport};
use crate::monitors::Input;
use crate::types::{ChannelId, LossCause, MonitorId, NodeId, Serial, Target};
use crate::wire::Destination;

/// The tag of the monitors that the library sets inside application processes, such as a supervisor's monitor of
/// a remote child. They guard only calls, and rely on both nodes seeing a loss, so no broken lane or dropped cast fires them.
#[doc(hidden)]
pub const SESSION_TAG: u64 = 0xFF73_6D01_9DC4_E7B1;

impl Processes {
    /// Handles [`Change::MessagesInDoubt`](crate::interface::Change::MessagesInDoubt).
    pub(super) fn on_messages_in_doubt(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, channel): (NodeId, ChannelId),
        may_be_graceful: bool,
    ) {
        match cx.routes.control_connection(node) {
            Some(session) if may_be_graceful => _ = self.in_doubt.insert((node, channel), session),
            _ => self.on_lane_broken(cx, transport, (node, channel)),
        }
    }

    /// Handles the end of the wait for a lane, which has opened or failed to.
    pub(crate) fn on_lane_wait_ended(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
        channel: ChannelId,
    ) {
        // Race: the wait also ends with its session, which fires what the peer's last signals have not. A
        // new session may have replaced it already.
        let session = self.in_doubt.get(&(node, channel)).copied();
        if session.is_some() && session == cx.routes.control_connection(node) {
            self.in_doubt.remove(&(node, channel));
            self.on_lane_broken(cx, transport, (node, channel));
        }
    }

    /// Settles the lanes that a peer has closed before its session ended.
    pub(super) fn end_doubts(&mut self, cx: &Context<'_>, node: NodeId, is_graceful: bool) {
        let before = self.in_doubt.len();
        self.in_doubt.retain(|(other, _), _| *other != node);
        cx.losses.record(LossCause::of_lane(is_graceful), (before - self.in_doubt.len()) as u64);
    }

    fn on_lane_broken(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        lane: (NodeId, ChannelId),
    ) {
        cx.losses.record(LossCause::BrokenLane, 1);
        self.fail_channel(cx, transport, lane, None);
    }

    /// Fires the application's monitors and links on the lanes of a channel. If the `destination` of the lost
    /// message is known, those of other processes stay.
    pub(crate) fn fail_channel(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, channel): (NodeId, ChannelId),
        destination: Option<&Destination>,
    ) {
        let may_have_lost =
            |target: &Target| destination.is_none_or(|it| *it == Destination::of(target));

        let concerned =
            self.monitors.of_processes_at(node).filter(|(monitor, target, lane, tag)| {
                // A node's handle cannot choose a channel for its monitors, so they cover all.
                let covers_all = monitor.owner == Serial::NODE && *lane == Lane::default();
                (covers_all || cx.routes.used_channel(node, lane.channel) == Some(channel))
                    && may_have_lost(target)
                    && self.is_of_application(*monitor, *tag)
            });
        let concerned: Vec<MonitorId> = concerned.map(|(monitor, ..)| monitor).collect();
        for monitor in concerned {
            self.feed(cx, transport, Input::MonitorFailed { monitor });
        }

        if channel != ChannelId::DEFAULT {
            return;
        }
        let links = self.monitors.links_at(node).filter(|(process, other)| {
            may_have_lost(&(*other).into())
                && !self.is_of_library(*process)
                && !self.monitors.is_link_spared(*process, *other)
        });
        let links: Vec<_> = links.collect();
        // All links break before any process exits, as when a session is lost.
        let outputs = self.with_monitors(cx, |monitors, host, outputs| {
            for (process, other) in links {
                monitors.break_link(process, other, host, outputs);
            }
        });
        self.perform_all(cx, transport, outputs);
    }
}
