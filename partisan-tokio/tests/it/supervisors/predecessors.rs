//! A child starts only after its predecessor has been dropped. One thread would hide an overlap.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use partisan_tokio::behaviour::supervisor::{Ask, Child, Strategy};
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, ChildSpec, Protocol, Supervisor,
    SupervisorProcess, task_child,
};
use partisan_tokio::process::Process;
use partisan_tokio::{ExitReason, Node};

use super::children;
use crate::support::{DEADLINE, eventually, named, soon, start};

/// Counts the holders of something exclusive, such as a port.
#[derive(Debug, Default)]
struct Port {
    holders: AtomicU32,
    starts: AtomicU32,
    overlaps: AtomicU32,
}

impl Port {
    fn starts(&self) -> u32 {
        self.starts.load(Ordering::SeqCst)
    }

    fn overlaps(&self) -> u32 {
        self.overlaps.load(Ordering::SeqCst)
    }
}

/// Holds the port from its construction, and blocks its thread when it is dropped.
#[derive(Debug)]
struct Holder {
    port: Arc<Port>,
    /// The drop ends when the sender is dropped, or after the timeout.
    release: (mpsc::Receiver<()>, Duration),
    _keeps_blocking: Option<mpsc::Sender<()>>,
}

impl Holder {
    fn new(port: &Arc<Port>, drop_takes: Duration) -> Self {
        let others = port.holders.fetch_add(1, Ordering::SeqCst);
        port.overlaps.fetch_add(others, Ordering::SeqCst);
        port.starts.fetch_add(1, Ordering::SeqCst);
        let (sender, receiver) = mpsc::channel();
        let release = (receiver, drop_takes);
        Self { port: Arc::clone(port), release, _keeps_blocking: Some(sender) }
    }

    fn child(port: &Arc<Port>) -> ChildSpec {
        let port = Arc::clone(port);
        let create = move || AsyncServerProcess::of_async(Self::new(&port, SLOW_DROP));
        ChildSpec::new("holder", create).name(named("holder"))
    }
}

const SLOW_DROP: Duration = Duration::from_millis(30);

impl Drop for Holder {
    fn drop(&mut self) {
        let (release, timeout) = &self.release;
        _ = tokio::task::block_in_place(|| release.recv_timeout(*timeout));
        self.port.holders.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Protocol for Holder {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Holder {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}

fn tolerant(strategy: Strategy) -> Supervisor {
    Supervisor::new(strategy).intensity(usize::MAX, Duration::from_secs(1))
}

fn idle(id: &str) -> ChildSpec {
    task_child(id, |_: Process, (): ()| std::future::pending::<()>()).name(named(id))
}

/// Kills the process with this name as soon as there is one.
async fn kill(node: &Node, name: &str) {
    loop {
        match node.whereis(name) {
            Some(process) => return node.exit(process, ExitReason::Kill).await.unwrap(),
            None => tokio::task::yield_now().await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_restart_waits_for_the_old_server_whatever_has_ended_it() {
    for victim in ["holder", "sibling", "inner"] {
        let node = start("a@127.0.0.1").await;
        let port = Arc::default();
        let inner =
            tolerant(Strategy::OneForAll).child(Holder::child(&port)).child(idle("sibling"));
        let inner = ChildSpec::new("inner", move || SupervisorProcess::new(inner.clone()));
        let top = tolerant(Strategy::OneForOne).child(inner.supervisor().name(named("inner")));
        let top = node.start_supervisor(top).await.unwrap();

        kill(&node, victim).await;
        eventually(|| port.starts() == 2).await;
        assert_eq!(port.overlaps(), 0, "after the exit of {victim}");
        top.stop(ExitReason::Normal, DEADLINE).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_child_that_is_deleted_and_added_again_waits_for_the_old_server() {
    let node = start("a@127.0.0.1").await;
    let port = Arc::default();
    let holder = Holder::child(&port);
    let top = tolerant(Strategy::OneForOne).dynamic(move |_| Some(holder.clone()));
    let top = node.start_supervisor(top).await.unwrap().with_timeout(DEADLINE);

    for _ in 0..2 {
        top.start_child("holder", &()).await.unwrap();
        top.call(&Ask::TerminateChild(Child::Id("holder".into()))).await.unwrap();
        top.call(&Ask::DeleteChild("holder".into())).await.unwrap();
    }
    assert_eq!((port.starts(), port.overlaps()), (2, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_task_that_is_killed_while_it_starts_does_not_meet_its_successor() {
    let node = start("a@127.0.0.1").await;
    let port = Arc::<Port>::default();
    let shared = Arc::clone(&port);
    let task = task_child("holder", move |_: Process, (): ()| {
        let holder = Holder::new(&shared, Duration::from_millis(1));
        async move {
            let _holder = holder;
            std::future::pending::<()>().await;
        }
    });
    let top = tolerant(Strategy::OneForOne).child(task.name(named("holder")));
    node.start_supervisor(top).await.unwrap();

    for _ in 0..500 {
        kill(&node, "holder").await;
    }
    assert_eq!(port.overlaps(), 0);
}

/// A child whose first server hangs in its drop, until the sender is dropped.
fn hanging_child(port: &Arc<Port>) -> (ChildSpec, mpsc::Sender<()>) {
    let (release, released) = mpsc::channel();
    let mut hanging = Holder::new(port, DEADLINE);
    hanging.release.0 = released;

    let first = std::sync::Mutex::new(Some(hanging));
    let port = Arc::clone(port);
    let holder = ChildSpec::new("holder", move || {
        let first = first.lock().unwrap().take();
        AsyncServerProcess::of_async(first.unwrap_or_else(|| Holder::new(&port, SLOW_DROP)))
    });
    (holder.name(named("holder")), release)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_supervisor_answers_while_a_restart_waits_for_a_drop() {
    let node = start("a@127.0.0.1").await;
    let port = Arc::default();
    let (holder, release) = hanging_child(&port);
    let top = node.start_supervisor(tolerant(Strategy::OneForOne).child(holder)).await.unwrap();
    let top = top.with_timeout(DEADLINE);

    kill(&node, "holder").await;
    soon(async { while !children(&top).await[0].restarting {} }).await;
    drop(release);
    eventually(|| port.starts() == 2).await;
    assert_eq!(port.overlaps(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "waits for 5 s of real time"]
async fn a_drop_that_hangs_delays_only_the_successor_and_not_for_good() {
    let node = start("a@127.0.0.1").await;
    let port = Arc::default();
    let (holder, release) = hanging_child(&port);
    let top = tolerant(Strategy::OneForOne).child(holder).child(idle("sibling"));
    let top = node.start_supervisor(top).await.unwrap().with_timeout(DEADLINE);

    for id in ["holder", "sibling"] {
        top.call(&Ask::TerminateChild(Child::Id(id.into()))).await.unwrap();
    }
    top.call(&Ask::RestartChild("sibling".into())).await.unwrap();
    assert_eq!(node.counters().reported_warnings, 0);

    top.call(&Ask::RestartChild("holder".into())).await.unwrap();
    assert!(children(&top).await.iter().all(|child| child.process.is_some()));
    assert_eq!((port.overlaps(), node.counters().reported_warnings), (1, 1));
    drop(release);
}
