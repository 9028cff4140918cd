//! Starting processes, servers and streams, and monitoring.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use partisan_tokio::behaviour::gen_event::{Bus, EventManager};
use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, ChildSpec, Protocol, StartOptions, Supervisor, SupervisorProcess,
};
use partisan_tokio::messaging::StreamListener;
use partisan_tokio::process::{MonitorOptions, NodeFilter, Process, Signal, SpawnOptions};
use partisan_tokio::{CallOptions, ExitReason, Node, ProcessId};

use super::{SETTLE, at_each_moment, processes_of};
use crate::support::{me, named, pass, signal, simulated_pair, soon, start_simulated, trapping};

/// How long a [`Database`] takes to start, in virtual time.
const STARTUP: Duration = Duration::from_millis(100);

/// A server whose start takes a while, and may fail.
#[derive(Debug)]
struct Database {
    is_broken: bool,
}

const DATABASE: Database = Database { is_broken: false };

impl Protocol for Database {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Database {
    async fn before_start(
        &mut self,
        cx: &AsyncContext,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        cx.sleep(STARTUP).await;
        if self.is_broken { Err("broken".into()) } else { Ok(()) }
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}

impl Bus for Database {
    type Event = ();
    type Query = ();
    type Answer = ();
}

async fn idle(mut process: Process) {
    while process.receive().await.is_some() {}
}

/// Asserts that a process has got no signal, and has no link or monitor.
async fn assert_unaffected(process: &mut Process) {
    pass(SETTLE).await;
    assert!(process.try_receive().is_none());
    let info = process.node().process_info(process.id()).await.unwrap().expect("it runs");
    assert!(info.links.is_empty() && info.monitors.is_empty(), "{info:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_start_leaves_no_server_and_frees_its_name() {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let start = || node.start_server_with(named("database"), DATABASE);
        let server = match cancel.run(start()).await {
            Some(started) => started.unwrap(),
            None => start().await.unwrap(),
        };
        server.call(&()).await.unwrap();
        assert_eq!(processes_of(&node).await, [server.process().unwrap()]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_start_of_a_supervisor_or_an_event_manager_leaves_no_process() {
    let supervisor = || {
        Supervisor::new(Strategy::OneForOne).child(ChildSpec::new("database", || DATABASE.into()))
    };
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let started = cancel.run(node.start_supervisor(supervisor())).await;
        assert_eq!(processes_of(&node).await.len(), started.map_or(0, |_| 2));
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let started = cancel.run(node.start_event_manager(EventManager::<Database>::new())).await;
        assert_eq!(processes_of(&node).await.len(), started.map_or(0, |_| 1));
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut parent = trapping(&node).await;
        let start = parent
            .start_link(StartOptions::default().trap_exit(), SupervisorProcess::new(supervisor()));
        if cancel.run(start).await.is_none() {
            assert_unaffected(&mut parent).await;
            assert_eq!(node.processes(), [parent.id()]);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_start_link_or_start_monitor_does_not_affect_its_caller() {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut parent = me(&node).await;
        if cancel.run(parent.start_link(StartOptions::default(), DATABASE.into())).await.is_none() {
            assert_unaffected(&mut parent).await;
            assert_eq!(node.processes(), [parent.id()]);
        }
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut parent = me(&node).await;
        if cancel
            .run(parent.start_monitor(StartOptions::default(), DATABASE.into()))
            .await
            .is_none()
        {
            assert_unaffected(&mut parent).await;
            assert_eq!(node.processes(), [parent.id()]);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_start_link_that_fails_or_times_out_signals_its_caller() {
    let node = start_simulated("a@one").await;
    let mut parent = trapping(&node).await;
    let too_short = StartOptions::default().timeout(Duration::from_millis(10));
    for (options, server, expected) in [
        (StartOptions::default(), Database { is_broken: true }, ExitReason::from_text("broken")),
        (too_short, DATABASE, ExitReason::Killed),
    ] {
        parent.start_link(options, server.into()).await.unwrap_err();
        assert!(
            matches!(signal(&mut parent).await, Signal::Exit { reason, .. } if reason == expected)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_dropped_spawn_the_process_runs_or_does_not_exist() {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let (run, mut has_run) = tokio::sync::oneshot::channel();
        let parent = me(&node).await;
        cancel
            .run(parent.spawn_link(async |process| {
                _ = run.send(());
                idle(process).await;
            }))
            .await;

        let spawned = processes_of(&node).await.len() - 1;
        let links = node.process_info(parent.id()).await.unwrap().unwrap().links;
        assert_eq!([usize::from(has_run.try_recv().is_ok()), links.len()], [spawned; 2]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_attach_or_listener_frees_its_name() {
    const fn is_sync<T: Sync>() {}
    is_sync::<StreamListener>();

    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let listen = || node.listen_for_streams(named("backups"));
        let listener = match cancel.run(listen()).await {
            Some(listener) => listener.unwrap(),
            None => listen().await.unwrap(),
        };
        assert_eq!(processes_of(&node).await, [listener.process()]);
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut parent = trapping(&node).await;
        if cancel.run(node.attach(SpawnOptions::default().linked_to(&parent))).await.is_none() {
            assert_unaffected(&mut parent).await;
            assert_eq!(node.processes(), [parent.id()]);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_monitor_or_alias_leaves_nothing() {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let monitor = cancel.run(node.monitor_nodes(NodeFilter::default())).await;
        assert_eq!(processes_of(&node).await.len(), usize::from(monitor.is_some()));
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut watcher = me(&node).await;
        let watched = me(&node).await;
        let alias = Some(partisan_proto::interface::AliasUntil::TakenBack);
        let monitor = watcher
            .monitor_with(watched.id(), MonitorOptions { alias, ..MonitorOptions::default() });
        if cancel.run(monitor).await.is_none() {
            assert_unaffected(&mut watcher).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_open_or_accept_of_a_stream_leaves_no_process() {
    at_each_moment(async |cancel| {
        let (here, there) = simulated_pair().await;
        let mut listener = there.listen_for_streams(named("backups")).await.unwrap();
        let to = listener.process();
        tokio::spawn(async move {
            while let Some(mut reader) = listener.accept().await {
                _ = reader.recv().await;
            }
        });
        if cancel.run(here.open_stream(to, &(), CallOptions::default())).await.is_none() {
            assert_eq!(processes_of(&here).await, []);
            assert_eq!(there.processes(), [to]);
        }
    })
    .await;
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let mut listener = node.listen_for_streams(named("backups")).await.unwrap();
        let (sender, to) = (node.clone(), listener.process());
        let opening =
            tokio::spawn(async move { sender.open_stream(to, &(), CallOptions::default()).await });
        // A listener that is dropped while it accepts.
        if cancel.run(async move { listener.accept().await }).await.is_none() {
            drop(soon(opening).await);
            assert_eq!(processes_of(&node).await, []);
        }
    })
    .await;
}

/// Drops a remote spawn, and repeats it. Only the second job may run.
async fn drop_remote_spawn(
    is_local: bool,
    spawn: impl AsyncFn(&Process, &Node, SpawnOptions) -> ProcessId,
) {
    at_each_moment(async |cancel| {
        let (here, there) = simulated_pair().await;
        let host = if is_local { &here } else { &there };
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&runs);
        let job = move |process, ()| {
            counted.fetch_add(1, Ordering::Relaxed);
            idle(process)
        };
        host.register_spawnable("job", job).unwrap();

        let mut caller = trapping(&here).await;
        let options = SpawnOptions::default().name(named("nightly"));
        let job = match cancel.run(spawn(&caller, host, options.clone())).await {
            Some(job) => job,
            None => spawn(&caller, host, options).await,
        };

        let mut processes = processes_of(host).await;
        processes.retain(|process| *process != caller.id());
        assert_eq!(processes, [job]);
        assert_eq!(runs.load(Ordering::Relaxed), 1);
        assert!(caller.try_receive().is_none());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_spawn_link_on_ends_its_process_unrun_and_frees_its_name() {
    for is_local in [false, true] {
        drop_remote_spawn(is_local, async |caller, host, options| {
            caller.spawn_link_on(host.id(), "job", &(), options).await.unwrap()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_spawn_monitor_on_ends_its_process_unrun_and_frees_its_name() {
    for is_local in [false, true] {
        drop_remote_spawn(is_local, async |caller, host, options| {
            caller.spawn_monitor_on(host.id(), "job", &(), options).await.unwrap().0
        })
        .await;
    }
}
