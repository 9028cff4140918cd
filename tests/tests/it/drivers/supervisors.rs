//! Cases about supervisors whose children fail, or whose node shuts down.

use std::sync::atomic::{AtomicU32, Ordering};

use partisan_proto::processes::behaviour::supervisor::{Backoff, Strategy};
use partisan_proto::processes::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, ChildSpec, Protocol, ServerRef, Supervisor,
    SupervisorProcess,
};
use partisan_proto::{Duration, ExitReason, NodeId};
use serde::{Deserialize, Serialize};

use super::Case;
use super::scripted::{Log, Scripted, name};

const MOMENT: Duration = Duration::from_millis(50);
const HOUR: Duration = Duration::from_secs(3_600);

/// One action of a [`Worker`].
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    Log(String),
    Sleep(Duration),
    Kill(String),
    /// Spawns a linked process that does nothing.
    SpawnLink,
    /// Calls a worker, and logs whether it has replied.
    Call(String),
    Cast(String, Vec<Self>),
}

fn say(line: &str) -> Step {
    Step::Log(line.into())
}

/// Performs steps once it has started, for each cast, and when it terminates.
#[derive(Clone, Debug)]
struct Worker {
    log: Log,
    started: Vec<Step>,
    terminate: Vec<Step>,
}

impl Worker {
    fn child(log: &Log, id: &str, started: Vec<Step>, terminate: Vec<Step>) -> ChildSpec {
        let traps_exits = !terminate.is_empty();
        let worker = Self { log: log.clone(), started, terminate };
        let child = ChildSpec::new(id, move || AsyncServerProcess::of_async(worker.clone()));
        if traps_exits { child.trap_exit() } else { child }.name(name(id))
    }

    async fn perform(&self, steps: Vec<Step>, cx: &AsyncContext) {
        let node = cx.me().node;
        for step in steps {
            match step {
                Step::Log(line) => self.log.push(line),
                Step::Sleep(span) => cx.sleep(span).await,
                Step::Kill(id) => cx.act(move |cx| cx.exit((node, name(&id)), ExitReason::Kill)),
                Step::SpawnLink => {
                    cx.act(|cx| _ = cx.spawn_link(Box::new(Scripted::new(|_, _| {}))))
                }
                Step::Call(id) => {
                    let reply =
                        cx.call(&ServerRef::<Self>::named(node, name(&id)), &(), Some(HOUR)).await;
                    self.log.push(if reply.is_ok() { "replied" } else { "failed" });
                }
                Step::Cast(id, steps) => {
                    cx.cast(&ServerRef::<Self>::named(node, name(&id)), &steps).unwrap();
                }
            }
        }
    }
}

impl Protocol for Worker {
    type Call = ();
    type Reply = ();
    type Cast = Vec<Step>;
}

impl AsyncServer for Worker {
    async fn started(&mut self, cx: &AsyncContext) {
        self.perform(self.started.clone(), cx).await;
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, steps: Vec<Step>, cx: &AsyncContext) {
        self.perform(steps, cx).await;
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        self.perform(self.terminate.clone(), cx).await;
    }
}

/// A case whose only process spawns a supervisor.
fn case(supervisor: Supervisor, stops: bool, expected: &[&'static str]) -> Case {
    let starter = Scripted::new(move |cx, input| {
        if input.is_none() {
            cx.spawn(Box::new(SupervisorProcess::new(supervisor.clone())));
        }
    });
    let processes = vec![(1, "starter", starter)];
    Case { processes, stops: stops.then_some(1), expected: expected.to_vec() }
}

/// A child whose constructor panics at three restarts comes back, and its sibling runs on.
pub(super) fn failed_restarts(_: [NodeId; 3], log: &Log) -> Case {
    let attempts = AtomicU32::new(0);
    let shared = log.clone();
    let fragile = ChildSpec::new("fragile", move || {
        let started = match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => vec![Step::Kill("fragile".into())],
            1..=3 => {
                shared.push("refused");
                panic!("the database is away")
            }
            _ => vec![Step::Cast("sibling".into(), vec![say("back")])],
        };
        AsyncServerProcess::of_async(Worker { log: shared.clone(), started, terminate: vec![] })
    });

    let supervisor = Supervisor::new(Strategy::OneForOne)
        .intensity(5, HOUR)
        .backoff(Backoff::new(MOMENT / 10, MOMENT))
        .child(Worker::child(log, "sibling", vec![], vec![say("sibling stops")]))
        .child(fragile.name(name("fragile")));
    case(supervisor, false, &["refused", "refused", "refused", "back"])
}

/// A child that does not trap exits finishes the handler that runs when its supervisor stops it.
pub(super) fn handler_at_shutdown(_: [NodeId; 3], log: &Log) -> Case {
    // The handler ends the later sibling, so the supervisor turns to the worker while it runs.
    let handler = vec![say("begun"), Step::Kill("last".into()), Step::Sleep(MOMENT), say("done")];
    let last_words = vec![Step::Cast("worker".into(), handler), Step::Sleep(HOUR)];
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "store", vec![], vec![say("saved")]))
        .child(Worker::child(log, "worker", vec![], vec![]))
        .child(Worker::child(log, "last", vec![Step::Sleep(MOMENT), say("ready")], last_words));
    case(supervisor, true, &["ready", "begun", "done", "saved"])
}

