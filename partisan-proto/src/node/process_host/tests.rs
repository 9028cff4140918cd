//! The host of a node without peers. The simulator tests hosts in a cluster.

use alloc::sync::Arc;
use alloc::vec;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::built_in::{self, Description, SpawnRequest};
use crate::interface::{Answer, Command, Send, SendReliable, Server, Signal, SpawnOptions};
use crate::processes::host::{NameRefused, OUTPUT_PAUSE, Service};
use crate::processes::mailbox::INBOX_GRACE;
use crate::processes::testing::name;
use crate::types::{
    CallError, ChannelId, Duration, Failure, Incarnation, NodeSpec, Target, read_whole, write_whole,
};
use crate::{Config, NodeOptions};

const SECOND: Duration = Duration::from_secs(1);
/// The limit of each mailbox.
const LIMIT: usize = 2;

struct Rig {
    now: Instant,
    node: Node,
    host: ProcessHost,
    ended: Vec<(ProcessId, ExitReason)>,
    refused: Vec<CommandError>,
    replies: Vec<Result<Answer, CommandError>>,
    is_stopped: bool,
}

impl Rig {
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

/// Ends when it gets a message.
#[derive(Debug)]
struct Quits;

impl Actor for Quits {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if matches!(input, Input::Message { .. }) {
            cx.end(ExitReason::Normal);
        }
    }
}

#[test]
fn a_message_for_an_earlier_incarnation_reaches_no_process_and_is_not_acknowledged() {
    let mut rig = Rig::new();
    let process = rig.attach(plain());
    let earlier = Target::from(ProcessId { birth: Incarnation(1), ..process });
    rig.act(process, |cx| cx.send(&earlier, "old".into()));
    let refused = Err(CommandError::NoReceiver(process.node));
    assert_eq!(rig.send_reliable(Destination::of(&earlier)), refused);
    assert_eq!(rig.send_reliable(Destination::of(&process.into())), Ok(Answer::Acknowledged));
    assert_eq!(rig.messages(process), ["x"]);
    assert_eq!(rig.host.counters().undeliverable, 1);
}

#[test]
fn senders_wait_for_a_full_mailbox_take_turns_and_end_after_their_output() {
    let mut rig = Rig::new();
    let [receiver, a, b] = [(); 3].map(|()| rig.attach(plain()));
    for (sender, texts) in [(a, ["a1", "a2", "a3", "a4"]), (b, ["b1", "b2", "b3", "b4"])] {
        rig.act(sender, |cx| {
            texts.into_iter().for_each(|text| cx.send(&receiver.into(), text.into()));
            cx.end(ExitReason::Normal);
        });
    }
    assert_eq!(rig.host.waiting(&Destination::of(&receiver.into())).unwrap().messages, LIMIT);
    assert_eq!(rig.ended, []);
    assert_eq!(rig.messages(receiver), ["a1", "a2", "a3", "b1", "a4", "b2", "b3", "b4"]);
    assert_eq!(rig.ended, [(a, ExitReason::Normal), (b, ExitReason::Normal)]);
}

#[test]
fn a_sender_that_has_ended_holds_up_no_other() {
    let mut rig = Rig::new();
    let [receiver, a, b] = [(); 3].map(|()| rig.attach(plain()));
    rig.act(a, |cx| (0..=LIMIT).for_each(|_| cx.send(&receiver.into(), "a".into())));
    rig.act(b, |cx| cx.send(&receiver.into(), "b".into()));
    rig.host.end(a.serial, ExitReason::Killed);
    assert_eq!(rig.messages(receiver), ["a", "a", "b"]);
    assert_eq!(rig.host.counters().warnings + rig.host.counters().errors, 1, "the loss is told");
}

#[test]
fn a_full_mailbox_refuses_calls_and_a_call_behind_a_message_times_out() {
    let mut rig = Rig::new();
    let [server, a, b] = [(); 3].map(|()| rig.attach(plain()));
    rig.act(a, |cx| (0..LIMIT + OUTPUT_PAUSE - 1).for_each(|_| cx.send(&server.into(), "".into())));
    let call = |cx: &mut ActorContext<'_>| cx.call(server.into(), Bytes::new(), Some(SECOND));
    let answer = |number, error| Some(Input::Signal(Signal::Answer { number, result: Err(error) }));
    let number = rig.act(b, call);
    assert_eq!(rig.receive(b), answer(number, CallError::Failed(Failure::Overloaded)));

    let number = rig.act(a, call);
    assert_eq!(rig.host.act(rig.now, a.serial, call), Err(CommandError::QueueFull(a.node)));
    rig.wake();
    assert_eq!(rig.now, Instant::ZERO + SECOND);
    assert_eq!(rig.receive(a), answer(number, CallError::Timeout));
}

