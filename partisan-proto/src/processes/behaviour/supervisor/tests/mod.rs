//! Tests of supervisors. Each test simulates the behavior of the children.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

mod backoff;
mod panics;
mod remote;
mod reports;

use super::*;
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Next, Report, ServerProcess, ServerRef, Started, SystemRequest,
    envelope,
};
use crate::processes::{ActorContext, Effect, Solo};
use crate::types::{CallError, CommandError, Duration, ReplyTo, Serial, Target};

/// A child that never runs. The test replies for it, and reads its name from the `Debug` output.
struct TestChild {
    id: String,
}

impl core::fmt::Debug for TestChild {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "id: {:?}", self.id)
    }
}

impl Protocol for TestChild {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for TestChild {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }
}

fn test_child(id: &'static str) -> ChildSpec {
    ChildSpec::new(id, move || ServerProcess::new(TestChild { id: id.into() }))
}

/// A supervisor and its children.
struct Tree {
    solo: Solo<SupervisorProcess>,
    running: BTreeMap<ProcessId, String>,
    /// Children that fail to start.
    fails_to_start: BTreeSet<&'static str>,
    /// Children whose name is taken by another process.
    name_taken: BTreeSet<&'static str>,
    /// Children that ignore a shutdown and must be killed.
    ignores_shutdown: BTreeSet<&'static str>,
    /// Children whose `init` returns `ignore`.
    idle: BTreeSet<&'static str>,
    /// Children that have replied `Ignored` and have not exited yet.
    ending: Vec<ProcessId>,
    reports: Vec<Report>,
    log: Vec<String>,
}

fn shop() -> ProcessName {
    ProcessName::new("shop").unwrap()
}

fn boom() -> ExitReason {
    ExitReason::other(b"boom").unwrap()
}

impl Tree {
    fn new(supervisor: Supervisor) -> Self {
        let mut tree = Self::not_started(supervisor);
        tree.start();
        tree
    }

    fn not_started(supervisor: Supervisor) -> Self {
        Self {
            solo: Solo::start(SupervisorProcess::new(supervisor).awaiting_start()),
            running: BTreeMap::new(),
            fails_to_start: BTreeSet::new(),
            name_taken: BTreeSet::new(),
            ignores_shutdown: BTreeSet::new(),
            idle: BTreeSet::new(),
            ending: Vec::new(),
            reports: Vec::new(),
            log: Vec::new(),
        }
    }

    /// Asks the supervisor to start. Returns whether it does.
    fn start(&mut self) -> bool {
        let request = self.solo.request(SystemRequest::Start.write().unwrap());
        self.settle();
        self.solo.take_reply(request).is_some()
    }

    fn settle(&mut self) {
        self.advance(0);
    }

    fn advance(&mut self, millis: u64) {
        self.solo.advance(Duration::from_millis(millis));
        let mut spawned = BTreeMap::new();
        loop {
            let effects = self.solo.take_effects();
            if effects.is_empty() && !self.let_idle_end() {
                return;
            }
            for effect in effects {
                self.perform(effect, &mut spawned);
            }
            self.solo.run();
        }
    }

    /// Lets one child that replied `Ignored` exit. Returns whether there was one.
    fn let_idle_end(&mut self) -> bool {
        let Some(from) = self.ending.pop() else { return false };
        self.solo.signal(Signal::Exit { from, reason: ExitReason::Normal });
        self.solo.run();
        true
    }

    fn perform(&mut self, effect: Effect, spawned: &mut BTreeMap<ProcessId, String>) {
        match effect {
            Effect::Spawn { serial, actor, options } => {
                let text = format!("{actor:?}");
                let (_, rest) = text.split_once("id: \"").unwrap();
                let id = rest.split('"').next().unwrap().to_string();
                let process = ProcessId { serial, ..self.solo.me() };
                if self.name_taken.contains(&*id) {
                    self.log.push(format!("{id} has no name"));
                    let error = CommandError::NameTaken { name: shop(), holder: Serial(77) };
                    options.refused(process, error).for_each(|signal| self.solo.signal(signal));
                }
                spawned.insert(process, id);
            }
            Effect::Act(ProcessAct::Call { number, server, .. }) => {
                let Server::Process(Target::Process(process)) = server else {
                    panic!("{server:?}")
                };
                let id = spawned.remove(&process).unwrap();
                self.on_start_request(process, number, id);
            }
            Effect::Act(ProcessAct::Exit { target: Target::Process(process), reason }) => {
                self.on_exit_signal(process, reason);
            }
            Effect::Report(report) => self.reports.push(*report),
            _ => {}
        }
    }