/// A child that ends during a shutdown is not restarted, so its siblings finish their handlers.
pub(super) fn exit_at_shutdown(_: [NodeId; 3], log: &Log) -> Case {
    let sleep = Step::Sleep(10 * MOMENT);
    let kill = Step::Kill("poller".into());
    let handler = vec![sleep.clone(), say("begun"), sleep.clone(), kill, sleep, say("done")];
    let supervisor = Supervisor::new(Strategy::OneForAll)
        .child(Worker::child(log, "store", vec![], vec![say("saved")]))
        .child(Worker::child(log, "poller", vec![], vec![]))
        .child(Worker::child(log, "worker", handler, vec![]));
    case(supervisor, true, &["begun", "done", "saved"])
}

/// A save of 4 s finishes behind three children whose handlers never do.
pub(super) fn stuck_siblings(_: [NodeId; 3], log: &Log) -> Case {
    let save = vec![Step::Sleep(Duration::from_secs(4)), say("saved")];
    let stuck = vec![Step::Sleep(HOUR)];
    // The handler of `late` begins only during the shutdown.
    let last_words = vec![Step::Cast("late".into(), stuck.clone()), Step::Sleep(MOMENT)];
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "store", vec![], save))
        .child(Worker::child(log, "first", stuck.clone(), vec![]))
        .child(Worker::child(log, "second", stuck, vec![]))
        .child(Worker::child(log, "late", vec![], vec![]))
        .child(Worker::child(log, "last", vec![Step::Sleep(MOMENT), say("ready")], last_words));
    case(supervisor, true, &["ready", "saved"])
}

/// A store whose handler waits for a stuck sibling, and then needs two more seconds.
fn blocked_store(supervisor: Supervisor, log: &Log) -> Supervisor {
    let handler = vec![
        Step::Sleep(MOMENT),
        say("ready"),
        Step::Call("stuck".into()),
        Step::Sleep(40 * MOMENT),
    ];
    supervisor.child(Worker::child(log, "store", handler, vec![say("saved")])).child(Worker::child(
        log,
        "stuck",
        vec![Step::Sleep(HOUR)],
        vec![],
    ))
}

pub(super) fn blocked_sibling(_: [NodeId; 3], log: &Log) -> Case {
    case(
        blocked_store(Supervisor::new(Strategy::OneForOne), log),
        true,
        &["ready", "failed", "saved"],
    )
}

/// Like [`blocked_sibling`], beside a nested supervisor.
pub(super) fn blocked_before_idle_pool(_: [NodeId; 3], log: &Log) -> Case {
    let pool =
        ChildSpec::new("pool", || SupervisorProcess::new(Supervisor::new(Strategy::OneForOne)));
    let supervisor = Supervisor::new(Strategy::OneForOne).child(pool.supervisor());
    case(blocked_store(supervisor, log), true, &["ready", "failed", "saved"])
}

/// The blocked handler gets none of the time of an earlier child's `terminate`.
pub(super) fn blocked_before_slow_save(_: [NodeId; 3], log: &Log) -> Case {
    let slow =
        Worker::child(log, "slow", vec![], vec![Step::Sleep(80 * MOMENT), say("slow saved")]);
    let supervisor = Supervisor::new(Strategy::OneForOne).child(slow);
    case(blocked_store(supervisor, log), true, &["ready", "slow saved", "failed", "saved"])
}

/// The first child stops last, and so does the process that it has spawned with a link.
pub(super) fn linked_helper(_: [NodeId; 3], log: &Log) -> Case {
    let save = vec![Step::Sleep(MOMENT), Step::Call("database".into())];
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "database", vec![Step::SpawnLink], vec![]))
        .child(Worker::child(log, "store", vec![Step::Sleep(MOMENT), say("ready")], save));
    case(supervisor, true, &["ready", "replied"])
}

/// Like [`linked_helper`], beside a second tree that has to save.
pub(super) fn helper_beside_other_tree(_: [NodeId; 3], log: &Log) -> Case {
    let pause = || Step::Sleep(20 * MOMENT);
    let save = vec![pause(), Step::Call("database".into())];
    let first = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "database", vec![Step::SpawnLink], vec![]))
        .child(Worker::child(log, "store", vec![pause(), say("ready")], save));
    let second = Supervisor::new(Strategy::OneForOne).child(Worker::child(
        log,
        "cache",
        vec![],
        vec![say("saved")],
    ));

    let mut both = case(first, true, &["ready", "saved", "replied"]);
    let starters = case(second, true, &[]).processes.into_iter();
    both.processes.extend(starters.map(|(node, _, actor)| (node, "second", actor)));
    both
}

/// A stuck server is killed in time for the `terminate` that waits for it.
pub(super) fn stuck_database(_: [NodeId; 3], log: &Log) -> Case {
    let stall = Step::Cast("database".into(), vec![Step::Sleep(HOUR)]);
    let save = vec![stall, Step::Call("database".into()), Step::Sleep(88 * MOMENT), say("saved")];
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "database", vec![Step::SpawnLink], vec![]))
        .child(Worker::child(log, "store", vec![Step::Sleep(MOMENT), say("ready")], save));
    case(supervisor, true, &["ready", "failed", "saved"])
}

/// Like [`stuck_database`], for a sibling whose handler is already waiting.
pub(super) fn blocked_by_database(_: [NodeId; 3], log: &Log) -> Case {
    let handler = vec![
        Step::Sleep(MOMENT),
        say("ready"),
        Step::Call("database".into()),
        Step::Sleep(40 * MOMENT),
    ];
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(Worker::child(log, "database", vec![Step::SpawnLink, Step::Sleep(HOUR)], vec![]))
        .child(Worker::child(log, "store", handler, vec![say("saved")]));
    case(supervisor, true, &["ready", "failed", "saved"])
}
