//! Tests of a host on a node without peers. The simulator tests cover hosts in a cluster.

use alloc::sync::Arc;
use alloc::vec;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::driver::built_in::{self, Description, SpawnRequest};
use crate::interface::{Answer, Command, Send, SendReliable, Server, Signal, SpawnOptions};
use crate::processes::host::{NameRefused, OUTPUT_PAUSE, Service};
use crate::processes::mailbox::INBOX_GRACE;
use crate::processes::testing::name;
use crate::types::{
    CallError, ChannelId, Duration, Failure, Incarnation, LossCause, NodeSpec, Target, read_whole,
    write_whole,
};
use crate::{Config, NodeOptions};

const SECOND: Duration = Duration::from_secs(1);
/// The limit of each mailbox.
const LIMIT: usize = 2;

struct Harness {
    now: Instant,
    node: Node,
    host: ProcessHost,
    ended: Vec<(ProcessId, ExitReason)>,
    refused: Vec<CommandError>,
    replies: Vec<Result<Answer, CommandError>>,
    is_stopped: bool,
}

impl Harness {
    fn new() -> Self {
        let now = Instant::ZERO;
        let config = Arc::new(Config::default());
        let addresses = vec!["127.0.0.1:9000".parse().unwrap()];
        let spec = NodeSpec::new("a@host".parse().unwrap(), addresses, &config.channels, vec![]);
        let spec = spec.unwrap();
        let incarnation = Incarnation(2);
        let start = NodeOptions { spec, incarnation, seed: [0; 32], snapshot: None, manager: None };
        let node = Node::start(now, start, config, &mut Outbox::default()).unwrap();
        let mailbox = Load { messages: LIMIT, ..Load::MAILBOX };
        let host = ProcessHost::new(now, &node, HostOptions { mailbox, ..HostOptions::default() });
        Self { now, node, host, ended: vec![], refused: vec![], replies: vec![], is_stopped: false }
    }

    fn handle(&mut self, event: Event) {
        let mut out = Outbox::default();
        self.host.handle(&mut self.node, self.now, event, &mut out);
        for action in out.actions {
            if let Some(Action::Reply { result, .. }) = self.host.on_action(&self.node, action) {
                self.replies.push(result);
            }
        }
    }

    fn settle(&mut self) {
        while let Some(event) = self.host.poll(self.now, &self.node) {
            match event {
                HostEvent::Node(event) => self.handle(event),
                HostEvent::Ready(process) => self.host.run(self.now, process),
                HostEvent::Ended { process, reason } => self.ended.push((process, reason)),
                HostEvent::NotSpawned { error, .. } => self.refused.push(error),
                HostEvent::Stopped => self.is_stopped = true,
                HostEvent::Readable(_) | HostEvent::Report { .. } => {}
            }
        }
    }

    fn wake(&mut self) {
        self.now = self.host.wake_at().unwrap();
        self.settle();
    }

    fn command(&mut self, command: Command) -> Result<Answer, CommandError> {
        self.handle(Event::Command { ticket: Ticket(1), command });
        self.settle();
        self.replies.pop().unwrap()
    }

    fn attach(&mut self, options: SpawnOptions) -> ProcessId {
        let process = self.host.attach(options);
        self.settle();
        process
    }

