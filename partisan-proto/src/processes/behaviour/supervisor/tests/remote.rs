//! Children on other nodes. Owners and hosts are tested separately.

use super::*;
use crate::processes::testing::reports;
use crate::types::{CallError, NodeId, ProcessName, Serial};

/// The effects of an owner that concern other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RemoteEffect {
    /// A call: its number, the node, and the argument of the function or the request to the host.
    Call(u64, NodeId, String),
    Monitor(u64, ProcessId),
    Exit(ProcessId, ExitReason),
}

/// A supervisor of remote children. The test simulates the other nodes.
struct RemoteOwner {
    solo: Solo<SupervisorProcess>,
}

fn node(number: u64) -> NodeId {
    NodeId::from_u64(number)
}

/// Returns a process of another node.
fn process_on(on: u64, serial: u64) -> ProcessId {
    let birth = crate::types::Incarnation(1);
    ProcessId { node: node(on), birth, serial: Serial(serial) }
}

fn host(on: u64) -> ServerRef<Supervisor> {
    ServerRef::named(node(on), ProcessName::new("host").unwrap())
}

fn function(on: u64) -> Place {
    let name = ProcessName::new("start").unwrap();
    Place::function(Server::Function(node(on), name), "begin".into())
}

impl RemoteOwner {
    fn begin(supervisor: Supervisor) -> Self {
        Self { solo: Solo::start(SupervisorProcess::new(supervisor)) }
    }

    fn effects(&mut self) -> Vec<RemoteEffect> {
        self.solo.run();
        self.take_remote_effects()
    }

    fn take_remote_effects(&mut self) -> Vec<RemoteEffect> {
        let remote_effect = |effect| match effect {
            Effect::Act(ProcessAct::Call { number, server, payload, .. }) => {
                let what = match server {
                    Server::Function(..) => String::from_utf8_lossy(&payload).into_owned(),
                    Server::Process(_) => match envelope::request_kind(&payload) {
                        envelope::RequestKind::Call(call) => {
                            format!("{:?}", envelope::read::<Ask>(call).unwrap())
                        }
                        other => panic!("{other:?}"),
                    },
                };
                Some(RemoteEffect::Call(number, server.node(), what))
            }
            Effect::Act(ProcessAct::Monitor {
                number, target: Target::Process(process), ..
            }) => Some(RemoteEffect::Monitor(number, process)),
            Effect::Act(ProcessAct::Exit { target: Target::Process(process), reason }) => {
                Some(RemoteEffect::Exit(process, reason))
            }
            _ => None,
        };
        self.solo.take_effects().into_iter().filter_map(remote_effect).collect()
    }

    /// Returns the only call that the supervisor makes now.
    fn call(&mut self) -> (u64, NodeId, String) {
        match &self.effects()[..] {
            [RemoteEffect::Call(number, node, what)] => (*number, *node, what.clone()),
            other => panic!("{other:?}"),
        }
    }

    fn answer(&mut self, number: u64, result: Result<bytes::Bytes, CallError>) {
        self.solo.signal(Signal::Answer { number, result });
    }

    /// Lets the called function start this process. Returns the number of the monitor on it.
    fn starts(&mut self, process: ProcessId) -> u64 {
        let (number, ..) = self.call();
        self.answer(number, Ok(envelope::write(&process).unwrap()));
        match &self.effects()[..] {
            [RemoteEffect::Monitor(monitor, watched)] if *watched == process => *monitor,
            other => panic!("{other:?}"),
        }
    }

    fn down(&mut self, number: u64, process: ProcessId, reason: ExitReason) {
        self.solo.signal(Signal::Down { number, target: process.into(), reason, tag: 0 });
    }

    fn children(&mut self) -> Vec<ChildInfo> {
        let ask = ServerRef::<Supervisor>::write_call(&Ask::WhichChildren).unwrap();
        let request = self.solo.request(ask);
        self.solo.run();
        let reply = self.solo.take_reply(request).unwrap().unwrap();
        match ServerRef::<Supervisor>::read_reply(&reply).unwrap() {
            Answer::Children(children) => children,
            other => panic!("{other:?}"),
        }
    }
}

fn remote(places: &'static [u64]) -> ChildSpec {
    ChildSpec::remote("r", move |_| places.iter().map(|on| function(*on)).collect())
}

fn one_for_one(children: impl IntoIterator<Item = ChildSpec>) -> Supervisor {
    let supervisor = Supervisor::new(Strategy::OneForOne).intensity(1, Duration::from_secs(5));
    children.into_iter().fold(supervisor, Supervisor::child)
}

#[test]
fn a_remote_child_is_started_with_a_call_and_monitored() {
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2])]));
    let (number, on, what) = owner.call();
    assert_eq!((on, &*what), (node(2), "begin"));

    owner.answer(number, Ok(envelope::write(&process_on(2, 7)).unwrap()));
    assert!(
        matches!(owner.effects()[..], [RemoteEffect::Monitor(_, id)] if id == process_on(2, 7))
    );
    assert_eq!(owner.children()[0].process, Some(process_on(2, 7)));
}

