//! Supervisors and their children, over real TCP.

mod event_handlers;
#[cfg(feature = "service")]
mod giving_up;
mod predecessors;
mod remote_children;
mod stops;
mod task_children;

use std::time::Duration;

use crate::support::counter::{Counter, Ends};
use crate::support::{DEADLINE, eventually, named, pair, soon, start};
use partisan_proto::processes::behaviour::supervisor::{self, Child, ChildInfo, Strategy};
use partisan_proto::processes::behaviour::{
    ChildSpec, ServerProcess, Supervisor, SupervisorProcess,
};
use partisan_proto::types::Serial;
use partisan_tokio::behaviour::{ServerHandle, ServerStartError};
use partisan_tokio::{ExitReason, ProcessId};
use tokio::sync::mpsc;

/// A supervisor of the counters `first` and `second`, which starts `more` on request. Also returns
/// the exit reasons of the counters.
fn counters(strategy: Strategy) -> (Supervisor, Ends) {
    let (ended, ends) = mpsc::unbounded_channel();
    let counter = move |id: &'static str| {
        let ended = ended.clone();
        let make = move || ServerProcess::new(Counter { id, count: 0, ended: ended.clone() });
        ChildSpec::new(id, make).name(named(id)).trap_exit()
    };
    let supervisor = Supervisor::new(strategy).intensity(3, Duration::from_secs(60));
    let dynamic = counter.clone();
    let supervisor = supervisor.dynamic(move |id| (id == "more").then(|| dynamic("more")));
    (supervisor.child(counter("first")).child(counter("second")), ends)
}

async fn children(supervisor: &ServerHandle<Supervisor>) -> Vec<ChildInfo> {
    match supervisor.call(&supervisor::Ask::WhichChildren).await.unwrap() {
        supervisor::Answer::Children(children) => children,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_supervised_server_that_panics_is_restarted_with_its_name() {
    let (a, b) = pair().await;
    let (supervisor, mut ends) = counters(Strategy::OneForOne);
    let supervisor = a.start_supervisor(supervisor).await.unwrap();
    let first = b.server::<Counter>((a.id(), named("first")));
    let second = b.server::<Counter>((a.id(), named("second")));
    second.cast(&7).await;
    first.cast(&1).await;
    assert_eq!(first.call(&()).await, Ok(1));

    let before = a.whereis("first");
    // A counter panics on 0.
    first.cast(&0).await;
    let (id, reason) = soon(ends.recv()).await.unwrap();
    assert_eq!((id, reason), ("first", ExitReason::panicked("zero")));

    eventually(|| a.whereis("first").is_some_and(|now| Some(now) != before)).await;
    // The new process has started when the supervisor lists it.
    while children(&supervisor).await[0].process != a.whereis("first") {}
    assert_eq!(first.call(&()).await, Ok(0));
    assert_eq!(second.call(&()).await, Ok(7), "the other child is not restarted");
}

#[tokio::test]
async fn a_child_whose_name_is_taken_reports_the_name_and_its_holder() {
    let (a, _) = pair().await;
    let (supervisor, _ends) = counters(Strategy::OneForOne);
    let (second, _more) = counters(Strategy::OneForOne);
    let supervisor = a.start_supervisor(supervisor).await.unwrap();
    let holder = children(&supervisor).await[0].process.unwrap();
    let text = |error: ServerStartError| match error {
        ServerStartError::Init(reason) => reason.to_string(),
        other => panic!("{other:?}"),
    };

    let said = text(a.start_supervisor(second).await.unwrap_err());
    let taken = supervisor::ChildError::NameTaken { name: named("first"), holder };
    assert_eq!(said, format!("shutdown: the child `first` did not start: {taken}"));

    // A mailbox can hold the name as well.
    let _mailbox = a.register("more").unwrap();
    let more = supervisor::Ask::StartChild { id: "more".into(), args: vec![] };
    let node = ProcessId { serial: Serial::NODE, ..holder };
    let taken = supervisor::ChildError::NameTaken { name: named("more"), holder: node };
    let told = supervisor.call(&more).await.unwrap();
    assert_eq!(told, supervisor::Answer::Started(Err(taken)));
}

#[tokio::test]
async fn children_are_started_and_terminated_from_another_node() {
    let (a, b) = pair().await;
    let (supervisor, mut ends) = counters(Strategy::OneForAll);
    let here = a.start_supervisor(supervisor).await.unwrap();
    let there = b.server::<Supervisor>(here.reference().clone());

    let ask = supervisor::Ask::StartChild { id: "more".into(), args: vec![] };
    let answer = there.call(&ask).await.unwrap();
    let more = a.whereis("more");
    assert_eq!(answer, supervisor::Answer::Started(Ok(more)));

    let ask = supervisor::Ask::TerminateChild(Child::Process(more.unwrap()));
    assert_eq!(there.call(&ask).await, Ok(supervisor::Answer::Done(Ok(()))));
    assert_eq!(soon(ends.recv()).await, Some(("more", ExitReason::Shutdown)));
    // The terminated child stays listed, next to `first` and `second`.
    assert_eq!(children(&there).await.len(), 3);
}

#[tokio::test]
async fn supervisors_supervise_supervisors() {
    let node = start("a@127.0.0.1").await;
    let (inner, mut ends) = counters(Strategy::OneForOne);
    let inner = ChildSpec::new("inner", move || SupervisorProcess::new(inner.clone()));
    let outer = Supervisor::new(Strategy::OneForOne).child(inner.supervisor());
    let outer = node.start_supervisor(outer).await.unwrap();
    let inner = children(&outer).await[0].process.unwrap();
    let first = node.whereis("first").unwrap();

    node.exit(inner, ExitReason::Kill).await.unwrap();
    // The children of a killed supervisor exit because they are linked to it.
    let mut ended = [soon(ends.recv()).await.unwrap(), soon(ends.recv()).await.unwrap()];
    ended.sort();
    assert_eq!(ended, [("first", ExitReason::Killed), ("second", ExitReason::Killed)]);
    eventually(|| node.whereis("second").is_some() && node.whereis("first") != Some(first)).await;

    outer.stop(ExitReason::Normal, DEADLINE).await.unwrap();
    assert_eq!(node.processes(), []);
}
