//! Tests of endpoints on an in-memory network.

mod crowds;
mod encryption;
mod keyed;
mod leases;
mod limited_link;
mod requests;
mod supervisors;
mod traces;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::iter::from_fn;

use bytes::Bytes;

use super::network::Network;
use super::*;
use crate::config::Config;
use crate::interface::{
    Broadcast, Lane, Notification, Send, SendReliable, Server, Signal, SpawnOptions,
};
use crate::messaging::interposition::{Passing, Verdict};
use crate::node::built_in;
use crate::processes::behaviour::{Protocol, ServerRef};
use crate::processes::host::Service;
use crate::processes::mailbox::{Load, Next, Subscription};
use crate::processes::streams::{
    Arrival, IncomingStream, MAX_PIECE, OutgoingStream, Piece, Progress,
};
use crate::processes::testing::name;
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{
    ChannelId, ChannelOptions, Channels, CloseReason, Compression, Duration, ExitReason, OpenError,
    ProcessId, Target,
};
use crate::wire::Destination;

const SECOND: Duration = Duration::from_secs(1);
const INBOX: &Destination = &Destination::Inbox;

/// Starts endpoints, and joins each to the first.
fn cluster(count: usize, change: impl Fn(usize, &mut EndpointOptions)) -> Network {
    let mut net = Network::default();
    for index in 0..count {
        net.start(|options| change(index, options)).unwrap();
    }
    for index in 1..count {
        net[index].join(Instant::ZERO, Contact::at(Network::address(0))).unwrap();
    }
    net.run_for(SECOND);
    net
}

/// Two endpoints with small queues and mailboxes.
fn small_pair() -> Network {
    cluster(2, |_, options| {
        options.host.mailbox = Load { messages: 100, bytes: 1 << 20 };
        options.limits.queue.payload_bytes = 16 << 10;
    })
}

fn message(to: NodeId, payload: impl Into<Bytes>) -> Send {
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let payload = payload.into();
    Send { to, channel, key: None, destination, relay: false, payload }
}

/// Sends from endpoint 0 to the inbox of endpoint 1.
fn send(net: &mut Network, payload: impl Into<Bytes>) -> Result<Answer, CommandError> {
    let now = net.now();
    let to = net[1].id();
    net[0].send(now, message(to, payload))
}

fn inbox(net: &mut Network, index: usize) -> Vec<Bytes> {
    from_fn(|| net[index].recv(INBOX)).map(|message| message.payload).collect()
}

fn attach(net: &mut Network, index: usize) -> ProcessId {
    let now = net.now();
    net[index].attach(now, SpawnOptions::default()).unwrap()
}

/// Sends the numbers below `end`, in batches of 100. A message to itself triggers each batch.
#[derive(Debug)]
struct Counting {
    to: NodeId,
    next: u32,
    end: u32,
}

impl Actor for Counting {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.send(&cx.me().into(), Bytes::new());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        for number in self.next..self.next + 100 {
            cx.send_with(message(self.to, number.to_le_bytes().repeat(25)));
        }
        self.next += 100;
        match self.next < self.end {
            true => self.start(cx),
            false => cx.end(ExitReason::Normal),
        }
    }
}

#[test]
#[ignore = "long tier"]
fn all_messages_of_an_actor_reach_a_slow_receiver_in_bounded_memory() {
    let mut net = small_pair();
    let now = net.now();
    let to = net[1].id();
    net[0].spawn(now, Counting { to, next: 0, end: 60_000 }, SpawnOptions::default()).unwrap();

    let mut next = 0_u32;
    while next < 60_000 {
        let before = next;
        net.run_for(SECOND);
        // The bound covers the mailbox, the send queue, the socket and one read. A frame is 106
        // bytes.
        let waiting = net[1].host().waiting(INBOX).unwrap().messages;
        assert!(waiting <= 100 + (16 + 64 + 64) * 1024 / 106, "{waiting}");

        for payload in inbox(&mut net, 1) {
            assert_eq!(payload[..4], next.to_le_bytes());
            next += 1;
        }
        assert!(next > before, "stuck at {next}");
        assert!(next > 50_000 || net[0].node().processes().count() == 1, "the actor must wait");
    }
}