    fn act<R>(&mut self, process: ProcessId, code: impl FnOnce(&mut ActorContext<'_>) -> R) -> R {
        let result = self.host.act(self.now, process.serial, code).unwrap();
        self.settle();
        result
    }

    fn receive(&mut self, process: ProcessId) -> Option<Input> {
        let input = self.host.receive(process.serial);
        self.settle();
        input
    }

    fn messages(&mut self, process: ProcessId) -> Vec<Bytes> {
        let payload = |input| match input {
            Input::Message { payload, .. } => payload,
            other => panic!("{other:?}"),
        };
        core::iter::from_fn(|| self.receive(process)).map(payload).collect()
    }

    fn call<R: DeserializeOwned>(
        &mut self,
        caller: ProcessId,
        function: &str,
        argument: &impl Serialize,
    ) -> Result<R, CallError> {
        let server = Server::Function(caller.node, name(function));
        self.act(caller, |cx| cx.call(server, write_whole(argument).unwrap(), None));
        match self.receive(caller) {
            Some(Input::Signal(Signal::Answer { result, .. })) => Ok(read_whole(&result?).unwrap()),
            other => panic!("{other:?}"),
        }
    }

    fn send_reliable(&mut self, destination: Destination) -> Result<Answer, CommandError> {
        let send = SendReliable::new(self.node.instance().node, "x");
        self.command(Command::SendReliable(Box::new(SendReliable { destination, ..send })))
    }
}

fn named(text: &str) -> SpawnOptions {
    SpawnOptions { name: Some(name(text)), ..SpawnOptions::default() }
}

fn plain() -> SpawnOptions {
    SpawnOptions::default()
}

/// An actor that exits when it receives a message.
#[derive(Debug)]
struct ExitsOnMessage;

impl Actor for ExitsOnMessage {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if matches!(input, Input::Message { .. }) {
            cx.end(ExitReason::Normal);
        }
    }
}

#[test]
fn a_message_for_an_earlier_incarnation_reaches_no_process_and_is_not_acknowledged() {
    let mut harness = Harness::new();
    let process = harness.attach(plain());

    // The node is in its second incarnation.
    let earlier = Target::from(ProcessId { birth: Incarnation(1), ..process });

    harness.act(process, |cx| cx.send(&earlier, "old".into()));
    let refused = Err(CommandError::NoReceiver(process.node));
    assert_eq!(harness.send_reliable(Destination::of(&earlier)), refused);
    assert_eq!(harness.send_reliable(Destination::of(&process.into())), Ok(Answer::Acknowledged));

    assert_eq!(harness.messages(process), ["x"]);
    assert_eq!(harness.host.counters().undeliverable, 1);
}

#[test]
fn blocked_senders_resume_round_robin_and_exit_after_flushing_their_output() {
    let mut harness = Harness::new();
    let [receiver, a, b] = [(); 3].map(|()| harness.attach(plain()));

    for (sender, texts) in [(a, ["a1", "a2", "a3", "a4"]), (b, ["b1", "b2", "b3", "b4"])] {
        harness.act(sender, |cx| {
            texts.into_iter().for_each(|text| cx.send(&receiver.into(), text.into()));
            cx.end(ExitReason::Normal);
        });
    }

    assert_eq!(harness.host.waiting(&Destination::of(&receiver.into())).unwrap().messages, LIMIT);
    assert_eq!(harness.ended, []);
    assert_eq!(harness.messages(receiver), ["a1", "a2", "a3", "b1", "a4", "b2", "b3", "b4"]);
    assert_eq!(harness.ended, [(a, ExitReason::Normal), (b, ExitReason::Normal)]);
}

#[test]
fn a_sender_that_has_exited_does_not_block_other_senders() {
    let mut harness = Harness::new();
    let [receiver, a, b] = [(); 3].map(|()| harness.attach(plain()));

    harness.act(a, |cx| (0..=LIMIT).for_each(|_| cx.send(&receiver.into(), "a".into())));
    harness.act(b, |cx| cx.send(&receiver.into(), "b".into()));

    harness.host.end(a.serial, ExitReason::Killed);
    assert_eq!(harness.messages(receiver), ["a", "a", "b"]);
    assert_eq!(
        harness.host.counters().warnings + harness.host.counters().errors,
        1,
        "the loss is reported"
    );
}

