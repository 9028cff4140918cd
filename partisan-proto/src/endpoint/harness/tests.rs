//! Tests of the harness, with small applications.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::string::ToString;
use std::sync::{Arc, Mutex};

use super::*;
use crate::interface::{Server, Signal, SpawnOptions};
use crate::processes::behaviour::supervisor::Strategy;
use crate::processes::behaviour::*;
use crate::processes::testing::name;
use crate::processes::{ActorContext, Input};
use crate::services::groups::{GroupCall, GroupServer};
use crate::services::leases::LeaseOptions;
use crate::types::{Duration, Random};

struct Division;

impl Protocol for Division {
    type Call = (u8, Option<bool>);
    type Reply = u8;
    type Cast = u8;
}

/// If its flag is set, panics on certain typed calls from a remote node.
#[derive(Debug)]
struct Divider(bool);

impl Actor for Divider {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Input::Request { reply_to, payload } = input else { return };
        let is_remote = reply_to.caller().node != cx.me().node;
        let mut calls = (0..64).map(|n| ServerRef::<Division>::write_call(&(n, Some(true))));
        let is_trigger = calls.any(|call| call.as_ref() == Ok(&payload));
        assert!(!(self.0 && is_remote && is_trigger), "the planted panic");
        cx.reply(reply_to, Ok(payload));
    }
}

fn harness(is_faulty: bool) -> Harness {
    let name = ProcessName::new("divider").unwrap();
    Harness::new().server::<Division, _>(name, move || Divider(is_faulty))
}

fn input(seed: u8) -> Vec<u8> {
    let mut random = Random::fork(&[seed; 32], "input");
    (0..300).map(|_| random.below(256) as u8).collect()
}

#[test]
fn random_inputs_reach_a_panic_in_a_handler() {
    let panics = |seed| catch_unwind(AssertUnwindSafe(|| harness(true).run(&input(seed))));
    let seed = (0..=255).find(|seed| panics(*seed).is_err()).expect("an input finds it");
    assert!(harness(false).run(&input(seed)).is_ok(), "the panic is the handler's");
}

#[test]
fn a_failing_input_shrinks_to_the_step_that_matters() {
    let harness = harness(true).honest();
    let panics = |input: &[u8]| catch_unwind(AssertUnwindSafe(|| harness.run(input))).is_err();
    // No faults, a wait, a turn, the call that panics, and a wait.
    let long = [0, 195, 144, 2, 1, 0, 0, 7, 1, 1, 195];
    assert_eq!(harness.shrink(&long, panics), [0, 2, 1, 0, 0, 7, 1, 1]);
}

#[test]
fn shrinking_keeps_steps_that_are_far_apart_and_an_input_that_does_not_fail() {
    for harness in [harness(false), harness(false).honest()] {
        // Whether a cast, a crash and a call occur in this order.
        let is_failing = |input: &[u8]| {
            let steps = harness.describe(input);
            let mut lines = steps.lines();
            ["sends to", "crashes", "calls"].iter().all(|it| lines.any(|line| line.contains(it)))
        };
        let long = (0..=255).map(input).find(|input| is_failing(input)).expect("an input has them");
        assert_eq!(harness.describe(&harness.shrink(&long, is_failing)).lines().count(), 3);
        assert_eq!(harness.shrink(&long, |_| false), long);
    }
}

#[test]
fn the_same_input_gives_the_same_run() {
    for seed in 0..5 {
        let [a, b] = [(); 2].map(|()| harness(false).run(&input(seed)).unwrap());
        assert_eq!(a[0].node().fingerprint(), b[0].node().fingerprint());
    }
}

#[test]
fn nodes_that_cannot_connect_are_an_error() {
    let apart = |node: usize, options: &mut EndpointOptions| {
        options.config.cluster = ["a", "b"][node].parse().unwrap();
    };
    let outcome = Harness::new().options(apart).run(&[]);
    assert_eq!(outcome.err(), Some(HarnessError::NotConnected));
}