#[test]
fn a_blocked_sender_gets_writable_as_soon_as_the_queue_drains() {
    let mut net = small_pair();

    // With its header, each frame has 1 KiB, so 16 of them fill the send queue.
    let sent = (0..).take_while(|_| send(&mut net, vec![0; 1018]).is_ok()).count();
    assert_eq!((sent, send(&mut net, "")), (16, Err(CommandError::QueueFull(net[1].id()))));
    assert!(!net.events(0).contains(&EndpointEvent::Writable));

    net.run_for(Duration::ZERO);
    assert_eq!(net.events(0), [EndpointEvent::Writable]);
    assert_eq!(inbox(&mut net, 1).len(), sent);
}

#[test]
fn a_full_mailbox_pauses_only_its_own_senders() {
    let mut net = small_pair();
    let other = Destination::name("other").unwrap();
    net[1].open_mailbox(&other, Load::MAILBOX).unwrap();

    // The inbox has capacity for only 100 of these.
    (0..150).for_each(|_| _ = send(&mut net, "x").unwrap());
    net.run_for(Duration::ZERO);
    assert_eq!(net[1].blocked.len(), 1, "the socket is not read at first");
    net.run_for(SECOND);

    // Sends to the inbox are now refused, but those to the other mailbox arrive.
    let now = net.now();
    let to = net[1].id();
    assert_eq!(send(&mut net, "held"), Err(CommandError::QueueFull(to)));
    net[0].send(now, Send { destination: other.clone(), ..message(to, "passes") }).unwrap();
    net.run_for(Duration::ZERO);
    assert_eq!(net[1].recv(&other).unwrap().payload, "passes");
    assert!(!net.events(0).contains(&EndpointEvent::Writable));

    // Emptying the inbox resumes its sender.
    assert_eq!(inbox(&mut net, 1).len(), 150);
    net.run_for(Duration::ZERO);
    assert_eq!(net.events(0), [EndpointEvent::Writable]);
    send(&mut net, "resumed").unwrap();
}

#[test]
fn a_socket_is_not_read_while_the_mailbox_overflow_is_exhausted() {
    let mut net = cluster(2, |_, options| {
        (options.host.mailbox.messages, options.host.overflow_bytes) = (10, 0);
    });
    (0..100).for_each(|_| _ = send(&mut net, "x").unwrap());
    net.run_for(SECOND);
    let lane = *net[1].blocked.first().unwrap();
    assert!(net[1].read_buffer(lane).is_none());

    for _ in 0..10 {
        assert_eq!(inbox(&mut net, 1).len(), 10);
        net.run_for(Duration::ZERO);
    }
    assert!(net[1].read_buffer(lane).is_some());
}

#[test]
fn a_full_local_mailbox_applies_backpressure() {
    let mut net = small_pair();
    let now = net.now();
    let me = net[0].id();

    // The inbox has capacity for 100 messages.
    let sent = (0..).take_while(|_| net[0].send(now, message(me, "x")).is_ok()).count();
    let reliable = net[0].send_reliable(now, SendReliable::new(me, "x"));
    assert_eq!((sent, reliable), (100, Err(CommandError::QueueFull(me))));

    net[0].recv(INBOX).unwrap();
    net.run_for(Duration::ZERO);
    assert!(net.events(0).contains(&EndpointEvent::Writable));
}

#[test]
fn a_message_for_a_process_of_an_earlier_incarnation_does_not_reach_the_new_one() {
    let mut net = small_pair();
    let old = attach(&mut net, 1);
    net.restart(1, |_| {}).unwrap();
    let new = attach(&mut net, 1);
    assert!(old.serial == new.serial && old != new);
    net.run_for(10 * SECOND);
    net.events(0);

    // Both kinds of message address the old process, whose serial the new one has reused.
    let now = net.now();
    let destination = Destination::of(&old.into());
    let plain = Send { destination: destination.clone(), ..message(old.node, "old") };
    net[0].send(now, plain).unwrap();
    let reliable = SendReliable { destination, ..SendReliable::new(old.node, "old") };
    let ticket = net[0].send_reliable(now, reliable).unwrap();
    net.run_for(SECOND);

    assert_eq!((net[1].receive(new), net[1].host().counters().undeliverable), (None, 1));
    let result = Err(CommandError::NoReceiver(old.node));
    assert_eq!(net.events(0), [EndpointEvent::Reply { ticket, result }]);
    assert_eq!(net[1].act(now, old, |_| ()), Err(CommandError::NoSuchProcess(old.serial)));
}

