//! A server with a typed interface and async handlers, and a supervisor of such servers.

use arbitrary::Arbitrary;
use partisan_macros::interface;
use partisan_proto::processes::behaviour::supervisor::{Ask, Child, Place, Restart, Strategy};
use partisan_proto::processes::behaviour::{
    AsyncContext, AsyncServerProcess, ChildSpec, ServerRef, Supervisor, SupervisorProcess,
};
use partisan_proto::types::Target;
use partisan_proto::{Duration, ExitReason, NodeName};
use serde::{Deserialize, Serialize};

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(1));
const CHILDREN: [&str; 3] = ["counter", "second", "dynamic"];

#[interface]
#[derive(Arbitrary)]
pub(super) trait Counting {
    async fn add(&mut self, amount: Amount, label: Option<String>) -> u64;
    async fn sleep(&mut self, millis: u8, cx: &AsyncContext);
    async fn set_timer(&mut self, millis: u8, cx: &AsyncContext);
    /// Calls a node's counter, which may be this server or may be calling this server.
    async fn forward(&mut self, node: bool, cx: &AsyncContext) -> bool;
    async fn ask_supervisor(&mut self, node: bool, kind: u8, child: u8, cx: &AsyncContext);
    async fn end(&mut self, is_crash: bool, cx: &AsyncContext);
}

#[derive(Debug, Arbitrary, Serialize, Deserialize)]
pub(super) enum Amount {
    One,
    Some(u8),
    Many { parts: Vec<u16> },
}

#[derive(Debug, Default)]
pub(super) struct Counter(u64);

#[interface]
impl Counting for Counter {
    async fn add(&mut self, amount: Amount, _: Option<String>) -> u64 {
        self.0 += match amount {
            Amount::One => 1,
            Amount::Some(amount) => amount.into(),
            Amount::Many { parts } => parts.into_iter().map(u64::from).sum(),
        };
        self.0
    }

    async fn sleep(&mut self, millis: u8, cx: &AsyncContext) {
        cx.sleep(Duration::from_millis(millis.into())).await;
    }

    async fn set_timer(&mut self, millis: u8, cx: &AsyncContext) {
        cx.set_timer("timer", Duration::from_millis(millis.into()));
    }

    async fn forward(&mut self, node: bool, cx: &AsyncContext) -> bool {
        let other = ServerRef::<CountingProtocol>::new(named(node, CHILDREN[0]));
        cx.call(&other, &CountingCall::Add { amount: Amount::One, label: None }, TIMEOUT)
            .await
            .is_ok()
    }

    async fn ask_supervisor(&mut self, node: bool, kind: u8, child: u8, cx: &AsyncContext) {
        let id = CHILDREN[usize::from(child) % CHILDREN.len()].to_owned();
        let ask = match kind % 6 {
            0 => Ask::StartChild { id, args: Vec::new() },
            1 => Ask::TerminateChild(Child::Id(id)),
            2 => Ask::DeleteChild(id),
            3 => Ask::RestartChild(id),
            4 => Ask::WhichChildren,
            _ => Ask::CountChildren,
        };
        _ = cx.call(&ServerRef::<Supervisor>::new(named(node, "supervisor")), &ask, TIMEOUT).await;
    }

    async fn end(&mut self, is_crash: bool, cx: &AsyncContext) {
        cx.end(if is_crash { ExitReason::Killed } else { ExitReason::Normal });
    }
}

/// A process on one of the two nodes of the harness.
pub(super) fn named(node: bool, name: &str) -> Target {
    let node = NodeName::new(["node0@memory", "node1@memory"][usize::from(node)]);
    Target::Name(node.expect("a good name").id(), super::name(name))
}

pub(super) fn counter() -> AsyncServerProcess<Counter> {
    AsyncServerProcess::of_async(Counter::default())
}

/// Supervises the named counter, another one, and one that prefers to run on node 1.
pub(super) fn supervisor(strategy: u8) -> SupervisorProcess {
    let strategies = [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne];
    let place = |node| Place::host(ServerRef::new(named(node, "host")), "hosted", []);
    let supervisor = Supervisor::new(strategies[usize::from(strategy) % strategies.len()])
        .intensity(3, Duration::from_secs(1))
        .child(ChildSpec::new(CHILDREN[0], counter).name(super::name(CHILDREN[0])))
        .child(ChildSpec::new(CHILDREN[1], counter).restart(Restart::Transient))
        .dynamic(move |id| Some(ChildSpec::remote(id, move |_| vec![place(true), place(false)])));
    SupervisorProcess::new(supervisor)
}

/// Runs the remote children of the supervisors.
pub(super) fn host() -> SupervisorProcess {
    let host = Supervisor::new(Strategy::OneForOne).dynamic(|id| Some(ChildSpec::new(id, counter)));
    SupervisorProcess::new(host)
}
