//! Processes on simulated nodes.

mod broken_lanes;
mod checkers;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::driver::built_in::{self, SpawnRequest};
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::processes::behaviour::{AnswerError, Protocol, ServerRef};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{CallError, Failure, Serial, Target, read_whole, write_whole};
use partisan_proto::wire::Destination;
use partisan_proto::{
    ChannelId, Command, Duration, ExitReason, ProcessId, ProcessName, Send, Signal,
};
use partisan_sim::check;
use partisan_sim::world::process_host::SWEEP_MAILBOX;
use partisan_sim::{Restart, World, WorldOptions};

use crate::actors::{Log, Probe};
use crate::setup::{form_mesh, name};

const MAILBOX: usize = SWEEP_MAILBOX.messages;

fn cluster() -> World {
    let mut world = World::new(WorldOptions { seed: 1, ..WorldOptions::default() });
    world.set_mailbox(SWEEP_MAILBOX);
    check::watch(&mut world);
    world.add_nodes(2);
    assert!(form_mesh(&mut world));
    world
}

fn run_one_second(world: &mut World) {
    world.run_for(Duration::from_secs(1));
}

fn send_to(world: &mut World, from: usize, to: ProcessId, payload: &'static [u8]) {
    let destination = Destination::of(&Target::Process(to));
    let to = to.node;
    let channel = ChannelId::DEFAULT;
    let payload = Bytes::from_static(payload);
    let send = Send { to, channel, key: None, destination, relay: false, payload };
    world.command(from, Command::Send(send));
}

fn signals(inputs: &Log) -> Vec<Signal> {
    let inputs = inputs.lock().unwrap();
    let signals = inputs.iter().filter_map(|input| match input {
        Input::Signal(signal) => Some(signal.clone()),
        _ => None,
    });
    signals.collect()
}

/// The new process has the same serial number as the old one, but must not get its messages.
#[test]
fn a_crash_kills_all_processes_and_a_restart_starts_new_ones() {
    let mut world = cluster();
    let inputs = Log::default();
    let shared = inputs.clone();
    world.set_program(Rc::new(move |_, _| {
        let probe = Probe::new(shared.clone(), |_| {});
        vec![(Box::new(probe) as Box<dyn Actor>, SpawnOptions::default())]
    }));
    let (old, _) = Probe::spawn(&mut world, 1, |_| {});
    run_one_second(&mut world);

    world.crash(1);
    assert_eq!(world.processes(1), []);
    world.restart(1, Restart { keep_state: true, new_address: false });
    run_one_second(&mut world);
    assert!(world.run_until(|world| world.is_connected(0, 1), Duration::from_secs(60)));
    let new = world.processes(1)[0];
    assert_eq!((new.serial, old.serial), (Serial(1), Serial(1)));

    send_to(&mut world, 0, old, b"for the old one");
    run_one_second(&mut world);
    assert_eq!((inputs.lock().unwrap().len(), world.process_traffic(1).undeliverable), (0, 1));

    send_to(&mut world, 0, new, b"for the new one");
    run_one_second(&mut world);
    assert_eq!(inputs.lock().unwrap().len(), 1);

    send_to(&mut world, 0, new, b"end");
    run_one_second(&mut world);
    send_to(&mut world, 0, new, b"too late");
    run_one_second(&mut world);
    assert_eq!(world.processes(1), []);
    assert_eq!(world.process_traffic(1).undeliverable, 2);
    assert_eq!(world.violations(), []);
}

#[test]
fn a_full_mailbox_applies_backpressure_and_accepts_an_exit_signal() {
    let mut world = cluster();
    let (busy, inputs) = Probe::spawn(&mut world, 1, |_| {});
    run_one_second(&mut world);

    // One message more than the mailbox holds, so the last send waits.
    for _ in 0..=MAILBOX {
        send_to(&mut world, 1, busy, b"x");
    }
    assert_eq!((world.process_traffic(1).delivered, world.waiting_sends(1)), (MAILBOX as u64, 1));

    let (_, answers) = Probe::spawn(&mut world, 1, move |cx| {
        cx.call(Server::Process(busy.into()), "x".into(), None);
        cx.exit(busy, ExitReason::Shutdown);
    });
    assert!(world.run_until(|world| world.processes(1).len() == 1, Duration::from_secs(1)));
    run_one_second(&mut world);

    let refused = Err(CallError::Failed(Failure::Overloaded));
    let ended = Err(CallError::Failed(Failure::Exited(ExitReason::Shutdown)));
    let outcomes = signals(&answers);
    // Either outcome is correct, since the process may have read some of its mailbox by then.
    let outcome = |result| vec![Signal::Answer { number: 1, result }];
    assert!(outcomes == outcome(refused) || outcomes == outcome(ended), "{outcomes:?}");
    assert!(
        inputs.lock().unwrap().len() < MAILBOX,
        "the process has ended before it read all messages"
    );
}