#[test]
fn acknowledged_messages_and_broadcasts_arrive_and_are_announced() {
    let mut net = cluster(3, |_, _| {});
    let now = net.now();
    let to = net[2].id();
    let handler = HandlerId::of(&"default".parse().unwrap());
    let unknown = HandlerId::of(&"unknown".parse().unwrap());
    let queue = || Subscription::lossless(Load::MAILBOX);
    assert_eq!(net[2].subscribe(unknown, queue()), Err(CommandError::UnknownHandler(unknown)));
    net[2].subscribe(handler, queue()).unwrap();
    (0..3).for_each(|index| _ = net.events(index));

    let ticket = net[1].send_reliable(now, SendReliable::new(to, "one")).unwrap();
    let broadcast = Broadcast { handler, key: Bytes::new(), payload: "all".into() };
    let id = net[1].broadcast(now, broadcast).unwrap();
    net.run_for(SECOND);

    let acknowledged = EndpointEvent::Reply { ticket, result: Ok(Answer::Acknowledged) };
    assert!(net.events(1).contains(&acknowledged));
    let events = net.events(2);
    assert!(events.contains(&EndpointEvent::Messages(Destination::Inbox)));
    assert!(events.contains(&EndpointEvent::Broadcasts(handler)));
    assert_eq!(inbox(&mut net, 2), ["one"]);
    assert!(matches!(net[2].recv_broadcast(handler), Some(Next::Message(one)) if one.id == id));
}

#[test]
fn a_plain_loop_of_broadcasts_is_paced_by_a_slow_subscriber_and_loses_nothing() {
    const PAYLOAD: usize = 64 << 10;
    const CACHED: usize = 8;
    let mut net = cluster(3, |_, options| {
        options.config.broadcast.cache.bytes = CACHED * PAYLOAD;
        options.config.broadcast.cache.messages = CACHED;
    });
    let handler = HandlerId::of(&"default".parse().unwrap());
    // Endpoint 0 broadcasts, and endpoint 2 takes one message every 100 ms.
    net[2]
        .subscribe(handler, Subscription::lossless(Load { messages: 2, bytes: PAYLOAD }))
        .unwrap();

    let mut ids = Vec::new();
    let mut arrived = Vec::new();
    let mut can_send = true;
    while arrived.len() < 100 {
        while can_send && ids.len() < 100 {
            let now = net.now();
            let payload = alloc::vec![7; PAYLOAD].into();
            match net[0].broadcast(now, Broadcast { handler, key: Bytes::new(), payload }) {
                Ok(id) => ids.push(id),
                Err(CommandError::QueueFull(_)) if ids.len() >= CACHED => can_send = false,
                Err(error) => panic!("{error} after {}", ids.len()),
            }
        }

        net.run_for(SECOND / 10);
        can_send |= net.events(0).contains(&EndpointEvent::Writable);
        match net[2].recv_broadcast(handler) {
            Some(Next::Message(message)) => arrived.push(message.id),
            other => panic!("{other:?}"),
        }
        assert!(ids.len() - arrived.len() < 64, "the sender is paced");
    }

    assert_eq!(arrived, ids);
}