#[test]
fn only_a_process_that_was_asked_to_stop_sends_its_buffered_output_before_its_exit() {
    use ExitReason::{Kill, Shutdown};
    let rows = [(&[Shutdown][..], false, 5), (&[Shutdown, Kill], true, 5), (&[Kill], false, LIMIT)];
    for (signals, traps_exits, expected) in rows {
        let mut harness = Harness::new();
        let [receiver, child, parent] = [(); 3].map(|()| harness.attach(plain()));
        harness.act(child, |cx| {
            cx.trap_exit(traps_exits);
            (0..5).for_each(|_| cx.send(&receiver.into(), "x".into()));
        });

        for reason in signals {
            assert_eq!(harness.ended, []);
            harness.act(parent, |cx| cx.exit(child, reason.clone()));
        }
        assert!(matches!(harness.ended[..], [(process, _)] if process == child), "{signals:?}");
        assert_eq!(harness.messages(receiver).len(), expected, "{signals:?}");
        assert_eq!(harness.node.losses().of(LossCause::SenderKilled), 5 - expected as u64);
    }
}

#[test]
fn a_full_mailbox_refuses_calls_and_a_call_behind_a_message_times_out() {
    let mut harness = Harness::new();
    let [server, a, b] = [(); 3].map(|()| harness.attach(plain()));

    // `a` fills the mailbox, and its own output up to one effect before it is paused.
    harness.act(a, |cx| {
        (0..LIMIT + OUTPUT_PAUSE - 1).for_each(|_| cx.send(&server.into(), "".into()))
    });

    let call = |cx: &mut ActorContext<'_>| cx.call(server.into(), Bytes::new(), Some(SECOND));
    let answer = |number, error| Some(Input::Signal(Signal::Answer { number, result: Err(error) }));
    let number = harness.act(b, call);
    assert_eq!(harness.receive(b), answer(number, CallError::Failed(Failure::Overloaded)));

    let number = harness.act(a, call);
    assert_eq!(harness.host.act(harness.now, a.serial, call), Err(CommandError::QueueFull(a.node)));
    harness.wake();
    assert_eq!(harness.now, Instant::ZERO + SECOND);
    assert_eq!(harness.receive(a), answer(number, CallError::Timeout));
}

#[test]
fn senders_wait_for_an_unopened_inbox_only_during_its_grace_period() {
    let mut harness = Harness::new();
    let sender = harness.attach(plain());
    let to = sender.node;
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let send = Send { to, channel, key: None, destination, relay: false, payload: "x".into() };

    harness.act(sender, |cx| (0..=LIMIT).for_each(|_| cx.send_with(send.clone())));
    assert!(!harness.host.has_room(&harness.node, &send));

    harness.wake();
    assert_eq!((harness.now, harness.host.counters().unopened), (Instant::ZERO + INBOX_GRACE, 1));
    assert_eq!(harness.send_reliable(Destination::Inbox), Err(CommandError::NoReceiver(to)));

    harness.host.open(&Destination::Inbox, Load::MAILBOX).unwrap();
    assert_eq!(harness.send_reliable(Destination::Inbox), Ok(Answer::Acknowledged));
    assert_eq!(core::iter::from_fn(|| harness.host.recv(&Destination::Inbox)).count(), LIMIT + 1);
}

#[test]
fn a_name_has_one_owner_and_a_failed_registration_terminates_the_process() {
    let mut harness = Harness::new();
    let mail = Destination::name("mail").unwrap();
    let server = Destination::name("server").unwrap();
    harness.host.open(&mail, Load::MAILBOX).unwrap();
    let holder = harness.attach(named("server"));

    assert_eq!(
        harness.host.open(&server, Load::MAILBOX),
        Err(NameRefused::OfProcess(holder.serial))
    );
    harness.attach(named("mail"));
    assert!(matches!(harness.refused[..], [CommandError::NameTaken { holder: Serial::NODE, .. }]));

    let second = harness.attach(plain());
    harness.act(second, |cx| {
        cx.register(name("server"));
        cx.send(&holder.into(), "too late".into());
    });
    assert!(matches!(harness.ended[..], [(process, ExitReason::Other(_))] if process == second));
    assert_eq!(harness.receive(holder), None);

    harness.command(Command::Unregister(name("server"))).unwrap();
    harness.host.open(&server, Load::MAILBOX).unwrap();
}