#[test]
fn senders_wait_for_an_unopened_inbox_only_during_its_grace() {
    let mut rig = Rig::new();
    let sender = rig.attach(plain());
    let to = sender.node;
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let send = Send { to, channel, key: None, destination, relay: false, payload: "x".into() };
    rig.act(sender, |cx| (0..=LIMIT).for_each(|_| cx.send_with(send.clone())));
    assert!(!rig.host.has_room(&rig.node, &send));
    rig.wake();
    assert_eq!((rig.now, rig.host.counters().unopened), (Instant::ZERO + INBOX_GRACE, 1));
    assert_eq!(rig.send_reliable(Destination::Inbox), Err(CommandError::NoReceiver(to)));

    rig.host.open(&Destination::Inbox, Load::MAILBOX).unwrap();
    assert_eq!(rig.send_reliable(Destination::Inbox), Ok(Answer::Acknowledged));
    assert_eq!(core::iter::from_fn(|| rig.host.recv(&Destination::Inbox)).count(), LIMIT + 1);
}

#[test]
fn a_name_has_one_owner_and_a_process_that_cannot_register_does_nothing_more() {
    let mut rig = Rig::new();
    let mail = Destination::name("mail").unwrap();
    let server = Destination::name("server").unwrap();
    rig.host.open(&mail, Load::MAILBOX).unwrap();
    let holder = rig.attach(named("server"));
    assert_eq!(rig.host.open(&server, Load::MAILBOX), Err(NameRefused::OfProcess(holder.serial)));
    rig.attach(named("mail"));
    assert!(matches!(rig.refused[..], [CommandError::NameTaken { holder: Serial::NODE, .. }]));

    let second = rig.attach(plain());
    rig.act(second, |cx| {
        cx.register(name("server"));
        cx.send(&holder.into(), "too late".into());
    });
    assert!(matches!(rig.ended[..], [(process, ExitReason::Other(_))] if process == second));
    assert_eq!(rig.receive(holder), None);
    rig.command(Command::Unregister(name("server"))).unwrap();
    rig.host.open(&server, Load::MAILBOX).unwrap();
}

#[test]
fn an_alias_leads_to_its_process_until_its_monitor_ends() {
    use crate::interface::{AliasUntil, MonitorOptions};
    let mut rig = Rig::new();
    let owner = rig.attach(plain());
    let watched = rig.host.spawn(Box::new(Quits), plain());
    let options = MonitorOptions { alias: Some(AliasUntil::MonitorEnds), ..Default::default() };
    let alias = Target::from(rig.act(owner, |cx| cx.monitor_with(watched, options)));
    rig.act(owner, |cx| cx.send(&alias, "in time".into()));
    assert_eq!(rig.messages(owner), ["in time"]);
    rig.act(owner, |cx| cx.send(&watched.into(), "quit".into()));
    assert!(matches!(rig.receive(owner), Some(Input::Signal(Signal::Down { .. }))));
    rig.act(owner, |cx| cx.send(&alias, "too late".into()));
    assert_eq!((rig.receive(owner), rig.host.counters().undeliverable), (None, 1));
}

#[test]
fn functions_answer_and_their_panics_reach_only_the_caller() {
    let mut rig = Rig::new();
    let me = rig.attach(named("me"));
    let echo = |payload: Bytes| if payload[0] == 0 { panic!("zero") } else { Ok(payload) };
    rig.host.register_function(name("echo"), Box::new(echo)).unwrap();
    assert_eq!(rig.host.register_function(name("echo"), Box::new(Ok)), Err(NameRefused::InUse));
    let failed = |failure| Err::<u8, _>(CallError::Failed(failure));
    assert_eq!(rig.call(me, "echo", &0_u8), failed(Failure::Exited(ExitReason::panicked("zero"))));
    assert_eq!(rig.call(me, "echo", &7_u8), Ok(7_u8));
    assert_eq!(rig.call(me, "other", &()), failed(Failure::NoFunction));
    assert_eq!(rig.call(me, "partisan.other", &()), failed(Failure::NoFunction));
    assert_eq!(rig.call(me, built_in::TAGS, &1_u8), failed(Failure::NotUnderstood));

    assert_eq!(rig.call(me, built_in::WHEREIS, &name("me")), Ok(Some(me)));
    assert_eq!(rig.call(me, built_in::PROCESSES, &()), Ok(vec![me]));
    let earlier = ProcessId { birth: Incarnation(1), ..me };
    assert_eq!(
        [me, earlier].map(|it| rig.call(me, built_in::IS_ALIVE, &it)),
        [Ok(true), Ok(false)]
    );
    let other = rig.attach(named("other"));
    rig.act(me, |cx| cx.send(&other.into(), "x".into()));
    let info: Option<Description> = rig.call(me, built_in::PROCESS_INFO, &other).unwrap();
    assert_eq!(info.map(|info| (info.names, info.waiting)), Some((vec![name("other")], 1)));
}