#[test]
fn registered_and_built_in_functions_reply() {
    let mut net = small_pair();
    let now = net.now();
    let there = net[1].id();
    let me = attach(&mut net, 0);
    net[1].register_function(name("twice"), |text| Ok(text.repeat(2).into())).unwrap();

    for (function, argument, answer) in [("twice", "ab", "abab"), (built_in::TAGS, "", "\0")] {
        let server = Server::Function(there, name(function));
        let number = net[0].act(now, me, |cx| cx.call(server, argument.into(), None)).unwrap();
        net.run_for(Duration::ZERO);
        assert!(net.events(0).contains(&EndpointEvent::Inputs(me)));
        let answer = Signal::Answer { number, result: Ok(answer.into()) };
        assert_eq!(net[0].receive(me), Some(Input::Signal(answer)));
    }
}

#[test]
fn a_second_start_of_a_service_is_refused() {
    let mut net = cluster(1, |_, _| {});
    let now = net.now();
    net[0].start_service(now, Service::Groups).unwrap();
    let again = net[0].start_service(now, Service::Groups);
    assert!(matches!(again, Err(CommandError::NameTaken { .. })), "{again:?}");
}

#[test]
fn attached_processes_carry_a_stream_that_is_longer_than_all_queues() {
    let mut net = small_pair();
    let now = net.now();
    let writer = attach(&mut net, 0);
    let reader = attach(&mut net, 1);
    let open =
        |cx: &mut ActorContext<'_>| OutgoingStream::open(cx, reader, b"", Lane::default(), None);
    let mut outgoing = net[0].act(now, writer, open).unwrap();
    net.run_for(Duration::ZERO);
    let Some(Input::Request { reply_to, .. }) = net[1].receive(reader) else {
        panic!("no opening")
    };
    let mut incoming = net[1].act(now, reader, |cx| IncomingStream::accept(cx, reply_to)).unwrap();

    let mut pieces = 0;
    let mut received = 0;
    let mut progress = None;
    for _ in 0..100 {
        net.run_for(SECOND / 10);
        let now = net.now();
        while let Some(Input::Signal(signal)) = net[0].receive(writer) {
            progress = net[0].act(now, writer, |cx| outgoing.handle(cx, &signal)).unwrap();
        }
        while outgoing.room() > 0 {
            // After 40 full pieces, an empty one ends the stream.
            let mut piece = Piece::default();
            pieces += usize::from(pieces < 40 && piece.add(&[7; MAX_PIECE]) > 0);
            net[0].act(now, writer, |cx| outgoing.send(cx, piece)).unwrap().unwrap();
        }
        while let Some(input) = net[1].receive(reader) {
            let take = |cx: &mut ActorContext<'_>| match incoming.handle(cx, &input) {
                Some(Arrival::Piece(bytes, receipt)) => {
                    received += bytes.len();
                    receipt.give(cx);
                }
                Some(Arrival::End(receipt)) => receipt.give(cx),
                other => panic!("{other:?}"),
            };
            net[1].act(now, reader, take).unwrap();
        }
    }

    assert_eq!((received, progress), (40 * MAX_PIECE, Some(Progress::Confirmed)));
}

#[test]
fn signals_are_paused_only_while_their_own_queue_share_is_full() {
    let mut net = small_pair();
    let now = net.now();
    let watcher = attach(&mut net, 0);
    let watched = attach(&mut net, 1);

    // Messages fill their share of the queue. Some monitors still pass, until theirs is full too.
    while send(&mut net, vec![0; 1018]).is_ok() {}
    net[0].act(now, watcher, |cx| (0..1000).for_each(|_| _ = cx.monitor(watched))).unwrap();
    let set = net[0].node().process(watcher.serial).unwrap().monitors.len();
    assert!((100..1000).contains(&set), "{set}");

    net.run_for(Duration::ZERO);
    assert_eq!(net[1].node().process(watched.serial).unwrap().watched_by, 1000);
}

#[test]
fn a_channel_with_compression_writes_less() {
    let mut net = cluster(2, |_, options| {
        let lz4 = ChannelOptions { compression: Compression::Lz4, ..ChannelOptions::default() };
        let channels = Channels::new([("default".parse().unwrap(), lz4)]).unwrap();
        options.config = Config { channels, ..Config::default() };
    });

    let before = net.written;
    send(&mut net, vec![7; 100_000]).unwrap();
    net.run_for(Duration::ZERO);
    assert!(net.written - before < 1000 && inbox(&mut net, 1) == [vec![7; 100_000]]);
}