#[test]
fn an_alias_reaches_its_process_until_its_monitor_fires() {
    use crate::interface::{AliasUntil, MonitorOptions};
    let mut harness = Harness::new();
    let owner = harness.attach(plain());
    let watched = harness.host.spawn(Box::new(ExitsOnMessage), plain());
    let options = MonitorOptions { alias: Some(AliasUntil::MonitorEnds), ..Default::default() };
    let alias = Target::from(harness.act(owner, |cx| cx.monitor_with(watched, options)));

    harness.act(owner, |cx| cx.send(&alias, "in time".into()));
    assert_eq!(harness.messages(owner), ["in time"]);

    harness.act(owner, |cx| cx.send(&watched.into(), "quit".into()));
    assert!(matches!(harness.receive(owner), Some(Input::Signal(Signal::Down { .. }))));
    harness.act(owner, |cx| cx.send(&alias, "too late".into()));
    assert_eq!((harness.receive(owner), harness.host.counters().undeliverable), (None, 1));
}

#[test]
fn functions_reply_and_their_panics_reach_only_the_caller() {
    let mut harness = Harness::new();
    let me = harness.attach(named("me"));
    let echo = |payload: Bytes| if payload[0] == 0 { panic!("zero") } else { Ok(payload) };
    harness.host.register_function(name("echo"), Box::new(echo)).unwrap();
    assert_eq!(harness.host.register_function(name("echo"), Box::new(Ok)), Err(NameRefused::InUse));

    let failed = |failure| Err::<u8, _>(CallError::Failed(failure));
    assert_eq!(
        harness.call(me, "echo", &0_u8),
        failed(Failure::Exited(ExitReason::panicked("zero")))
    );
    assert_eq!(harness.call(me, "echo", &7_u8), Ok(7_u8));
    assert_eq!(harness.call(me, "other", &()), failed(Failure::NoFunction));
    assert_eq!(harness.call(me, "partisan.other", &()), failed(Failure::NoFunction));
    assert_eq!(harness.call(me, built_in::TAGS, &1_u8), failed(Failure::NotUnderstood));

    assert_eq!(harness.call(me, built_in::WHEREIS, &name("me")), Ok(Some(me)));
    assert_eq!(harness.call(me, built_in::PROCESSES, &()), Ok(vec![me]));
    let earlier = ProcessId { birth: Incarnation(1), ..me };
    assert_eq!(
        [me, earlier].map(|it| harness.call(me, built_in::IS_ALIVE, &it)),
        [Ok(true), Ok(false)]
    );

    let other = harness.attach(named("other"));
    harness.act(me, |cx| cx.send(&other.into(), "x".into()));
    let info: Option<Description> = harness.call(me, built_in::PROCESS_INFO, &other).unwrap();
    assert_eq!(info.map(|info| (info.names, info.waiting)), Some((vec![name("other")], 1)));
}

#[test]
fn a_suspended_process_starts_when_released_and_exits_if_its_spawner_exits_first() {
    let mut harness = Harness::new();
    let quits: Spawnable = Arc::new(|_| Ok(Box::new(ExitsOnMessage)));
    harness.host.register_spawnable(name("quits"), quits).unwrap();
    let spawner = harness.attach(plain());
    let request = SpawnRequest { held: true, ..SpawnRequest::new(name("quits"), vec![]) };
    let [released, orphan]: [ProcessId; 2] =
        [(); 2].map(|()| harness.call(spawner, built_in::SPAWN, &request).unwrap());

    harness.act(spawner, |cx| cx.send(&released.into(), "quit".into()));
    assert_eq!(harness.ended, []);

    // An exit signal with the reason `Normal` from the spawner releases the process.
    harness.act(spawner, |cx| cx.exit(released, ExitReason::Normal));
    assert_eq!(harness.ended.pop(), Some((released, ExitReason::Normal)));

    harness.act(spawner, |cx| cx.end(ExitReason::Shutdown));
    assert_eq!(harness.ended, [(spawner, ExitReason::Shutdown), (orphan, ExitReason::Shutdown)]);
}