#[test]
fn a_held_process_starts_when_its_spawner_says_so_and_ends_with_it_before() {
    let mut rig = Rig::new();
    let quits: Spawnable = Arc::new(|_| Ok(Box::new(Quits)));
    rig.host.register_spawnable(name("quits"), quits).unwrap();
    let spawner = rig.attach(plain());
    let request = SpawnRequest { held: true, ..SpawnRequest::new(name("quits"), vec![]) };
    let [released, orphan]: [ProcessId; 2] =
        [(); 2].map(|()| rig.call(spawner, built_in::SPAWN, &request).unwrap());
    rig.act(spawner, |cx| cx.send(&released.into(), "quit".into()));
    assert_eq!(rig.ended, []);
    rig.act(spawner, |cx| cx.exit(released, ExitReason::Normal));
    assert_eq!(rig.ended.pop(), Some((released, ExitReason::Normal)));
    rig.act(spawner, |cx| cx.end(ExitReason::Shutdown));
    assert_eq!(rig.ended, [(spawner, ExitReason::Shutdown), (orphan, ExitReason::Shutdown)]);
}

#[test]
fn a_stop_asks_processes_kills_late_ones_and_ends_services_last() {
    let mut rig = Rig::new();
    let (actor, options) = Service::Groups.program();
    let service = rig.host.spawn(actor, options);
    let stubborn = rig.host.spawn(Box::new(Quits), SpawnOptions { trap_exit: true, ..plain() });
    let willing = rig.host.spawn(Box::new(Quits), plain());
    rig.settle();
    rig.host.stop(rig.now, SECOND);
    rig.attach(plain());
    assert_eq!(rig.refused, [CommandError::Stopping]);
    assert_eq!(rig.ended, [(willing, ExitReason::Shutdown)]);
    assert!(!rig.is_stopped);
    rig.wake();
    assert_eq!(rig.ended[1..], [(stubborn, ExitReason::Killed), (service, ExitReason::Shutdown)]);
    assert!(rig.is_stopped);
}

#[test]
fn an_overview_names_the_fullest_mailboxes_and_reads_the_servers_that_run() {
    let mut rig = Rig::new();
    let [reader, sender] = [named("reader"), plain()].map(|options| rig.attach(options));
    rig.act(sender, |cx| (0..LIMIT).for_each(|_| cx.send(&reader.into(), "x".into())));
    let overview = rig.host.overview(rig.now);
    let [row] = &overview.mailboxes.fullest[..] else { panic!("{overview:?}") };
    assert_eq!((row.process, row.title(), row.messages), (Some(reader), "reader", LIMIT));
    assert_eq!((row.is_full, &overview.groups, &overview.topics), (true, &None, &None));
    assert_eq!(rig.call(sender, built_in::OVERVIEW, &()), Ok(overview));

    let (actor, options) = Service::Groups.program();
    rig.host.spawn(actor, options);
    rig.settle();
    assert!(rig.host.overview(rig.now).groups.is_some());
}

#[test]
fn a_message_that_can_never_be_sent_is_reported_and_one_for_an_absent_peer_is_not() {
    let mut rig = Rig::new();
    let sender = rig.attach(plain());
    let to = NodeId::from_u64(7);
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let send = Send { to, channel, key: None, destination, relay: false, payload: Bytes::new() };
    rig.act(sender, |cx| cx.send_with(send.clone()));
    assert_eq!(rig.host.counters().warnings, 0);
    rig.act(sender, |cx| cx.send_with(Send { to: sender.node, channel: ChannelId(99), ..send }));
    assert_eq!(rig.host.counters().warnings, 1);
}

#[test]
fn a_message_for_an_actor_that_takes_no_work_causes_no_search_of_its_mailbox() {
    use core::sync::atomic::{AtomicUsize, Ordering};

    /// Is always full, and counts the searches that reach the signal of its monitor.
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

    let mut rig = Rig::new();
    let searches = Arc::new(AtomicUsize::new(0));
    let [watched, sender] = [(); 2].map(|()| rig.attach(plain()));
    let full = rig.host.spawn(Box::new(Full(watched, Arc::clone(&searches))), plain());
    rig.settle();
    rig.act(watched, |cx| {
        cx.send(&full.into(), Bytes::new());
        cx.end(ExitReason::Normal);
    });
    assert!(searches.swap(0, Ordering::Relaxed) > 0);
    rig.act(sender, |cx| cx.send(&full.into(), Bytes::new()));
    assert_eq!(rig.host.waiting(&Destination::of(&full.into())).unwrap().messages, 2);
    assert_eq!(searches.load(Ordering::Relaxed), 0);
}