#[test]
fn interposers_drop_delay_repeat_and_rewrite_on_both_sides() {
    // Side 0 is the sender, and side 1 the receiver.
    for side in 0..2 {
        let mut net = cluster(2, |_, options| options.limits.delayed_messages = 1);
        net[side].interposers().add("all", |passing: &Passing<'_>| match passing.payload {
            b"drop" => Verdict::Drop,
            b"late" | b"too many" => Verdict::Delay(SECOND),
            b"twice" => Verdict::Duplicate,
            b"old" => Verdict::Rewrite("new".into()),
            _ => std::panic::resume_unwind(Box::new("a bug")),
        });

        for text in ["drop", "late", "too many", "twice", "old", "panics"] {
            send(&mut net, text).unwrap();
        }

        net.run_for(SECOND / 2);
        assert_eq!(inbox(&mut net, 1), ["too many", "twice", "twice", "new", "panics"]);

        // The two refused verdicts are the second delay, which exceeds the limit, and the panic.
        net.run_for(SECOND / 2);
        assert_eq!((inbox(&mut net, 1), net[side].refused_verdicts()), (vec!["late".into()], 2));
    }
}

/// Sends a last message to a process when it is asked to exit.
#[derive(Debug)]
struct SendsOnExit(Target);

impl Actor for SendsOnExit {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        cx.send(&self.0, "goodbye".into());
        cx.end(ExitReason::Shutdown);
    }
}

#[test]
fn graceful_shutdown_stops_processes_and_flushes_queues_before_closing_sockets() {
    let mut net = cluster(2, |_, _| {});
    let now = net.now();
    let listener = attach(&mut net, 1);
    let traps = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
    net[0].spawn(now, SendsOnExit(listener.into()), traps).unwrap();
    send(&mut net, vec![0; 500_000]).unwrap();

    net[0].stop(now);
    assert!(!net[0].is_stopped());
    net.run_for(Duration::ZERO);

    assert!(net[0].is_stopped());
    assert_eq!(inbox(&mut net, 1).len(), 1);
    assert!(matches!(net[1].receive(listener), Some(Input::Message { .. })));
    assert!(net.events(1).iter().any(|event| matches!(
        event,
        EndpointEvent::Notification(Notification::NodeDown { reason: CloseReason::Stopped, .. })
    )));
    assert_eq!(send(&mut net, "late"), Err(CommandError::Stopping));
}

#[test]
fn shutdown_completes_at_the_flush_deadline_if_the_peer_does_not_read() {
    let mut net = small_pair();
    let now = net.now();

    // The I/O tasks are discarded, so nothing reaches the peer.
    net[0].stop(now);
    while net[0].poll_io(now).is_some() {}
    assert!(!net[0].is_stopped());
    while net[0].poll_io(now + Duration::from_millis(4_999)).is_some() {}
    assert!(!net[0].is_stopped());
    while net[0].poll_io(now + 5 * SECOND).is_some() {}
    assert!(net[0].is_stopped());
}

#[test]
fn a_dial_timeout_moves_on_to_the_next_address() {
    let mut net = cluster(1, |_, _| {});
    let now = net.now();
    let addresses = vec![Network::address(7), Network::address(8)];
    net[0].join(now, Contact { name: None, addresses: addresses.clone() }).unwrap();

    let mut tasks = |now| -> Vec<Io> {
        from_fn(|| net[0].poll_io(now)).filter(|io| !matches!(io, Io::Store(_))).collect()
    };
    let [Io::Connect(id, ref first)] = tasks(now)[..] else { panic!("no dial") };
    assert_eq!(*first, addresses[0]);

    let late = now + Config::default().connections.dial_timeout;
    assert_eq!(tasks(late), [Io::Close(id), Io::Connect(id, addresses[1].clone())]);

    net[0].on_connect_failed(late, id, OpenError::Unreachable);
    assert!(net[0].connections.is_empty() && net[0].deadlines.is_empty());
    assert!(net.events(0).iter().any(|event| matches!(
        event,
        EndpointEvent::Notification(Notification::ContactDialFailed { .. })
    )));
}