    fn on_start_request(&mut self, process: ProcessId, number: u64, id: String) {
        let result = if self.name_taken.contains(&*id) {
            Err(CallError::Failed(Failure::NoProcess))
        } else if self.fails_to_start.contains(&*id) {
            self.log.push(format!("{id} fails"));
            self.solo.signal(Signal::Exit { from: process, reason: boom() });
            Err(CallError::Failed(Failure::Exited(boom())))
        } else if self.idle.contains(&*id) {
            self.log.push(format!("{id} has nothing to do"));
            let result = Ok(envelope::write(&Started::Ignored).unwrap());
            self.solo.signal(Signal::Answer { number, result });
            return self.ending.push(process);
        } else {
            self.log.push(format!("{id} starts"));
            self.running.insert(process, id);
            Ok(envelope::write(&Started::Running).unwrap())
        };
        self.solo.signal(Signal::Answer { number, result });
    }

    fn on_exit_signal(&mut self, process: ProcessId, reason: ExitReason) {
        let Some(id) = self.running.get(&process).cloned() else { return };
        if reason != ExitReason::Kill && self.ignores_shutdown.contains(&*id) {
            return self.log.push(format!("{id} does not end"));
        }
        self.running.remove(&process);
        let killed = reason == ExitReason::Kill;
        self.log.push(format!("{id} {}", if killed { "is killed" } else { "ends" }));
        let reason = if killed { ExitReason::Killed } else { reason };
        self.solo.signal(Signal::Exit { from: process, reason });
    }

    /// Simulates a child that exits on its own.
    fn exit_child(&mut self, id: &str, reason: ExitReason) {
        let from = self.process(id);
        self.running.remove(&from);
        self.solo.signal(Signal::Exit { from, reason });
    }

    fn process(&self, id: &str) -> ProcessId {
        *self.running.iter().find(|(_, known)| *known == id).unwrap().0
    }

    fn ask(&mut self, ask: Ask) -> ReplyTo {
        self.solo.request(ServerRef::<Supervisor>::write_call(&ask).unwrap())
    }

    fn reply(&mut self, request: ReplyTo) -> Option<Answer> {
        let reply = self.solo.take_reply(request)?;
        Some(ServerRef::<Supervisor>::read_reply(&reply.unwrap()).unwrap())
    }

    fn call(&mut self, ask: Ask) -> Answer {
        let request = self.ask(ask);
        self.settle();
        self.reply(request).unwrap()
    }

    /// Takes what happened since the last call of this function.
    fn log(&mut self) -> Vec<String> {
        core::mem::take(&mut self.log)
    }

    fn running_children(&self) -> Vec<&str> {
        self.running.values().map(String::as_str).collect()
    }
}

fn three(strategy: Strategy) -> Supervisor {
    Supervisor::new(strategy).child(test_child("a")).child(test_child("b")).child(test_child("c"))
}

