//! Large backlogs: the cost per message stays constant, and queued messages remain valid.

use alloc::sync::Arc;

use super::*;
use crate::interface::Environment;
use crate::interface::testing::{id, instance};
use crate::interface::{Lane, Parcel, Send, Transport};
use crate::types::{ConnectionId, LossCause, Member, NodeSpec};
use crate::wire::Frame;

const MESSAGES: u64 = 200;

/// A transport whose lanes are always congested. It counts transmission attempts.
#[derive(Default)]
struct FullLanes {
    attempts: u64,
    /// The origins of the causal dependencies in the attempted frames.
    origins: Vec<Instance>,
    /// How many more messages the lane to the first relay accepts, and the targets of those so far.
    relay_room: usize,
    relayed_to: Vec<NodeId>,
}

impl Transport for FullLanes {
    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        _: Lane,
        frame: Frame,
    ) -> Result<ConnectionId, CommandError> {
        self.attempts += 1;
        cx.routes.check(to)?;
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

impl RelayTransport for FullLanes {
    fn direct(&mut self) -> &mut impl Transport {
        self
    }

    fn relay(&mut self, _: &mut Context<'_>, parcel: Parcel) -> Result<(), CommandError> {
        self.relay_room =
            self.relay_room.checked_sub(1).ok_or(CommandError::QueueFull(parcel.to))?;
        self.relayed_to.push(parcel.to);
        Ok(())
    }
}

/// A sender with [`MESSAGES`] waiting acknowledged messages, and as many monotonic ones. Each has
/// its own ordering key and send time. The returned transport has counted the attempts so far.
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
        deliveries.send(&mut node.context(), &mut lanes, Ticket(number), message, false);
        let destination = Destination::Inbox;
        let payload = Bytes::new();
        let newest = Send { to, channel, key, destination, relay: false, payload };
        deliveries.send_newest(&mut node.context(), &mut lanes, newest).unwrap();
    }
    (node, deliveries, lanes)
}

#[test]
fn transmission_is_attempted_on_send_and_when_a_lane_drains() {
    let (mut node, mut deliveries, mut lanes) = backlog();
    assert_eq!(core::mem::take(&mut lanes.attempts), 2 * MESSAGES);

    deliveries.on_drained(&mut node.context(), &mut lanes, id(1));
    assert_eq!(lanes.attempts, MESSAGES, "once for each key");
}

#[test]
fn an_acknowledgement_does_not_retry_the_backlog() {
    let (mut node, mut deliveries, _) = backlog();
    let mut lanes = FullLanes::default();

    let nothing = Acknowledgement { upto: 0, also: Default::default(), newest: Default::default() };
    deliveries.acknowledged(&mut node.context(), &mut lanes, instance(1), &nothing);
    assert_eq!(lanes.attempts, 0);
}

/// A sender with ten messages for each of two nodes, which wait for the lane to their relay.
fn relayed_backlog() -> (Environment, Deliveries) {
    let config = Config::default();
    let mut node = Environment::numbered(0, &config);
    let mut deliveries = Deliveries::new(&config);
    for number in 0..20 {
        let to = id(2 + number as usize % 2);
        let message = SendReliable { relay: true, ..SendReliable::new(to, "waits") };
        deliveries.send(
            &mut node.context(),
            &mut FullLanes::default(),
            Ticket(number),
            message,
            false,
        );
    }
    (node, deliveries)
}

#[test]
fn receivers_take_turns_on_the_lane_to_their_relay() {
    let (mut node, mut deliveries) = relayed_backlog();
    let mut lanes = FullLanes::default();
    for _ in 0..4 {
        node.now += Duration::from_millis(1);
        lanes.relay_room = 1;
        deliveries.on_drained(&mut node.context(), &mut lanes, id(1));
    }

    let [first, second] = [id(2).min(id(3)), id(2).max(id(3))];
    assert_eq!(lanes.relayed_to, [first, second, first, second]);
}

#[test]
fn an_acknowledgement_does_not_retry_the_messages_that_wait_for_their_relay() {
    let (mut node, mut deliveries) = relayed_backlog();
    let mut lanes = FullLanes::default();

    let nothing = Acknowledgement { upto: 0, also: Default::default(), newest: Default::default() };
    deliveries.acknowledged(&mut node.context(), &mut lanes, instance(2), &nothing);
    assert_eq!(lanes.attempts, 0);
}

#[test]
fn an_expiry_does_not_retry_the_backlog() {
    let (mut node, mut deliveries, _) = backlog();
    let mut lanes = FullLanes::default();

    while let Some((at, timer)) = node.context().timers.next() {
        node.now = at;
        deliveries.on_timer(&mut node.context(), &mut lanes, timer);
    }

    assert_eq!((node.context().losses.count(LossCause::Expired), lanes.attempts), (MESSAGES, 0));
}

#[test]
fn queued_causal_dependencies_move_to_the_new_incarnation() {
    let mut node = Environment::numbered(0, &config());
    let mut deliveries = Deliveries::new(&config());
    node.connect(1);
    let cx = &mut node.context();
    let label = Some(LabelId::of(&label()));
    let mut lanes = FullLanes::default();

    for number in 0..3 {
        // The node takes a new incarnation before the third message.
        if number == 2 {
            cx.catch_up(cx.me.instance.incarnation);
            deliveries.on_peer_up(cx, instance(1));
        }
        let message =
            SendReliable { key: Some(number), label, ..SendReliable::new(id(1), "waits") };
        deliveries.send(cx, &mut lanes, Ticket(number), message, false);
    }

    lanes.origins.clear();
    deliveries.on_drained(cx, &mut lanes, id(1));
    // The second and the third message each depend on the one before.
    assert_eq!(lanes.origins, [cx.me.instance; 2]);
}