#[test]
fn an_oversized_frame_before_the_handshake_closes_the_connection() {
    let mut net = cluster(1, |_, _| {});
    let now = net.now();
    let endpoint = &mut net[0];
    let id = endpoint.accept(now, None);
    assert!(from_fn(|| endpoint.poll_io(now)).eq([Io::Read(id)]));

    // The header of a frame of 2,048 bytes.
    endpoint.read_buffer(id).unwrap()[..5].copy_from_slice(&[0, 0, 8, 0, 1]);
    endpoint.on_read(now, id, 5);
    assert_eq!(
        (endpoint.poll_io(now), endpoint.node().counters().malformed),
        (Some(Io::Close(id)), 1)
    );
}

#[test]
fn a_busy_actor_does_not_starve_the_sockets() {
    let mut net = small_pair();
    let now = net.now();
    let me = net[0].id();
    #[derive(Debug)]
    struct Busy;
    impl Actor for Busy {
        fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
            cx.send(&cx.me().into(), Bytes::new());
        }
    }
    let busy = net[0].spawn(now, Busy, SpawnOptions::default()).unwrap();
    net[0]
        .send(now, Send { destination: Destination::of(&busy.into()), ..message(me, "") })
        .unwrap();

    send(&mut net, "passes").unwrap();
    assert!(net.step() && net.step());
    assert_eq!((inbox(&mut net, 1), net[0].wake_at()), (vec!["passes".into()], Some(now)));
}

#[test]
fn discovery_joins_what_a_lookup_finds_and_makes_the_node_ready() {
    let mut net = Network::default();
    (0..2).for_each(|_| _ = net.start(|_| {}).unwrap());
    let discovery = net[0].discover();
    net.run_for(SECOND);
    assert!(matches!(net.events(0)[..], [EndpointEvent::LookUp { .. }]));

    let now = net.now();
    let found = [0, 1].map(|index| Contact::at(Network::address(index)));
    assert_eq!(net[0].check_ready(now), Err(NotReady::Alone));

    net[0].on_lookup(now, discovery, Ok((found.into(), 60 * SECOND)));
    net.run_for(SECOND);
    assert_eq!((net[0].check_ready(now), net[0].node().members().len()), (Ok(()), 2));
    assert!(!net.events(0).iter().any(|event| matches!(event, EndpointEvent::Reply { .. })));
}

#[test]
fn discovery_joins_each_listed_node_that_has_none_under_a_partial_view() {
    let mut net = Network::default();
    let manager = crate::config::HyParViewConfig::default;
    (0..4)
        .for_each(|_| _ = net.start(|options| options.config.manager = manager().into()).unwrap());
    let discovery = net[0].discover();
    net.run_for(SECOND);

    let now = net.now();
    let found = [0, 1, 2, 3].map(|index| Contact::at(Network::address(index)));
    net[0].on_lookup(now, discovery, Ok((found.into(), 60 * SECOND)));
    net.run_for(3 * SECOND);
    assert_eq!(net[0].node().members().len(), 4);
}

#[test]
fn the_roster_reports_a_join_new_tags_and_a_graceful_shutdown() {
    use crate::services::groups::RosterEvent::{Joined, Left, Updated};

    let mut net = cluster(2, |_, options| options.config.roster = true);
    let now = net.now();
    let mut listener = net[0].roster_events(now).unwrap();
    net.run_for(SECOND);

    let tags = built_in::tags(["db".parse().unwrap()]).unwrap();
    net[1].set_tags(tags.clone());
    net.run_for(SECOND);
    let now = net.now();
    let other = net[1].id();
    net[1].stop(now);
    net.run_for(SECOND);

    let events = from_fn(|| net[0].take_event(&mut listener)).map(Result::unwrap);
    let events = Vec::from_iter(events.filter(|event| event.entry().id() == other));
    assert!(matches!(&events[..], [Joined(_), Updated(_), Left(it)] if it.tags() == &tags[..]));
}