#[test]
fn revoked_signals_are_removed_from_the_mailbox() {
    let mut world = cluster();
    let (server, _) = Probe::spawn(&mut world, 0, |_| {});
    run_one_second(&mut world);

    // The node replies to both at once, so both signals are already in the mailbox.
    let (_, inputs) = Probe::spawn(&mut world, 0, move |cx| {
        let nobody = ProcessId { serial: Serial(99), ..server };
        let watched = cx.monitor(nobody);
        let asked = cx.call(Server::Process(nobody.into()), "x".into(), None);
        cx.demonitor(watched);
        cx.abandon(asked);
        cx.send_after(Duration::from_millis(1), server, "x".into());
    });
    run_one_second(&mut world);

    assert_eq!(signals(&inputs), []);
}

#[test]
fn a_reply_is_held_until_an_injected_partition_is_resolved() {
    let mut world = cluster();
    let slow = Duration::from_millis(500);
    world.register_function(name("slow"), Rc::new(move |asked| (slow, Ok(asked.clone()))));
    let node = world.hosts()[1].name().id();

    let (_, answers) = Probe::spawn(&mut world, 0, move |cx| {
        let server = Server::Function(node, ProcessName::new("slow").unwrap());
        cx.call(server, "x".into(), None);
    });
    let asked = |world: &World| world.hosts()[1].node().is_some_and(|node| node.calls().1 == 1);
    assert!(world.run_until(asked, Duration::from_secs(1)));

    // Partition node 1 while its function is still running.
    world.command(1, Command::InjectPartition { ttl: 0 });
    run_one_second(&mut world);
    assert_eq!(signals(&answers), []);
    let answered = world.hosts()[1].node().is_some_and(|node| node.calls().1 == 0);
    assert!(answered, "the function has replied");

    let id = world.partitions(1).first().copied().unwrap();
    world.command(1, Command::ResolvePartition(id));
    run_one_second(&mut world);
    assert_eq!(signals(&answers), [Signal::Answer { number: 1, result: Ok("x".into()) }]);
}

/// The protocol of a server that does not exist.
#[derive(Debug)]
struct Nobody;

