//! The work for one message does not grow with the number of messages that wait, and they
//! remain valid.

use alloc::sync::Arc;

use super::*;
use crate::interface::Environment;
use crate::interface::testing::{id, instance};
use crate::interface::{Lane, Send};
use crate::types::{ConnectionId, Member, NodeSpec};
use crate::wire::Frame;

const MESSAGES: u64 = 200;

/// Lanes that are always full. Counts how often they are tried.
#[derive(Default)]
struct FullLanes {
    attempts: u64,
    /// The origins of the messages that the tried ones depend on.
    origins: Vec<Instance>,
}

impl Transport for FullLanes {
    fn transmit(
        &mut self,
        _: &mut Context<'_>,
        to: NodeId,
        _: Lane,
        frame: Frame,
    ) -> Result<ConnectionId, CommandError> {
        self.attempts += 1;
        if let Frame::Reliable { header, .. } = frame
            && let Some(causal) = header.causal
        {
            self.origins.extend(causal.after.iter().map(|before| before.origin));
        }
        Err(CommandError::QueueFull(to))
    }

    fn next_hop(&self, _: NodeId) -> Option<NodeId> {
        None
    }

    fn spec(&self, _: NodeId) -> Option<Arc<NodeSpec>> {
        None
    }

    fn members(&self) -> Vec<Member> {
        Vec::new()
    }
}

/// A sender with [`MESSAGES`] waiting acknowledged messages, and as many monotonic ones. Each has
/// its own key and its own time. The attempts so far are counted.
fn backlog() -> (Environment, Deliveries, FullLanes) {
    let config = Config::default();
    let mut lanes = FullLanes::default();
    let mut node = Environment::numbered(0, &config);
    let mut deliveries = Deliveries::new(&config);
    node.connect(1);
    for number in 0..MESSAGES {
        node.now += Duration::from_millis(1);
        let to = id(1);
        let channel = ChannelId::DEFAULT;
        let key = Some(number);
        let message = SendReliable { key, relay: true, ..SendReliable::new(to, "waits") };
        deliveries.send(&mut node.context(), &mut lanes, Ticket(number), message);
        let destination = Destination::Inbox;
        let payload = Bytes::new();
        let newest = Send { to, channel, key, destination, relay: false, payload };
        deliveries.send_newest(&mut node.context(), &mut lanes, newest).unwrap();
    }
    (node, deliveries, lanes)
}

#[test]
fn a_message_is_tried_when_it_is_sent_and_when_a_lane_has_room() {
    let (mut node, mut deliveries, mut lanes) = backlog();
    assert_eq!(core::mem::take(&mut lanes.attempts), 2 * MESSAGES);
    deliveries.drained(&mut node.context(), &mut lanes, id(1));
    assert_eq!(lanes.attempts, MESSAGES, "once for each key");
}

#[test]
fn an_acknowledgement_tries_no_other_message() {
    let (mut node, mut deliveries, _) = backlog();
    let mut lanes = FullLanes::default();
    let nothing = Acknowledgement { upto: 0, also: Default::default(), newest: Default::default() };
    deliveries.acknowledged(&mut node.context(), &mut lanes, instance(1), &nothing);
    assert_eq!(lanes.attempts, 0);
}

#[test]
fn an_expired_message_tries_no_other_message() {
    let (mut node, mut deliveries, _) = backlog();
    let mut lanes = FullLanes::default();
    while let Some((at, timer)) = node.context().timers.next() {
        node.now = at;
        deliveries.fire(&mut node.context(), &mut lanes, timer);
    }
    assert_eq!((deliveries.counters().expired, lanes.attempts), (MESSAGES, 0));
}

#[test]
fn waiting_causal_messages_name_each_other_by_the_incarnation_that_transmits_them() {
    let mut node = Environment::numbered(0, &config());
    let mut deliveries = Deliveries::new(&config());
    node.connect(1);
    let cx = &mut node.context();
    let label = Some(LabelId::of(&label()));
    let mut lanes = FullLanes::default();
    for number in 0..3 {
        if number == 2 {
            cx.catch_up(cx.me.instance.incarnation);
            deliveries.peer_up(cx, instance(1));
        }
        let message =
            SendReliable { key: Some(number), label, ..SendReliable::new(id(1), "waits") };
        deliveries.send(cx, &mut lanes, Ticket(number), message);
    }
    lanes.origins.clear();
    deliveries.drained(cx, &mut lanes, id(1));
    assert_eq!(lanes.origins, [cx.me.instance; 2]);
}