#[test]
fn a_drained_subscription_is_notified_of_the_next_broadcast() {
    let mut net = cluster(2, |_, _| {});
    let handler = HandlerId::of(&"default".parse().unwrap());
    net[1].subscribe(handler, Subscription::lossy(Load::MAILBOX)).unwrap();

    for _ in 0..2 {
        let now = net.now();
        let key = Bytes::new();
        let payload = Bytes::new();
        net[0].broadcast(now, Broadcast { handler, key, payload }).unwrap();
        net.run_for(SECOND);
        assert!(net.events(1).contains(&EndpointEvent::Broadcasts(handler)));
        assert!(net[1].recv_broadcast(handler).is_some());
    }
}

#[test]
fn the_events_of_an_application_that_only_receives_stay_bounded() {
    let mut net = cluster(1, |_, options| options.limits.events = 4);
    net.events(0);
    let now = net.now();
    let endpoint = &mut net[0];

    for _ in 0..100 {
        endpoint.send(now, message(endpoint.id(), "x")).unwrap();
        assert!(endpoint.recv(INBOX).is_some());
    }

    assert_eq!(net.events(0), vec![EndpointEvent::Messages(Destination::Inbox); 4]);
}

#[test]
fn a_process_cannot_register_the_name_of_a_mailbox() {
    let mut net = cluster(1, |_, _| {});
    net[0].open_mailbox(&Destination::name("mail").unwrap(), Load::MAILBOX).unwrap();
    let now = net.now();
    let process = attach(&mut net, 0).serial;
    net.events(0);

    let ticket = net[0].command(now, Command::Register { name: name("mail"), process });
    let result = Err(CommandError::NameTaken { name: name("mail"), holder: Serial::NODE });
    assert_eq!(net.events(0), [EndpointEvent::Reply { ticket, result }]);
    assert_eq!(net[0].node().whereis(&name("mail")), None);
}

#[test]
fn an_async_server_may_await_any_future_if_the_driver_has_a_waker() {
    use core::sync::atomic::{AtomicBool, Ordering};
    use core::task::{Poll, Waker};
    use std::sync::OnceLock;

    use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};

    /// Publishes its waker, and replies after that waker is woken.
    #[derive(Debug)]
    struct Waits(Arc<OnceLock<Waker>>);

    impl Protocol for Waits {
        type Call = ();
        type Reply = ();
        type Cast = ();
    }

    impl AsyncServer for Waits {
        async fn handle_call(&mut self, (): (), _: &AsyncContext) {
            let waker_slot = &*self.0;
            core::future::poll_fn(|task| match waker_slot.set(task.waker().clone()) {
                Ok(()) => Poll::Pending,
                Err(_) => Poll::Ready(()),
            })
            .await;
        }
    }

    struct Woken(AtomicBool);

    impl alloc::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let waker_slot = Arc::new(OnceLock::new());
    let driver = Arc::new(Woken(AtomicBool::new(false)));
    let mut net = cluster(1, |_, options| options.waker = Some(Arc::clone(&driver).into()));
    let now = net.now();
    let me = attach(&mut net, 0);
    let server = AsyncServerProcess::of_async(Waits(Arc::clone(&waker_slot)));
    let options = SpawnOptions { name: Some(name("waits")), ..SpawnOptions::default() };
    net[0].spawn(now, server, options).unwrap();

    let server = ServerRef::<Waits>::named(me.node, name("waits"));
    net[0].act(now, me, |cx| _ = server.call(cx, &(), None).unwrap()).unwrap();
    net.run_for(SECOND);
    assert_eq!(net[0].receive(me), None);

    driver.0.store(false, Ordering::Relaxed);
    waker_slot.get().unwrap().wake_by_ref();
    assert!(driver.0.load(Ordering::Relaxed));
    let now = net.now();
    assert_eq!(net[0].poll_io(now), None);
    let answer = net[0].receive(me);
    assert!(matches!(answer, Some(Input::Signal(Signal::Answer { result: Ok(_), .. }))));
}