#[test]
fn a_remote_child_is_restarted_when_it_exits_or_its_connection_is_lost() {
    for reason in [boom(), ExitReason::NoConnection, ExitReason::NoProcess] {
        let mut owner = RemoteOwner::begin(one_for_one([remote(&[2])]));
        let monitor = owner.starts(process_on(2, 7));

        owner.down(monitor, process_on(2, 7), reason.clone());
        let monitor = owner.starts(process_on(2, 8));
        assert_eq!(owner.children()[0].process, Some(process_on(2, 8)));

        // The supervisor allows only one restart.
        owner.down(monitor, process_on(2, 8), reason);
        owner.solo.run();
        assert_eq!(owner.solo.ended(), Some(&ExitReason::Shutdown), "each restart counts");
    }
}

#[test]
fn a_transient_remote_child_is_not_restarted_after_a_normal_exit() {
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2]).restart(Restart::Transient)]));
    let monitor = owner.starts(process_on(2, 7));
    owner.down(monitor, process_on(2, 7), ExitReason::Normal);
    assert_eq!(owner.effects(), []);
    assert_eq!((owner.children()[0].process, owner.solo.ended()), (None, None));
}

#[test]
fn the_first_place_that_replies_starts_the_child() {
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2, 3, 4])]));
    let (number, ..) = owner.call();
    owner.answer(number, Err(CallError::NoConnection));
    owner.starts(process_on(3, 7));
    assert_eq!(owner.children()[0].process, Some(process_on(3, 7)));

    // The first reply is invalid.
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2, 3, 4])]));
    let (number, ..) = owner.call();
    owner.answer(number, Err(CallError::NoConnection));

    let (number, on, _) = owner.call();
    assert_eq!(on, node(3));
    owner.answer(number, Ok(bytes::Bytes::from_static(b"no process")));
    assert_eq!(owner.effects(), [], "an invalid answer ends the search for a place");
    assert!(matches!(owner.solo.ended(), Some(ExitReason::ShutdownWith(_))));

    // No node has the function.
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2, 3])]));
    for _ in 0..2 {
        let (number, ..) = owner.call();
        owner.answer(number, Err(CallError::Failed(Failure::NoFunction)));
    }
    owner.solo.run();
    let text = "the child `r` did not start: no place started it: there is no such function; \
                register it there";
    assert_eq!(owner.solo.ended().cloned(), ExitReason::shutdown_with(text.as_bytes()));
}

#[test]
fn a_remote_child_without_a_place_does_not_start() {
    let owner = RemoteOwner::begin(one_for_one([remote(&[])]));
    assert!(matches!(owner.solo.ended(), Some(ExitReason::ShutdownWith(_))));
}