impl Protocol for Nobody {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

#[test]
fn a_node_gets_the_result_of_its_own_call_unless_it_dies() {
    let mut world = cluster();
    let shared = Rc::new(std::cell::Cell::new(0));
    let ask = |world: &mut World| {
        let shared = shared.clone();
        let there = world.hosts()[1].name().id();
        let server = ServerRef::<Nobody>::named(there, name("nobody"));
        world.ask(0, &server, &(), None, move |_, reply| {
            let none = AnswerError::Call(CallError::Failed(Failure::NoProcess));
            assert_eq!(reply, Err(none));
            shared.set(shared.get() + 1);
        });
    };

    ask(&mut world);
    run_one_second(&mut world);
    assert_eq!(shared.get(), 1);

    ask(&mut world);
    world.crash(0);
    run_one_second(&mut world);
    ask(&mut world);
    run_one_second(&mut world);
    assert_eq!(shared.get(), 1, "a dead node sends no calls and gets no results");
}

#[test]
fn an_actors_timers_still_fire_while_its_output_is_under_backpressure() {
    const COUNT: usize = 3 * MAILBOX;
    // The sender is on node 0, so the receiver is first local and then remote.
    for node in [0, 1] {
        let mut world = cluster();
        let (receiver, received) = Probe::spawn(&mut world, node, |_| {});
        run_one_second(&mut world);

        let (_, signaled) = Probe::spawn(&mut world, 0, move |cx| {
            (0..COUNT).for_each(|number| cx.send(&receiver.into(), number.to_string().into()));
            cx.send_after(Duration::from_millis(1), cx.me(), Bytes::new());
        });
        run_one_second(&mut world);
        assert_eq!(signals(&signaled).len(), 1);

        world.run_for(Duration::from_secs(120));
        let received = received.lock().unwrap();
        let in_order = |(number, input): (usize, &Input)| matches!(input, Input::Message { payload, .. } if *payload == number.to_string());
        assert!(received.len() == COUNT && received.iter().enumerate().all(in_order));
    }
}

#[test]
fn a_full_mailbox_pauses_a_remote_sender_until_the_receiver_resumes() {
    /// Sends a range of numbered messages, ten per step, and exits.
    #[derive(Debug)]
    struct CountingSender(ProcessId, std::ops::Range<usize>);

    impl Actor for CountingSender {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            for number in self.1.by_ref().take(10) {
                cx.send(&self.0.into(), number.to_string().into());
            }
            match self.1.is_empty() {
                true => cx.end(ExitReason::Normal),
                false => _ = cx.send_after(Duration::from_millis(10), cx.me(), Bytes::new()),
            }
        }

        fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
            self.start(cx);
        }
    }

    const COUNT: usize = 2 * MAILBOX;
    let mut world = cluster();
    let (receiver, received) = Probe::spawn(&mut world, 1, |_| {});
    let destination = Destination::of(&receiver.into());
    world.pause_receiver(1, &destination);
    let sender = world.spawn(0, CountingSender(receiver, 0..COUNT)).unwrap();
    world.run_for(Duration::from_secs(20));
    let waiting = world.mailbox_len(1, &destination);
    assert!((MAILBOX..MAILBOX + 100).contains(&waiting), "{waiting}");
    assert_eq!(world.processes(0), [sender], "the sender ends only after its output");

    world.resume_receiver(1, &destination);
    world.run_for(Duration::from_secs(60));
    let payloads = |input: &Input| match input {
        Input::Message { payload, .. } => payload.clone(),
        other => panic!("{other:?}"),
    };
    let received: Vec<Bytes> = received.lock().unwrap().iter().map(payloads).collect();
    assert_eq!(received, (0..COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
    assert!(world.processes(0).is_empty() && world.violations().is_empty());
}

#[test]
fn a_remotely_spawned_process_is_registered_and_exits_when_its_node_shuts_down() {
    let mut world = cluster();
    let worker = ProcessName::new("worker").unwrap();
    let there = world.hosts()[1].name().id();
    let call = |world: &mut World, function: &str, argument: Bytes| {
        let server = Server::Function(there, ProcessName::new(function).unwrap());
        let (_, inputs) = Probe::spawn(world, 0, move |cx| _ = cx.call(server, argument, None));
        run_one_second(world);
        match signals(&inputs).pop() {
            Some(Signal::Answer { result, .. }) => result.unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let whereis = |world: &mut World| -> Option<ProcessId> {
        read_whole(&call(world, built_in::WHEREIS, write_whole(&worker).unwrap())).unwrap()
    };
    assert_eq!(whereis(&mut world), None);

    world.register_spawnable(
        worker.clone(),
        Arc::new(|_| Ok(Box::new(Probe::new(Log::default(), |_| {})))),
    );
    let request = SpawnRequest::new(worker.clone(), Vec::new());
    let request = write_whole(&SpawnRequest { name: Some(worker.clone()), ..request }).unwrap();
    let spawned: ProcessId = read_whole(&call(&mut world, built_in::SPAWN, request)).unwrap();
    assert_eq!((whereis(&mut world), world.processes(1)), (Some(spawned), vec![spawned]));

    let (_, inputs) = Probe::spawn(&mut world, 0, move |cx| _ = cx.monitor(spawned));
    run_one_second(&mut world);
    world.shut_down(1, Duration::from_secs(5));
    run_one_second(&mut world);
    assert!(matches!(signals(&inputs)[..], [Signal::Down { reason: ExitReason::Shutdown, .. }]));
    assert!(world.hosts()[1].node().is_some_and(|node| node.is_stopping()));
}
