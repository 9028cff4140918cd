//! A killed supervisor restarts while its old children are still exiting and hold their names.

use std::sync::Arc;

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, ChildSpec, Never, Protocol, Supervisor,
    SupervisorProcess, supervisor::Strategy,
};
use partisan_proto::{Config, Duration, ExitReason, ProcessId};
use partisan_sim::World;

use crate::actors::Killer;
use crate::setup::{name, watched};

const SECOND: Duration = Duration::from_secs(1);

/// A server whose `terminate` callback takes this long.
#[derive(Debug)]
struct SlowToStop(Duration);

impl Protocol for SlowToStop {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for SlowToStop {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        cx.sleep(self.0).await;
    }
}

/// Puts `below`, registered as `id`, under a new supervisor with the default restart intensity.
fn supervised(id: &'static str, below: Supervisor) -> Supervisor {
    let below = Arc::new(below);
    let below = ChildSpec::new(id, move || SupervisorProcess::new(Supervisor::clone(&below)));
    Supervisor::new(Strategy::OneForOne).child(below.supervisor().name(name(id)))
}

/// A supervisor of three named servers that each take `stop_time` to terminate.
fn servers(stop_time: Duration) -> Supervisor {
    let server = |id| {
        let make = move || AsyncServerProcess::of_async(SlowToStop(stop_time));
        ChildSpec::new(id, make).name(name(id)).trap_exit()
    };
    ["a", "b", "c"]
        .into_iter()
        .map(server)
        .fold(Supervisor::new(Strategy::OneForOne), Supervisor::child)
}

/// Starts a supervision tree and kills the supervisor named `killed`. Also returns the processes
/// that ran before the kill.
fn start_and_kill(top: Supervisor) -> (World, Vec<ProcessId>) {
    let mut world = watched(1, Config::default());
    world.set_program(std::rc::Rc::new(move |_, _| {
        vec![(Box::new(SupervisorProcess::new(top.clone())), SpawnOptions::default())]
    }));
    world.add_node();
    world.run_for(SECOND);
    let before = world.processes(0);
    let node = world.hosts()[0].name().id();
    world.spawn(0, Killer { victim: (node, name("killed")).into(), by_panic: false });
    (world, before)
}

fn assert_recovers(top: Supervisor, within: Duration) {
    let (mut world, before) = start_and_kill(top);
    world.run_for(within);
    let after = world.processes(0);
    assert_eq!(after.len(), before.len(), "{after:?}");
    let survivors = after.iter().filter(|process| before.contains(process));
    assert_eq!(survivors.count(), 1, "only the top supervisor stays");
    assert_eq!(world.violations(), []);
}

#[test]
fn a_restarted_supervisor_waits_until_the_old_children_have_exited() {
    assert_recovers(supervised("killed", servers(2 * SECOND)), 3 * SECOND);
}

/// The old middle supervisor stops its three servers one at a time, which takes 12 s.
#[test]
fn a_restarted_supervisor_also_waits_for_old_grandchildren() {
    assert_recovers(supervised("killed", supervised("middle", servers(4 * SECOND))), 13 * SECOND);

    // The same with a middle supervisor that has no registered name.
    let middle = ChildSpec::new("middle", || SupervisorProcess::new(servers(4 * SECOND)));
    let killed = Supervisor::new(Strategy::OneForOne).child(middle.supervisor());
    assert_recovers(supervised("killed", killed), 13 * SECOND);
}

#[test]
fn the_failure_escalates_if_a_name_stays_taken() {
    // The old servers hold their names for an hour.
    let (mut world, before) = start_and_kill(supervised("killed", servers(3_600 * SECOND)));
    world.run_for(29 * SECOND);
    assert!(world.processes(0).contains(&before[0]), "the top supervisor still waits");
    world.run_for(2 * SECOND);
    assert_eq!(world.processes(0).len(), 3, "only the old servers are left");
}