#[test]
fn with_lost_retry_attempts_do_not_count_toward_the_restart_intensity() {
    let every = Duration::from_secs(10);
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2]).lost(Lost::Retry(every))]));
    for _ in 0..5 {
        let (number, ..) = owner.call();
        owner.answer(number, Err(CallError::NoConnection));
        assert_eq!(owner.effects(), [], "it waits before the next attempt");
        assert!(owner.children()[0].restarting);
        owner.solo.advance(every);
    }

    let mut monitor = owner.starts(process_on(2, 7));
    for serial in 8..14 {
        owner.down(monitor, process_on(2, serial - 1), ExitReason::NoConnection);
        monitor = owner.starts(process_on(2, serial));
    }
    assert_eq!(owner.solo.ended(), None);

    // Any other abnormal exit counts toward the restart intensity.
    owner.down(monitor, process_on(2, 13), boom());
    let monitor = owner.starts(process_on(2, 14));
    owner.down(monitor, process_on(2, 14), boom());
    owner.solo.run();
    assert_eq!(owner.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_remote_child_that_does_not_shut_down_in_time_is_killed() {
    let after = Shutdown::After(Duration::from_secs(1));
    let mut owner = RemoteOwner::begin(one_for_one([remote(&[2]).shutdown(after)]));
    let monitor = owner.starts(process_on(2, 7));

    owner.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
    assert_eq!(owner.effects(), [RemoteEffect::Exit(process_on(2, 7), ExitReason::Shutdown)]);

    owner.solo.advance(Duration::from_secs(1));
    assert_eq!(owner.effects(), [RemoteEffect::Exit(process_on(2, 7), ExitReason::Kill)]);
    assert_eq!(owner.solo.ended(), None, "the supervisor waits for the end of the child");

    owner.down(monitor, process_on(2, 7), ExitReason::Killed);
    owner.solo.run();
    assert_eq!(owner.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_host_that_may_have_started_the_child_is_asked_to_release_it() {
    // The first place is a host on node 2, and the second a function on node 3.
    let child = ChildSpec::remote("r", |_| vec![Place::host(host(2), "kind", "x"), function(3)]);
    for (error, uncertain) in [
        (CallError::NoConnection, true),
        (CallError::Timeout, true),
        (CallError::Failed(Failure::NoProcess), false),
    ] {
        let mut owner = RemoteOwner::begin(one_for_one([child.clone()]));
        let (number, on, what) = owner.call();
        assert_eq!((on, &*what), (node(2), "HostChild { number: 1, id: \"kind\", args: [120] }"));

        owner.answer(number, Err(error));
        let effects = owner.effects();
        let released = matches!(&effects[0], RemoteEffect::Call(_, on, what)
            if *on == node(2) && what == "ReleaseChild { number: 1 }");
        assert_eq!(released, uncertain);
        assert!(matches!(effects.last(), Some(RemoteEffect::Call(_, on, _)) if *on == node(3)));
    }

    // The supervisor stops while its request to the host is unanswered.
    let mut owner = RemoteOwner::begin(one_for_one([child]));
    owner.call();
    owner.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
    assert!(matches!(&owner.effects()[..], [RemoteEffect::Call(_, on, _)] if *on == node(2)));
    assert_eq!(
        owner.solo.ended(),
        Some(&ExitReason::Shutdown),
        "the supervisor does not wait for the host"
    );
}

/// A request to host a child. `number` is the owner's number for it.
fn hosted(number: u64, id: &str) -> Ask {
    Ask::HostChild { number, id: id.into(), args: vec![] }
}

fn hosting() -> Tree {
    Tree::new(Supervisor::new(Strategy::OneForOne).dynamic(|id| {
        ["a", "b"].contains(&id).then(|| test_child(if id == "a" { "a" } else { "b" }))
    }))
}

#[test]
fn a_host_runs_one_child_for_each_number_of_an_owner() {
    let mut tree = hosting();
    tree.call(hosted(1, "a"));
    tree.call(hosted(2, "b"));
    assert_eq!(tree.log(), ["a starts", "b starts"]);

    tree.call(hosted(1, "a"));
    assert_eq!(tree.log(), ["a ends", "a starts"], "the old child ends first");

    assert_eq!(tree.call(Ask::ReleaseChild { number: 1 }), Answer::Done(Ok(())));
    let gone = Answer::Done(Err(ChildError::NotFound));
    assert_eq!(tree.call(Ask::ReleaseChild { number: 1 }), gone);
    assert_eq!(tree.call(hosted(3, "c")), Answer::Started(Err(ChildError::Unknown)));
    assert_eq!(tree.running_children(), ["b"]);
}

#[test]
fn a_host_does_not_restart_a_hosted_child() {
    let mut tree = hosting();
    tree.call(hosted(1, "a"));
    tree.log();

    tree.exit_child("a", boom());
    tree.settle();
    assert_eq!(
        (tree.log(), tree.call(Ask::CountChildren)),
        (vec![], Answer::Count(ChildCount::default()))
    );
}

#[test]
fn a_host_stops_the_children_of_an_unreachable_owner() {
    let mut tree = hosting();

    // Perform the effects of the first start one by one, to find the monitor on the owner.
    let request = tree.ask(hosted(1, "a"));
    tree.solo.run();
    let effects = tree.solo.take_effects();
    let monitor = effects.iter().find_map(|effect| match effect {
        Effect::Act(ProcessAct::Monitor { number, target, .. }) => {
            assert_eq!(*target, tree.solo.other().into());
            Some(*number)
        }
        _ => None,
    });
    let mut spawned = BTreeMap::new();
    effects.into_iter().for_each(|effect| tree.perform(effect, &mut spawned));
    tree.settle();
    assert!(matches!(tree.reply(request), Some(Answer::Started(Ok(Some(_))))));

    // A second hosted child, and a child of the host itself.
    tree.call(hosted(2, "b"));
    tree.call(Ask::StartChild { id: "a".into(), args: vec![] });
    tree.log();

    let number = monitor.unwrap();
    let target = tree.solo.other().into();
    tree.solo.signal(Signal::Down { number, target, reason: ExitReason::NoConnection, tag: 0 });
    tree.settle();

    assert_eq!(tree.log(), ["a ends", "b ends"]);
    assert_eq!(tree.running_children(), ["a"], "the host's own child stays");
}

#[test]
fn a_hosted_child_gets_its_owner_as_second_parent() {
    let mut tree = hosting();
    tree.ask(hosted(1, "a"));
    tree.solo.run();

    let start = tree.solo.take_effects().into_iter().find_map(|effect| match effect {
        Effect::Act(ProcessAct::Call { payload, .. }) => Some(payload),
        _ => None,
    });
    assert_eq!(start, SystemRequest::StartFor(tree.solo.other()).write().ok());
}

#[test]
fn a_lost_child_is_reported_as_an_abnormal_exit() {
    let mut owner =
        RemoteOwner::begin(one_for_one([remote(&[2]).lost(Lost::Retry(Duration::ZERO))]));
    let monitor = owner.starts(process_on(2, 7));
    owner.down(monitor, process_on(2, 7), ExitReason::NoConnection);
    owner.solo.run();

    let reports = reports(&mut owner.solo);
    assert!(
        matches!(&reports[..], [Report::ChildEnded { reason: ExitReason::NoConnection, .. }]),
        "{reports:?}"
    );
}
