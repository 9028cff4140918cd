//! Checks backpressure: a paused receiver blocks only its own senders, no message is lost, and its
//! mailbox stays within its bound.

use partisan_proto::types::Epoch;
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, Duration, Send};

use super::messages::exchanges;
use crate::check::{Violation, ViolationKind};
use crate::world::{MAILBOX, World};

/// How many messages are sent to the paused inbox.
const MESSAGES: u32 = 4 * MAILBOX as u32;
/// The minimum interval between two messages.
const MIN_SEND_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum number of messages in flight when backpressure starts. The mailbox can absorb more.
const MAX_IN_FLIGHT: u32 = 16;
/// How long the receiver stays paused after the last message. It exceeds the keep-alive timeout.
const PAUSE_DURATION: Duration = Duration::from_secs(90);
/// How long a message to another mailbox may take meanwhile.
const OTHER_MAILBOX_TIMEOUT: Duration = Duration::from_secs(2);

/// Pauses one inbox while a peer sends to it, and reports any violation.
pub(super) fn settle(world: &mut World) {
    // Skipped with X-BOT, which drops the queued messages when it replaces a neighbor.
    let Some((from, to)) = connected_pair(world).filter(|(from, _)| !exchanges(world, *from))
    else {
        return;
    };
    let session = session(world, from, to);
    world.record(true);
    let violation = check_paused_inbox(world, from, to);
    world.record(false);
    // A partial view may have replaced the neighbor meanwhile.
    let is_same_session = session.is_some() && self::session(world, from, to) == session;
    if let Some((kind, text)) = violation.filter(|_| is_same_session) {
        world.report(Violation::new(kind, world.now(), Some(to), text));
    }
}

fn connected_pair(world: &World) -> Option<(usize, usize)> {
    let live: Vec<usize> = world.live().collect();
    let pairs = live.iter().flat_map(|from| live.iter().map(move |to| (*from, *to)));
    let mut pairs = pairs.filter(|(from, to)| from != to);
    pairs.find(|(from, to)| world.is_connected(*from, *to) && world.is_connected(*to, *from))
}

/// The session of two neighbors. After a partial view has replaced a neighbor, it may still use the
/// session to measure the link, but without the lanes of the channels.
fn session(world: &World, node: usize, peer: usize) -> Option<Epoch> {
    let peer = world.hosts()[peer].name().id();
    let node = world.hosts()[node].node().filter(|node| node.neighbors().contains(peer))?;
    node.routes().peer(peer).map(|routes| routes.epoch)
}

/// Pauses the inbox of `to`, sends more messages than it can hold, and resumes it. Returns the
/// first violation.
fn check_paused_inbox(
    world: &mut World,
    from: usize,
    to: usize,
) -> Option<(ViolationKind, String)> {
    let before = world.deliveries(to).len();
    world.pause_receiver(to, &Destination::Inbox);

    let network = world.network();
    let round_trip = network.longest(from, to) + network.longest(to, from);
    let pace = MIN_SEND_INTERVAL.max(round_trip / MAX_IN_FLIGHT);
    // One ordering key keeps all messages on one lane, so they must arrive in FIFO order.
    let ordering_key = Some(0);
    for number in 0..MESSAGES {
        world.send(from, to, ChannelId::DEFAULT, ordering_key, number.to_be_bytes().to_vec());
        world.run_for(pace);
    }
    let is_other_delivered = send_to_another(world, from, to)?;

    world.run_for(PAUSE_DURATION);
    let waiting = world.mailbox_len(to, &Destination::Inbox);
    world.resume_receiver(to, &Destination::Inbox);
    world.run_for(Duration::from_secs(5));

    let arrived = world.deliveries(to)[before..].iter();
    // The messages of this check are those with a 4-byte payload: their sequence number.
    let inbox = arrived.filter(|(_, delivery)| {
        delivery.destination == Destination::Inbox && delivery.payload.len() == 4
    });
    let numbers: Vec<_> = inbox.map(|(_, delivery)| delivery.payload.to_vec()).collect();
    let expected = (0..MESSAGES).map(|number| number.to_be_bytes().to_vec());
    if !numbers.iter().cloned().eq(expected) {
        let text = format!("{} of {MESSAGES} messages arrived, or not in order", numbers.len());
        return Some((ViolationKind::Undelivered, text));
    }

    if !is_other_delivered {
        let text =
            format!("a message to another mailbox took longer than {OTHER_MAILBOX_TIMEOUT:?}");
        return Some((ViolationKind::Undelivered, text));
    }
    (waiting > MAILBOX).then(|| {
        (ViolationKind::Overrun, format!("mailbox overflow: {waiting} messages, limit {MAILBOX}"))
    })
}

/// Sends to another mailbox on the same node. Returns whether the message arrives in time.
fn send_to_another(world: &mut World, from: usize, to: usize) -> Option<bool> {
    let destination = Destination::name("other")?;
    let send = Send {
        to: world.hosts()[to].name().id(),
        channel: ChannelId::DEFAULT,
        key: Some(0),
        destination: destination.clone(),
        relay: false,
        payload: b"passes".to_vec().into(),
    };
    world.command(from, Command::Send(send));
    world.run_for(OTHER_MAILBOX_TIMEOUT);
    let arrived = world.deliveries(to).iter();
    Some(arrived.rev().any(|(_, delivery)| delivery.destination == destination))
}

#[cfg(test)]
mod tests {
    use partisan_proto::wire::{ControlMessage, FlowMessage, Frame};

    use super::*;
    use crate::network::rules::{InFlight, Verdict};
    use crate::world::WorldOptions;

    /// The violations in a cluster of three nodes with this rule for frames.
    fn found(rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static) -> Vec<ViolationKind> {
        let mut world = World::new(WorldOptions::default());
        world.add_nodes(3);
        (1..3).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(10));
        world.rule(rule);
        settle(&mut world);
        assert_eq!(world.waiting_sends(0), 0);
        world.violations().iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn a_paused_receiver_keeps_its_bound_and_loses_nothing() {
        assert_eq!(found(|_| Verdict::Pass), []);
    }

    #[test]
    fn missing_backpressure_is_reported() {
        let silent = found(|frame| match frame.frame {
            Frame::Control(ControlMessage::Flow(FlowMessage::Hold(_))) => Verdict::Drop,
            _ => Verdict::Pass,
        });
        assert_eq!(silent, [ViolationKind::Overrun]);
    }

    #[test]
    fn a_lost_resume_message_is_reported() {
        let mut world = World::new(WorldOptions::default());
        world.add_nodes(2);
        world.join(1, 0);
        world.run_for(Duration::from_secs(10));

        world.rule(|frame| match frame.frame {
            Frame::Control(ControlMessage::Flow(FlowMessage::Resume(_))) => Verdict::Drop,
            _ => Verdict::Pass,
        });

        settle(&mut world);
        let kinds: Vec<_> = world.violations().iter().map(|violation| violation.kind).collect();
        assert_eq!(kinds, [ViolationKind::Undelivered]);
    }
}