#[test]
fn children_start_in_order_and_stop_in_reverse_order() {
    let mut tree = Tree::new(three(Strategy::OneForOne));
    assert_eq!(tree.log(), ["a starts", "b starts", "c starts"]);

    tree.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
    tree.settle();
    assert_eq!(tree.log(), ["c ends", "b ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_failed_child_start_stops_the_earlier_children_and_the_supervisor() {
    let mut tree = Tree::not_started(three(Strategy::OneForOne));
    tree.fails_to_start.insert("c");
    assert!(!tree.start());
    assert_eq!(tree.log(), ["a starts", "b starts", "c fails", "b ends", "a ends"]);
    let text = b"the child `c` did not start: it exited during startup: boom";
    assert_eq!(tree.solo.ended().cloned(), ExitReason::shutdown_with(text));
}

#[test]
fn the_error_for_a_taken_name_gives_the_name_and_its_holder() {
    let mut tree = Tree::not_started(three(Strategy::OneForOne));
    tree.name_taken.insert("c");
    assert!(!tree.start());
    assert_eq!(tree.log(), ["a starts", "b starts", "c has no name", "b ends", "a ends"]);
    let holder = ProcessId { serial: Serial(77), ..tree.solo.me() };
    let error = ChildError::NameTaken { name: shop(), holder };
    let text = format!("the child `c` did not start: {error}");
    assert!(text.contains("the name `shop` is taken by"), "{text}");
    assert_eq!(tree.solo.ended().cloned(), ExitReason::shutdown_with(text.as_bytes()));

    let mut tree =
        Tree::new(Supervisor::new(Strategy::OneForOne).dynamic(|_| Some(test_child("d"))));
    tree.name_taken.insert("d");
    let start = |id: &str| Ask::StartChild { id: id.into(), args: vec![] };
    let holder = ProcessId { serial: Serial(77), ..tree.solo.me() };
    let taken = ChildError::NameTaken { name: shop(), holder };
    assert_eq!(tree.call(start("d")), Answer::Started(Err(taken)));

    // The supervisor must not wait for a reply from the process that was never spawned.
    tree.name_taken.clear();
    assert!(matches!(tree.call(start("d")), Answer::Started(Ok(Some(_)))));
}

#[test]
fn the_strategy_decides_which_children_are_restarted() {
    let cases: [(Strategy, &[&str]); 3] = [
        (Strategy::OneForOne, &["b starts"]),
        (Strategy::RestForOne, &["c ends", "b starts", "c starts"]),
        (Strategy::OneForAll, &["c ends", "a ends", "a starts", "b starts", "c starts"]),
    ];

    for (strategy, expected) in cases {
        let mut tree = Tree::new(three(strategy));
        tree.log();
        tree.exit_child("b", boom());
        tree.settle();
        assert_eq!(tree.log(), expected, "{strategy:?}");
    }
}

#[test]
fn the_restart_type_and_the_reason_decide_whether_a_child_is_restarted() {
    let shutdown_with = ExitReason::shutdown_with(b"x").unwrap();
    let orderly = [ExitReason::Normal, ExitReason::Shutdown, shutdown_with];
    let abnormal = [boom(), ExitReason::Killed, ExitReason::panicked("oh")];

    // Returns whether the child runs again after its exit, and whether it is still listed.
    let again = |restart, reason: &ExitReason| {
        let supervisor =
            Supervisor::new(Strategy::OneForOne).child(test_child("a").restart(restart));
        let mut tree = Tree::new(supervisor);
        tree.exit_child("a", reason.clone());
        tree.settle();
        let known = tree.call(Ask::WhichChildren) != Answer::Children(vec![]);
        (tree.running_children() == ["a"], known)
    };

    for reason in &orderly {
        assert_eq!(again(Restart::Permanent, reason), (true, true));
        assert_eq!(again(Restart::Transient, reason), (false, true));
        assert_eq!(again(Restart::Temporary, reason), (false, false));
    }

    for reason in &abnormal {
        assert_eq!(again(Restart::Permanent, reason), (true, true));
        assert_eq!(again(Restart::Transient, reason), (true, true));
        assert_eq!(again(Restart::Temporary, reason), (false, false));
    }
}

#[test]
fn temporary_children_stopped_by_a_siblings_restart_are_removed() {
    let temporary = test_child("t").restart(Restart::Temporary);
    let supervisor = Supervisor::new(Strategy::OneForAll).child(test_child("a")).child(temporary);
    let mut tree = Tree::new(supervisor);
    tree.log();
    tree.exit_child("a", boom());
    tree.settle();
    assert_eq!(tree.log(), ["t ends", "a starts"]);
    assert!(matches!(tree.call(Ask::CountChildren), Answer::Count(count) if count.specs == 1));
}

#[test]
fn exceeding_the_restart_intensity_shuts_down_the_supervisor() {
    let supervisor = three(Strategy::OneForOne).intensity(2, Duration::from_secs(5));
    let mut tree = Tree::new(supervisor);

    for _ in 0..4 {
        tree.exit_child("b", boom());
        tree.advance(3_000);
    }
    assert_eq!(tree.solo.ended(), None, "one restart every three seconds is allowed");

    tree.advance(60_000);
    tree.log();
    for _ in 0..3 {
        tree.exit_child("b", boom());
        tree.advance(1);
    }
    assert_eq!(tree.log(), ["b starts", "b starts", "c ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn the_shutdown_setting_determines_when_a_child_is_killed() {
    let with = |shutdown| {
        let supervisor =
            Supervisor::new(Strategy::OneForOne).child(test_child("a").shutdown(shutdown));
        let mut tree = Tree::new(supervisor);
        tree.ignores_shutdown.insert("a");
        tree.log();
        tree.solo.request(SystemRequest::Stop(ExitReason::Normal).write().unwrap());
        tree.settle();
        tree
    };

    let mut tree = with(Shutdown::Kill);
    assert_eq!(tree.log(), ["a is killed"]);

    let mut tree = with(Shutdown::After(Duration::from_millis(100)));
    tree.advance(99);
    assert_eq!(tree.log(), ["a does not end"]);
    tree.advance(1);
    assert_eq!(tree.log(), ["a is killed"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Normal));

    let mut tree = with(Shutdown::Infinity);
    tree.advance(1_000_000);
    assert_eq!((tree.log(), tree.solo.ended()), (vec!["a does not end".to_string()], None));
}

#[test]
fn a_failed_restart_is_retried_after_queued_requests() {
    let mut tree = Tree::new(three(Strategy::OneForOne).intensity(5, Duration::from_secs(5)));
    tree.log();
    tree.fails_to_start.insert("b");
    tree.exit_child("b", boom());
    let request = tree.ask(Ask::WhichChildren);

    // Handles the first attempt and the request behind it, but not the second attempt.
    tree.solo.step();
    let effects = tree.solo.take_effects();
    let mut spawned = BTreeMap::new();
    effects.into_iter().for_each(|effect| tree.perform(effect, &mut spawned));
    while tree.solo.step() {}

    match tree.reply(request) {
        Some(Answer::Children(children)) => {
            let states: Vec<_> = children.iter().map(|child| child.restarting).collect();
            assert_eq!(states, [false, true, false]);
        }
        other => panic!("{other:?}"),
    }

    tree.fails_to_start.clear();
    tree.settle();
    assert_eq!(tree.log(), ["b fails", "b starts"]);
}

#[test]
fn repeated_restart_failures_shut_down_the_supervisor() {
    let mut tree = Tree::new(three(Strategy::OneForOne).intensity(2, Duration::from_secs(5)));
    tree.log();
    tree.fails_to_start.insert("b");
    tree.exit_child("b", boom());
    tree.settle();
    assert_eq!(tree.log(), ["b fails", "b fails", "c ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn after_a_failed_one_for_all_restart_all_children_are_restarted() {
    let mut tree = Tree::new(three(Strategy::OneForAll).intensity(3, Duration::from_secs(5)));
    tree.log();
    tree.fails_to_start.insert("b");
    tree.exit_child("c", boom());
    tree.solo.step();
    tree.fails_to_start.clear();
    tree.fails_to_start.insert("b");
    tree.settle();

    let log = tree.log();
    assert_eq!(log[..4], ["b ends", "a ends", "a starts", "b fails"]);
    assert_eq!(log[4..6], ["a ends", "a starts"], "all children are restarted");

    // This time `b` fails only once, so the second attempt reaches every child.
    let mut tree = Tree::new(three(Strategy::OneForAll).intensity(3, Duration::from_secs(5)));
    tree.log();
    tree.fails_to_start.insert("b");
    tree.exit_child("c", boom());
    let mut spawned = BTreeMap::new();
    while !tree.log().iter().any(|line| line == "b fails") {
        tree.solo.run();
        let effects = tree.solo.take_effects();
        assert!(!effects.is_empty(), "the restart has stalled");
        effects.into_iter().for_each(|effect| tree.perform(effect, &mut spawned));
    }

    tree.fails_to_start.clear();
    tree.settle();
    assert_eq!(tree.log(), ["a ends", "a starts", "b starts", "c starts"]);
}

#[test]
fn children_are_started_terminated_and_deleted_on_request() {
    let known = |id: &str| id.starts_with('x').then(|| test_child("x"));
    let mut tree = Tree::new(three(Strategy::OneForOne).dynamic(known));
    let start = |id: &str| Ask::StartChild { id: id.into(), args: vec![] };
    let started = |answer| match answer {
        Answer::Started(Ok(Some(process))) => process,
        other => panic!("{other:?}"),
    };
    let failed = |error| Answer::Started(Err(error));

    let x = started(tree.call(start("x1")));
    assert_eq!(tree.call(start("x1")), failed(ChildError::AlreadyStarted(x)));
    assert_eq!(tree.call(start("y")), failed(ChildError::Unknown));

    let id = || "x1".to_string();
    assert_eq!(tree.call(Ask::DeleteChild(id())), Answer::Done(Err(ChildError::Running)));
    assert_eq!(tree.call(Ask::RestartChild(id())), failed(ChildError::Running));
    assert_eq!(tree.call(Ask::TerminateChild(Child::Id(id()))), Answer::Done(Ok(())));
    assert_eq!(tree.call(start("x1")), failed(ChildError::AlreadyPresent));
    started(tree.call(Ask::RestartChild(id())));
    let process = tree.process("x");
    assert_eq!(tree.call(Ask::TerminateChild(Child::Process(process))), Answer::Done(Ok(())));
    assert_eq!(tree.call(Ask::DeleteChild(id())), Answer::Done(Ok(())));
    assert_eq!(tree.call(Ask::DeleteChild(id())), Answer::Done(Err(ChildError::NotFound)));

    tree.fails_to_start.insert("x");
    assert_eq!(tree.call(start("x2")), failed(ChildError::Failed(boom())));
    tree.idle.insert("x");
    tree.fails_to_start.clear();
    assert_eq!(tree.call(start("x2")), Answer::Started(Ok(None)));

    // `a`, `b` and `c` run. `x2` returned `ignore`, so it has a specification but no process.
    let count = ChildCount { specs: 4, active: 3, supervisors: 0, workers: 4 };
    assert_eq!(tree.call(Ask::CountChildren), Answer::Count(count));
}

#[test]
fn simple_one_for_one_children_start_with_their_arguments() {
    let template = ChildSpec::with_args("test_child", |args| {
        ServerProcess::new(TestChild { id: String::from_utf8_lossy(args).into_owned() })
    });
    let supervisor = Supervisor::new(Strategy::SimpleOneForOne)
        .intensity(9, Duration::from_secs(1))
        .child(template.restart(Restart::Transient));
    let mut tree = Tree::new(supervisor);
    assert_eq!(tree.log(), Vec::<String>::new(), "there are no children at first");

    for args in [b"x", b"y", b"z"] {
        tree.call(Ask::StartChild { id: String::new(), args: args.to_vec() });
    }

    tree.exit_child("y", boom());
    tree.exit_child("z", ExitReason::Normal);
    tree.settle();
    assert_eq!(tree.log(), ["x starts", "y starts", "z starts", "y starts"]);
    let count = ChildCount { specs: 1, active: 2, supervisors: 0, workers: 2 };
    assert_eq!(tree.call(Ask::CountChildren), Answer::Count(count));

    let nameless = Answer::Done(Err(ChildError::Nameless));
    assert_eq!(tree.call(Ask::TerminateChild(Child::Id("test_child".into()))), nameless);
    let x = Child::Process(tree.process("x"));
    assert_eq!(tree.call(Ask::TerminateChild(x)), Answer::Done(Ok(())));
    assert_eq!(tree.running_children(), ["y"]);
}

#[test]
fn the_exit_of_significant_children_triggers_auto_shutdown() {
    let significant = |id| test_child(id).restart(Restart::Transient).significant();
    let with = |auto_shutdown| {
        let supervisor = Supervisor::new(Strategy::OneForOne).auto_shutdown(auto_shutdown);
        let supervisor = supervisor.child(test_child("a")).child(significant("s"));
        Tree::new(supervisor.child(significant("t")))
    };

    let mut tree = with(AutoShutdown::AnySignificant);
    tree.log();
    tree.exit_child("s", ExitReason::Normal);
    tree.settle();
    assert_eq!(tree.log(), ["t ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));

    let mut tree = with(AutoShutdown::AllSignificant);
    tree.exit_child("s", ExitReason::Normal);
    tree.settle();
    assert_eq!(tree.solo.ended(), None);
    tree.exit_child("t", ExitReason::Shutdown);
    tree.settle();
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));

    let mut tree = with(AutoShutdown::AnySignificant);
    tree.call(Ask::TerminateChild(Child::Id("s".into())));
    assert_eq!(tree.solo.ended(), None, "the child did not end by itself");
}

#[test]
fn a_dynamic_child_gets_the_name_of_the_request() {
    let nameless = |_: &str| Some(test_child(""));
    let mut tree = Tree::new(Supervisor::new(Strategy::OneForOne).dynamic(nameless));
    let start = |id: &str| Ask::StartChild { id: id.into(), args: vec![] };
    assert!(matches!(tree.call(start("a")), Answer::Started(Ok(Some(_)))));
    assert!(matches!(tree.call(start("")), Answer::Started(Err(ChildError::BadSpec(_)))));
}

#[test]
fn an_invalid_specification_is_refused_before_any_child_starts() {
    let one = |child: ChildSpec| Supervisor::new(Strategy::OneForOne).child(child);
    let cases = [
        (three(Strategy::OneForOne).child(test_child("a")), SpecError::DuplicateId("a".into())),
        (one(test_child("")), SpecError::EmptyId),
        (one(test_child("a").significant()), SpecError::SignificantPermanent("a".into())),
        (
            one(test_child("a").significant().restart(Restart::Temporary)),
            SpecError::SignificantForNothing("a".into()),
        ),
        (three(Strategy::SimpleOneForOne), SpecError::NotOneKind(3)),
    ];

    for (supervisor, error) in cases {
        assert_eq!(supervisor.check(), Err(error.clone()));
        let mut tree = Tree::not_started(supervisor);
        assert!(!tree.start());
        assert_eq!(tree.log(), Vec::<String>::new());
        assert_eq!(tree.solo.ended().cloned(), ExitReason::other(error.to_string().as_bytes()));
    }
}

#[test]
fn a_child_that_exits_during_a_restart_is_part_of_that_restart() {
    let mut tree = Tree::new(three(Strategy::OneForAll));
    tree.ignores_shutdown.insert("c");
    tree.log();
    tree.exit_child("b", boom());
    // The supervisor now waits for `c` to exit.
    tree.settle();

    tree.exit_child("a", boom());
    let request = tree.ask(Ask::CountChildren);
    tree.advance(1);
    assert_eq!(tree.log(), ["c does not end"]);
    assert_eq!(tree.reply(request), None, "requests wait");

    tree.advance(5_000);
    assert_eq!(tree.log(), ["c is killed", "a starts", "b starts", "c starts"]);
    let count = ChildCount { specs: 3, active: 3, supervisors: 0, workers: 3 };
    assert_eq!(tree.reply(request), Some(Answer::Count(count)));
    assert_eq!(tree.solo.ended(), None, "this counts as one restart");
}

#[test]
fn the_exit_of_the_parent_during_startup_stops_the_children() {
    let mut tree = Tree::not_started(three(Strategy::OneForOne));
    tree.solo.request(SystemRequest::Start.write().unwrap());
    // The first child was asked to start.
    tree.solo.step();
    tree.solo.signal(Signal::Exit { from: tree.solo.other(), reason: ExitReason::Shutdown });
    tree.settle();
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
    assert_eq!(tree.running_children(), Vec::<&str>::new());
}

#[test]
fn starting_a_child_that_returns_ignore_completes_only_after_it_exits() {
    let known = |_: &str| Some(test_child("x"));
    let mut tree = Tree::new(Supervisor::new(Strategy::OneForOne).dynamic(known));
    tree.idle.insert("x");

    let request = tree.ask(Ask::StartChild { id: "x".into(), args: vec![] });
    tree.solo.run();
    let mut spawned = BTreeMap::new();
    for effect in tree.solo.take_effects() {
        tree.perform(effect, &mut spawned);
    }
    tree.solo.run();
    assert_eq!((tree.ending.len(), tree.reply(request)), (1, None));

    tree.settle();
    assert_eq!(tree.reply(request), Some(Answer::Started(Ok(None))));
}

#[test]
fn max_waiting_limits_the_requests_during_a_change() {
    let mut tree = Tree::new(three(Strategy::OneForAll).max_waiting(2));

    // The restart after the crash of `b` has to wait for `c`.
    tree.ignores_shutdown.insert("c");
    tree.exit_child("b", boom());
    tree.settle();

    let requests = [(); 3].map(|()| tree.ask(Ask::CountChildren));
    tree.settle();
    let overloaded = Some(Err(Failure::Overloaded));
    let replies = requests.map(|request| tree.solo.take_reply(request));
    assert_eq!(replies, [None, None, overloaded]);

    // The default shutdown timeout expires, and `c` is killed.
    tree.advance(5_000);
    let count = ChildCount { specs: 3, active: 3, supervisors: 0, workers: 3 };
    assert_eq!(tree.reply(requests[1]), Some(Answer::Count(count)));
}