/// Notes what happens to it.
#[derive(Clone, Debug, Default)]
struct Witness(Arc<Mutex<Vec<&'static str>>>);

impl Protocol for Witness {
    type Call = u8;
    type Reply = ();
    type Cast = u8;
}

impl GenServer for Witness {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        cx.trap_exit(true);
        cx.send_after(Duration::from_secs(200), cx.me(), Bytes::new());
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        _: u8,
        caller: Caller<()>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.0.lock().unwrap().push("call");
        cx.monitor(caller.process());
        CallResult::reply(())
    }

    fn handle_cast(&mut self, cast: u8, _: &mut ActorContext<'_>) -> Next<Self> {
        if cast < 32 { Next::Stop(ExitReason::Normal) } else { Next::Wait }
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        self.0.lock().unwrap().push(match info {
            Info::Signal(Signal::Down { reason: ExitReason::Normal, .. }) => "client exit",
            Info::Signal(Signal::Down { reason: ExitReason::NoConnection, .. }) => "lost node",
            Info::Signal(Signal::Timer { .. }) => "minutes",
            Info::Signal(_) => return Next::Wait,
            Info::Message { .. } => "raw bytes",
        });
        Next::Wait
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.0.lock().unwrap().extend((*reason == ExitReason::Shutdown).then_some("shutdown"));
    }
}

impl Witness {
    fn has_seen(&self, what: &str) -> bool {
        self.0.lock().unwrap().contains(&what)
    }

    /// A harness for `witness`: a supervisor of a supervisor of servers with these names.
    fn supervised(&self, names: &'static [&str]) -> Harness {
        let witness = self.clone();
        let inner = move || {
            let children = names.iter().enumerate().map(|(id, text)| {
                let witness = witness.clone();
                ChildSpec::new(id.to_string(), move || ServerProcess::new(witness.clone()))
                    .name(name(text))
            });
            SupervisorProcess::new(
                children.fold(Supervisor::new(Strategy::OneForOne), Supervisor::child),
            )
        };
        Harness::new().server::<Self, _>(name("witness"), move || {
            SupervisorProcess::new(
                Supervisor::new(Strategy::OneForOne).child(ChildSpec::new("inner", inner.clone())),
            )
        })
    }
}

#[test]
fn a_supervisor_loses_its_name_only_to_a_descendant() {
    for (names, is_called) in [(&["witness"], true), (&["other"], false)] {
        let witness = Witness::default();
        let harness = witness.supervised(names);
        assert!(harness.run(&[]).unwrap()[0].node().whereis(&name("witness")).is_some());
        (0..3).for_each(|seed| _ = harness.run(&input(seed)).unwrap());
        assert_eq!(witness.has_seen("call"), is_called);
    }
}

#[test]
fn a_failed_start_is_an_error_only_among_honest_nodes() {
    let harness = Witness::default().supervised(&["twice", "twice"]);
    assert!(harness.run(&[]).is_ok());
    let error = harness.honest().run(&[]).unwrap_err().to_string();
    assert!(error.contains("`witness`") && error.contains("`twice` is taken"), "{error}");
}

#[test]
fn a_forgotten_name_is_an_error_but_an_actor_may_finish_its_job() {
    let error = Witness::default().supervised(&["other"]).honest().run(&[]).unwrap_err();
    assert!(error.to_string().contains("ChildSpec::name"), "{error}");

    #[derive(Debug)]
    struct Job;
    impl Actor for Job {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            cx.end(ExitReason::Normal);
        }
        fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
    }
    assert!(Harness::new().honest().actor(name("job"), || Job).run(&[]).is_ok());
}

