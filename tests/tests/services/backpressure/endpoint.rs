//! The lanes of an `Endpoint`. One step of its network moves up to 64 KiB.

use std::iter::from_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::host::Service;
use partisan_proto::driver::mailbox::{Load, Subscription};
use partisan_proto::endpoint::Network;
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::messaging::interposition::{Kind as Shown, Passing, Side, Verdict};
use partisan_proto::processes::topics::{TopicCall, TopicEvent, TopicName, TopicServer, WhenFull};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{HandlerId, HandlerName};
use partisan_proto::wire::Destination;
use partisan_proto::{Broadcast, ChannelId, Contact, Instant, ProcessId, Send, SendReliable};

use super::QUEUE;
use crate::memory::PROBE;

static LONG: Bytes = Bytes::from_static(&[7; 20_000]);
const LIMIT: Load = Load { messages: 1 << 16, bytes: 16 << 20 };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Message,
    Output,
    Call,
    Acknowledged,
    Broadcast,
}

const KINDS: [Kind; 5] =
    [Kind::Message, Kind::Output, Kind::Call, Kind::Acknowledged, Kind::Broadcast];

/// Forwards each message to a process.
#[derive(Debug)]
struct Forward(ProcessId);

impl Actor for Forward {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Input::Message { payload, .. } = input {
            cx.send(&self.0.into(), payload);
        }
    }
}

/// Two endpoints. The first sends each kind of traffic to a separate receiver on the second.
struct Pair {
    net: Network,
    handler: HandlerId,
    receivers: [ProcessId; 4],
    caller: ProcessId,
    actor: ProcessId,
}

impl Pair {
    fn new() -> Self {
        let mut net = Network::default();
        let options = SpawnOptions::default;
        for _ in 0..2 {
            net.start(|options| options.limits.queue.payload_bytes = QUEUE).unwrap();
        }
        net[1].join(Instant::ZERO, Contact::at(Network::address(0))).unwrap();
        net.run_for(Duration::from_secs(1));
        let now = net.now();
        let handler = HandlerId::of(&HandlerName::new("default").unwrap());
        net[1].subscribe(handler, Subscription::lossy(LIMIT)).unwrap();
        let receivers = [(); 4].map(|()| net[1].attach(now, options()).unwrap());
        let caller = net[0].attach(now, options()).unwrap();
        let actor =
            net[0].spawn(now, Forward(receivers[Kind::Output as usize]), options()).unwrap();
        Self { net, handler, receivers, caller, actor }
    }

    /// Returns whether the endpoint accepted the payload.
    fn send(&mut self, kind: Kind, payload: Bytes) -> bool {
        let now = self.net.now();
        let sender = &mut self.net[0];
        let to = match kind {
            Kind::Output | Kind::Broadcast => self.actor,
            kind => self.receivers[kind as usize],
        };
        let channel = ChannelId::DEFAULT;
        let destination = Destination::of(&to.into());
        match kind {
            Kind::Message | Kind::Output => {
                let to = to.node;
                let key = None;
                let relay = false;
                sender.send(now, Send { to, channel, key, destination, relay, payload }).is_ok()
            }
            Kind::Call => {
                let server = Server::Process(to.into());
                sender.act(now, self.caller, |cx| cx.call(server, payload, None)).is_ok()
            }
            Kind::Acknowledged => {
                let message = SendReliable { destination, ..SendReliable::new(to.node, payload) };
                sender.send_reliable(now, message).is_ok()
            }
            Kind::Broadcast => {
                let handler = self.handler;
                let key = Bytes::new();
                sender.broadcast(now, Broadcast { handler, key, payload }).is_ok()
            }
        }
    }

    /// Receives all pending items of this kind, and returns their count.
    fn take(&mut self, kind: Kind) -> usize {
        let receiver = &mut self.net[1];
        match kind {
            Kind::Broadcast => from_fn(|| receiver.recv_broadcast(self.handler)).count(),
            kind => from_fn(|| receiver.receive(self.receivers[kind as usize])).count(),
        }
    }
}

#[test]
#[ignore = "long tier"]
fn any_two_kinds_of_traffic_share_a_saturated_lane_fairly() {
    for (busy, other) in KINDS.into_iter().flat_map(|busy| KINDS.map(|other| (busy, other))) {
        let mut pair = Pair::new();

        let mut sent = [0; 2];
        let mut arrived = [0; 2];
        for _ in (0..200).filter(|_| busy != other) {
            for (place, kind) in [busy, other].into_iter().enumerate() {
                // Keep up to 30 items of each kind in flight.
                while sent[place] < arrived[place] + 30 && pair.send(kind, LONG.clone()) {
                    sent[place] += 1;
                }
                arrived[place] += pair.take(kind);
            }
            if !pair.net.step() {
                pair.net.run_for(Duration::from_millis(1));
            }
        }

        let is_fair = 8 * arrived[1] >= arrived[0] && arrived[0] > 0;
        assert!(is_fair || busy == other, "{other:?} beside {busy:?}: {arrived:?}");
    }
}

#[test]
fn consecutive_publications_are_batched_into_few_frames() {
    let Pair { mut net, receivers: [subscriber, ..], caller, .. } = Pair::new();
    let topic = TopicName::new("news").unwrap();
    let ask = |net: &mut Network, index: usize, me: ProcessId, call: &TopicCall| {
        let now = net.now();
        let server = TopicServer::on(me.node);
        net[index].act(now, me, |cx| _ = server.call(cx, call, None).unwrap()).unwrap();
    };
    for (index, service) in
        [0, 1].into_iter().flat_map(|it| [(it, Service::Groups), (it, Service::Topics)])
    {
        let now = net.now();
        net[index].start_service(now, service).unwrap();
    }
    ask(&mut net, 1, subscriber, &TopicCall::Subscribe(topic.clone(), subscriber, WhenFull::Miss));
    net.run_for(Duration::from_secs(5));

    let frames = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&frames);
    net[1].interposers().add("count", move |passing: &Passing<'_>| {
        let is_message =
            matches!(passing.kind, Shown::Message(_)) && passing.side == Side::Receiving;
        counted.fetch_add(is_message.into(), Ordering::Relaxed);
        Verdict::Pass
    });

    for number in 0..100_u8 {
        ask(&mut net, 0, caller, &TopicCall::publish(&topic, ChannelId::DEFAULT, &number).unwrap());
    }
    net.run_for(Duration::from_secs(1));

    let events = from_fn(|| net[1].receive(subscriber)).filter_map(|input| match input {
        Input::Message { payload, .. } => TopicEvent::<u8>::read_unnamed(&payload),
        _ => None,
    });
    assert!(events.eq((0..100).map(TopicEvent::Message)));
    assert!(frames.load(Ordering::Relaxed) < 20, "{frames:?} frames");
}

#[test]
fn queued_short_messages_do_not_pin_read_buffers() {
    let mut pair = Pair::new();
    let before = (PROBE.in_use)();

    // The short messages of the four other kinds stay queued. The long ones, 20 MB in all, are
    // received, so their buffers must be freed.
    for round in 0..1000 {
        assert!(pair.send(KINDS[1 + round % 4], Bytes::from_static(b"short")));
        assert!(pair.send(Kind::Message, LONG.clone()));
        pair.net.run_for(Duration::ZERO);
        assert_eq!(pair.take(Kind::Message), 1);
    }

    let grown = (PROBE.in_use)().saturating_sub(before);
    assert!(grown < 2 << 20, "{grown} bytes");
}