#[test]
fn graceful_shutdown_signals_processes_kills_late_ones_and_stops_services_last() {
    let mut harness = Harness::new();
    let (actor, options) = Service::Groups.program();
    let service = harness.host.spawn(actor, options);
    let trapping =
        harness.host.spawn(Box::new(ExitsOnMessage), SpawnOptions { trap_exit: true, ..plain() });
    let non_trapping = harness.host.spawn(Box::new(ExitsOnMessage), plain());
    harness.settle();

    harness.host.stop(harness.now, SECOND);
    harness.attach(plain());
    assert_eq!(harness.refused, [CommandError::Stopping]);
    assert_eq!(harness.ended, [(non_trapping, ExitReason::Shutdown)]);
    assert!(!harness.is_stopped);

    let began = harness.now;
    while !harness.is_stopped {
        harness.wake();
    }
    assert_eq!(harness.now.since(began), SECOND * 2);
    assert_eq!(harness.host.shutdown_report().unwrap().killed_processes, 1);
    assert_eq!(
        harness.ended[1..],
        [(trapping, ExitReason::Killed), (service, ExitReason::Shutdown)]
    );
}

#[test]
fn an_overview_lists_the_fullest_mailboxes_and_the_running_services() {
    let mut harness = Harness::new();
    let [reader, sender] = [named("reader"), plain()].map(|options| harness.attach(options));
    harness.act(sender, |cx| (0..LIMIT).for_each(|_| cx.send(&reader.into(), "x".into())));

    let overview = harness.host.overview(harness.now);
    let [row] = &overview.mailboxes.fullest[..] else { panic!("{overview:?}") };
    assert_eq!((row.process, row.title(), row.messages), (Some(reader), "reader", LIMIT));
    assert_eq!((row.is_full, &overview.groups, &overview.topics), (true, &None, &None));
    assert_eq!(harness.call(sender, built_in::OVERVIEW, &()), Ok(overview));

    let (actor, options) = Service::Groups.program();
    harness.host.spawn(actor, options);
    harness.settle();
    assert!(harness.host.overview(harness.now).groups.is_some());
}

#[test]
fn a_message_that_can_never_be_sent_is_reported_and_one_for_an_absent_peer_is_not() {
    let mut harness = Harness::new();
    let sender = harness.attach(plain());
    let to = NodeId::from_u64(7);
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let send = Send { to, channel, key: None, destination, relay: false, payload: Bytes::new() };

    harness.act(sender, |cx| cx.send_with(send.clone()));
    assert_eq!(harness.host.counters().warnings, 0);

    harness
        .act(sender, |cx| cx.send_with(Send { to: sender.node, channel: ChannelId(99), ..send }));
    assert_eq!(harness.host.counters().warnings, 1);
}

#[test]
fn a_message_for_a_full_actor_causes_no_scan_of_its_mailbox() {
    use core::sync::atomic::{AtomicUsize, Ordering};

    /// An actor that is always full, and counts the mailbox scans that reach its monitor's signal.
    #[derive(Debug)]
    struct Full(ProcessId, Arc<AtomicUsize>);

    impl Actor for Full {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            cx.monitor(self.0);
        }

        fn handle(&mut self, _: &mut ActorContext<'_>, input: Input) {
            panic!("{input:?}");
        }

        fn is_full(&self) -> bool {
            true
        }

        fn awaits(&self, _: u64) -> bool {
            self.1.fetch_add(1, Ordering::Relaxed);
            false
        }
    }

    let mut harness = Harness::new();
    let searches = Arc::new(AtomicUsize::new(0));
    let [watched, sender] = [(); 2].map(|()| harness.attach(plain()));
    let full = harness.host.spawn(Box::new(Full(watched, Arc::clone(&searches))), plain());
    harness.settle();

    harness.act(watched, |cx| {
        cx.send(&full.into(), Bytes::new());
        cx.end(ExitReason::Normal);
    });
    assert!(searches.swap(0, Ordering::Relaxed) > 0);

    harness.act(sender, |cx| cx.send(&full.into(), Bytes::new()));
    assert_eq!(harness.host.waiting(&Destination::of(&full.into())).unwrap().messages, 2);
    assert_eq!(searches.load(Ordering::Relaxed), 0);
}