#[test]
fn honest_nodes_meet_each_kind_of_fault_and_end_joined_with_their_servers() {
    let witness = Witness::default();
    let server = witness.clone();
    let harness = Harness::new()
        .honest()
        .server::<Witness, _>(name("witness"), move || ServerProcess::new(server.clone()));
    for seed in 0..8 {
        let all_faults = [u8::MAX];
        let mut network = harness.run(&[&all_faults[..], &input(seed)].concat()).unwrap();
        for node in 0..3 {
            assert_eq!(network[node].node().routes().peers().count(), 2);
            assert!(network[node].node().whereis(&name("witness")).is_some());
            let now = network.now();
            assert!(network[node].attach(now, SpawnOptions::default()).is_ok(), "it runs");
        }
    }
    for what in ["call", "client exit", "lost node", "minutes", "shutdown"] {
        assert!(witness.has_seen(what), "{what}");
    }
    assert!(!witness.has_seen("raw bytes"));
}

/// Joins a group at its start, and exits if that fails.
#[derive(Debug)]
struct Joiner;

impl Actor for Joiner {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let join = GroupCall::Join(name("workers"), cx.me());
        let join = ServerRef::<GroupServer>::write_call(&join).unwrap();
        let server = crate::types::Target::Name(cx.me().node, Service::Groups.name());
        _ = cx.call(Server::Process(server), join, None);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Input::Signal(Signal::Answer { result: Err(_), .. }) = input {
            cx.end(ExitReason::NoProcess);
        }
    }
}

#[test]
fn services_start_before_the_actors_also_after_a_restart_and_change_no_step() {
    let plain = || Harness::new().honest().actor(name("joiner"), || Joiner);
    assert!(matches!(plain().run(&[]), Err(HarnessError::NotStarted { .. })));

    let voters = ["node0@memory", "node1@memory", "node2@memory"].map(|it| it.parse().unwrap());
    let leases = Service::Leases(LeaseOptions::new(&voters));
    let harness = plain().service(Service::Topics).service(leases.clone());
    let crash = [u8::MAX, 228, 1, 0];
    assert_eq!(harness.describe(&crash), "1. node 1 crashes and restarts\n");
    assert_eq!(harness.describe(&input(0)), plain().describe(&input(0)));

    let network = harness.run(&crash).unwrap();
    for name in [Service::Groups.name(), Service::Topics.name(), leases.name(), name("joiner")] {
        assert!((0..3).all(|node| network[node].node().whereis(&name).is_some()), "{name}");
    }
    assert!(harness.service(Service::Groups).run(&[]).is_ok(), "a service starts only once");
}

#[test]
fn only_a_hostile_network_damages_and_forges() {
    for (harness, is_hostile) in [(harness(true), true), (harness(true).honest(), false)] {
        let steps: String = (0..50).map(|seed| harness.describe(&input(seed))).collect();
        assert_eq!(["overwritten", "forged", "b\""].map(|it| steps.contains(it)), [is_hostile; 3]);
    }
}

#[test]
fn a_saved_input_keeps_its_steps_and_they_are_listed_without_the_panic() {
    let hostile = [0, 0, 0, 0xA0, 1, 0, 0, 0, 10, 7, 1, 1, 0, 0, 0, 0, 1, 0];
    let honest = [0, 2, 1, 0, 0, 7, 1, 1, 195];
    for (harness, input) in [(harness(true), &hostile[..]), (harness(true).honest(), &honest)] {
        assert_eq!(
            harness.describe(input),
            "1. client 0 of node 1 calls `divider` on node 0, timeout 10ms: (7, Some(true))\n\
             2. the nodes run for 1ms\n"
        );
        assert!(catch_unwind(AssertUnwindSafe(|| harness.run(input))).is_err());
    }
}

#[test]
fn messages_can_contain_members_references_and_self_describing_values() {
    type Message = (crate::Member, ServerRef<Division>, crate::types::SelfDescribing<u8>);
    let inputs = (0..20).map(input);
    let messages =
        Vec::from_iter(inputs.flat_map(|it| Unstructured::new(&it).arbitrary::<Message>()));
    assert!(messages.len() > 10);
    for message in messages {
        let bytes = crate::types::write_whole(&message).unwrap();
        assert_eq!(crate::types::read_whole::<Message>(&bytes).unwrap(), message);
    }
}
