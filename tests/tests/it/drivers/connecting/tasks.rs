//! Waiting for a member on tokio, where calls and casts usually bypass the event loop.

use std::error::Error;

use futures_util::FutureExt;
use partisan_proto::config::OnDemandConfig;
use partisan_proto::processes::behaviour::ServerRef;
use partisan_proto::{CommandError, Config, ExitReason, NodeId, ProcessId, Signal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tests::tcp_config;
use partisan_tokio::calls::RequestError;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallError, Node, SendError, SendOptions};
use tokio::time::{Instant, sleep_until};

use super::super::DEADLINE;
use super::super::scripted::Log;
use super::idioms::{BURST, Upload, Way, row};
use super::{Numbers, SECOND, TIMEOUT, cast, client, config, ms, server};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Node 2 has just learned of node 1, which is dead. Also returns a process that ran there.
async fn with_dead_member(simulation: &Simulation) -> Outcome<(LocalCluster, ProcessId)> {
    let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
    let process = cluster.node(1).spawn_actor(server(&Log::default())).await?;
    cluster.node(1).sync_join(cluster.contact(0), TIMEOUT).await?;
    simulation.network().crash(process.node);
    cluster.node(2).sync_join(cluster.contact(0), TIMEOUT).await?;
    Ok((cluster, process))
}

fn is_unsent<T>(result: Result<T, RequestError>, node: NodeId) -> bool {
    let unsent = CallError::NotSent(CommandError::NotYetConnected(node));
    matches!(result, Err(RequestError::Call(error)) if error == unsent)
}

#[test]
fn a_dead_member_delays_no_send_and_its_casts_and_calls_only_once() {
    const CASTS: u64 = 4_000;
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, dead) = with_dead_member(&simulation).await?;
        let node = cluster.node(2);
        let server = node.server(ServerRef::<Numbers>::new(dead));
        let began = Instant::now();

        let refused = Err(SendError::Command(CommandError::NotYetConnected(dead.node)));
        assert_eq!(node.send(dead.node, &(), &SendOptions::default()).await, refused);
        assert_eq!(node.try_send(dead.node, &(), &SendOptions::default()), refused);
        node.send(dead.node, &(), &SendOptions::default().relay()).await?;
        node.rpc_cast(dead.node, "any", &(), DEADLINE).await?;
        let actor = client(&Log::default(), move |cx| {
            (0..10).for_each(|_| cast(cx, dead, 1));
            cx.end(ExitReason::Normal);
        });
        node.monitor(node.spawn_actor(actor).await?).await?.down().await;
        assert!(began.elapsed().is_zero());

        assert!(is_unsent(server.call_with(&(), ms(100)).await, dead.node));
        assert!((ms(100)..ms(102)).contains(&began.elapsed()));
        let casts = async {
            for _ in 0..CASTS {
                server.cast(&1).await;
            }
            assert!(began.elapsed() > SECOND, "the casts beyond the queue's bound wait");
        };
        let ((), called) = tokio::join!(casts, server.call_with(&(), DEADLINE));
        assert!(is_unsent(called, dead.node));
        assert!(began.elapsed() <= TIMEOUT);

        let later = Instant::now();
        assert!(is_unsent(server.call_with(&(), DEADLINE).await, dead.node));
        assert_eq!(node.monitor(dead).await?.down().await.reason, ExitReason::NoConnection);
        node.rpc_cast(dead.node, "any", &(), DEADLINE).await?;
        assert!(later.elapsed().is_zero());
        assert_eq!(node.counters().casts_lost, CASTS + 10 + 2);
        Ok(())
    });
}

#[test]
fn group_sends_and_publications_do_not_wait_for_a_member() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let [contact, silent, node] = [0, 1, 2].map(|node| cluster.node(node));
        let mut member = silent.attach(SpawnOptions::default()).await?;
        silent.group("all").await?.join(member.id()).await?;
        let _subscriber = silent.topic::<u8>("news").await?.subscribe().await?;
        let group = node.group("all").await?;
        let topic = node.topic::<u8>("news").await?;
        contact.group("all").await?;
        node.sync_join(cluster.contact(0), TIMEOUT).await?;
        simulation.network().cut(node.id(), silent.id());
        silent.sync_join(cluster.contact(0), TIMEOUT).await?;
        group.follow().await?.wait_for(|members| members.contains(&member.id())).await?;

        // The group's message is relayed, long before the first dial fails.
        let began = Instant::now();
        group.send(&1_u8).await?;
        topic.publish(&1).await?;
        assert!(matches!(member.receive().await, Some(Input::Message(_))));
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert!(node.view().routes().is_connecting(silent.id()));
        Ok(())
    });
}

#[test]
fn a_shutdown_counts_the_casts_to_a_dead_member_when_its_dial_has_failed() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, dead) = with_dead_member(&simulation).await?;
        let node = cluster.node(2);
        node.server(ServerRef::<Numbers>::new(dead)).cast(&1).await;
        node.rpc_cast(dead.node, "any", &(), DEADLINE).await?;
        assert_eq!(node.counters().casts_lost, 0);

        let began = Instant::now();
        node.shutdown().await;
        assert!(began.elapsed() <= TIMEOUT, "{:?}", began.elapsed());
        assert_eq!(node.counters().casts_lost, 2);
        Ok(())
    });
}

#[test]
fn a_shutdown_sends_the_casts_to_a_connecting_member() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let served = Log::default();
        let target = cluster.node(1).spawn_actor(server(&served)).await?;
        let log = served.clone();
        cluster.node(1).register_function("log", move |(): ()| {
            log.push("run");
            async { Ok::<_, ()>(()) }
        })?;
        _ = simulation.network().clone().latency(ms(50), ms(50));
        learn_of_member(&cluster).await?;

        let node = cluster.node(2);
        match simulation.seed() {
            0 => node.server(ServerRef::<Numbers>::new(target)).cast(&1).await,
            _ => node.rpc_cast(target.node, "log", &(), DEADLINE).await?,
        }
        node.shutdown().await;
        sleep_until(Instant::now() + SECOND).await;
        assert_eq!(served.len(), 1);
        Ok(())
    });
}

#[test]
fn an_rpc_cast_fails_if_its_lane_stays_full_but_not_if_its_function_is_slow() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(2).driver(simulation.driver()).start().await?;
        cluster.join_all(TIMEOUT).await?;
        let [here, there] = [0, 1].map(|node| cluster.node(node));
        let runs = Log::default();
        let log = runs.clone();
        there.register_function("slow", move |_: String| {
            log.push("run");
            async {
                sleep_until(Instant::now() + TIMEOUT).await;
                Ok::<_, ()>(())
            }
        })?;

        simulation.network().slow(here.id(), there.id(), Some(1 << 20));
        let text = "x".repeat(512 << 10);
        let mut accepted = 0;
        for _ in 0..16 {
            accepted +=
                usize::from(here.rpc_cast(there.id(), "slow", &text, ms(100)).await.is_ok());
        }
        sleep_until(Instant::now() + 4 * TIMEOUT).await;

        assert!((1..16).contains(&runs.len()), "{}", runs.len());
        assert_eq!((runs.len(), here.counters().casts_lost), (accepted, 0));
        Ok(())
    });
}

/// Calls, casts and signals from the moment at which node 1 is a member of node 2, across the opening
/// of the session and of its lanes. They must arrive in order.
async fn talk_while_connecting(cluster: &LocalCluster, pause: impl AsyncFn()) -> Outcome {
    const ROUNDS: u8 = 40;
    let [here, there]: [&Node; 2] = [2, 1].map(|node| cluster.node(node));
    let mut target = there.attach(SpawnOptions::default().trap_exit()).await?;
    let server = here.server(ServerRef::<Numbers>::new(target.id()));
    there.sync_join(cluster.contact(0), DEADLINE).await?;
    here.join(cluster.contact(0)).await?;
    here.wait_until(DEADLINE, |view| view.is_member(there.id())).await?;

    let mut calls = Vec::new();
    for round in 0..ROUNDS {
        calls.push(server.send_request(&(), DEADLINE).await?);
        here.exit(target.id(), ExitReason::Shutdown).await?;
        calls.push(server.send_request(&(), DEADLINE).await?);
        // A cast waits in its sender once there is a session, so some rounds go without one.
        if round % 8 == 0 {
            server.cast(&round).await;
        }
        pause().await;
    }

    for round in 0..ROUNDS {
        let kinds = ["request", "signal", "request", "cast"];
        for expected in &kinds[..3 + usize::from(round % 8 == 0)] {
            let kind = match target.receive().await.ok_or("stopped")? {
                Input::Request(request) => request.reply(&()).await.map(|()| "request")?,
                Input::Message(_) => "cast",
                _ => "signal",
            };
            assert_eq!(kind, *expected, "round {round}");
        }
    }
    for call in calls {
        call.answer().await?;
    }
    Ok(())
}

#[test]
fn calls_casts_and_signals_keep_their_order_while_a_member_connects() {
    Sweep::new(tier::seeds(0..40)).run(async |simulation: Simulation| -> Outcome {
        let on_demand =
            OnDemandConfig { enabled: simulation.seed() % 2 == 1, ..Default::default() };
        let config = Config { on_demand, ..config(Default::default()) };
        let cluster =
            LocalCluster::builder(3).config(config).driver(simulation.driver()).start().await?;
        talk_while_connecting(&cluster, async || sleep_until(Instant::now() + ms(2)).await).await
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_casts_and_signals_keep_their_order_while_a_member_connects_over_tcp() {
    for _ in 0..tier::pick(2, 50) {
        let config = tcp_config(config(Default::default()));
        let cluster = LocalCluster::builder(3).config(config).start().await.unwrap();
        talk_while_connecting(&cluster, tokio::task::yield_now).await.unwrap();
    }
}

#[test]
fn an_actor_s_message_waits_with_its_monitor_and_a_task_s_message_fails() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let [served, inputs] = [Log::default(), Log::default()];
        let target = cluster.node(1).spawn_actor(server(&served)).await?;
        let node = cluster.node(2);
        let task = node.attach(SpawnOptions::default()).await?;
        _ = simulation.network().clone().latency(ms(10), ms(10));
        cluster.node(1).sync_join(cluster.contact(0), TIMEOUT).await?;
        node.join(cluster.contact(0)).await?;
        node.wait_until(TIMEOUT, |view| view.is_member(target.node)).await?;

        let refused = Err(SendError::Command(CommandError::NotYetConnected(target.node)));
        assert_eq!(task.send(target, &1_u8).await, refused);
        let ask = client(&inputs, move |cx| {
            cx.monitor(target);
            cx.send(&target.into(), vec![2].into());
            cx.send_after(ms(1), target, vec![3].into());
        });
        node.spawn_actor(ask).await?;
        sleep_until(Instant::now() + SECOND).await;

        assert_eq!(served.lines(), ["cast 2", "cast 3"]);
        assert_eq!((inputs.len(), node.counters().casts_lost), (0, 0));
        Ok(())
    });
}

/// Returns when node 2 has just learned of node 1.
async fn learn_of_member(cluster: &LocalCluster) -> Outcome {
    let member = cluster.node(1).id();
    cluster.node(1).sync_join(cluster.contact(0), DEADLINE).await?;
    cluster.node(2).join(cluster.contact(0)).await?;
    Ok(cluster.node(2).wait_until(DEADLINE, |view| view.is_member(member)).await?)
}

#[test]
fn a_full_queue_and_a_dropped_cast_fail_no_call_link_or_monitor() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let served = Log::default();
        let target = cluster.node(1).spawn_actor(server(&served)).await?;
        let node = cluster.node(2);
        let mut task = node.attach(SpawnOptions::default().trap_exit()).await?;
        _ = simulation.network().clone().latency(ms(10), ms(10));
        learn_of_member(&cluster).await?;

        task.link(target).await;
        task.monitor(target).await;
        let mut accepted = 0;
        while tokio::time::timeout(ms(1), node.cast(target, &row())).await.is_ok() {
            accepted += 1;
        }
        node.server(ServerRef::<Numbers>::new(target)).call(&()).await?;

        assert_eq!((accepted, served.len()), (BURST / 2, BURST / 2 + 1));
        assert!(tokio::time::timeout(TIMEOUT, task.receive()).await.is_err());
        Ok(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_while_a_member_connects_over_tcp() -> Outcome {
    for upload in Upload::all(&Way::ALL) {
        let cluster =
            LocalCluster::builder(3).config(tcp_config(Config::default())).start().await?;
        let store = cluster.node(1).spawn_actor(upload.store()).await?;
        learn_of_member(&cluster).await?;

        upload.start(cluster.node(2), store);
        let began = Instant::now();
        while !upload.has_ended() && began.elapsed() < DEADLINE {
            tokio::task::yield_now().await;
        }
        assert!(upload.is_right(), "{upload:?}");
    }
    Ok(())
}

#[test]
fn a_send_that_gives_up_at_the_bound_fires_only_the_monitors_and_the_link_of_its_process() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let target = cluster.node(1).spawn_actor(server(&Log::default())).await?;
        let node = cluster.node(2);
        let mut sender = node.attach(SpawnOptions::default().trap_exit()).await?;
        let mut bystander = node.attach(SpawnOptions::default().trap_exit()).await?;
        _ = simulation.network().clone().latency(ms(10), ms(10));
        learn_of_member(&cluster).await?;

        for process in [&bystander, &sender] {
            process.link(target).await;
            process.monitor(target).await;
        }
        let row = row();
        if simulation.seed() == 0 {
            let hurried = SendOptions::default().deadline(ms(1));
            while sender.send_on(target, &row, &hurried).await.is_ok() {}
        } else {
            while tokio::time::timeout(ms(1), sender.send(target, &row)).await.is_ok() {}
        }
        assert!(matches!(sender.receive().await, Some(Input::Signal(Signal::Down { .. }))));
        assert!(matches!(sender.receive().await, Some(Input::Signal(Signal::Exit { .. }))));

        node.server(ServerRef::<Numbers>::new(target)).call(&()).await?;
        assert!(tokio::time::timeout(TIMEOUT, bystander.receive()).await.is_err());
        Ok(())
    });
}

#[test]
fn a_linked_sender_waits_at_the_bound_and_its_shutdown_waits_for_the_queue() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
        let stored = Log::default();
        let store = cluster.node(1).spawn_actor(server(&stored)).await?;
        let mut sender = cluster.node(2).attach(SpawnOptions::default().trap_exit()).await?;
        _ = simulation.network().clone().latency(ms(50), ms(50));
        learn_of_member(&cluster).await?;

        let rows = [1, 3 * BURST][simulation.seed() as usize];
        sender.link(store).await;
        for _ in 0..rows {
            sender.send(store, &row()).await?;
        }
        assert!(sender.receive().now_or_never().is_none(), "the link holds");
        sender.unlink(store).await;
        cluster.node(2).shutdown().await;
        sleep_until(Instant::now() + SECOND).await;
        assert_eq!(stored.len(), rows);
        Ok(())
    });
}

#[test]
fn a_dead_member_holds_up_a_watched_sender_only_once() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, dead) = with_dead_member(&simulation).await?;
        let mut sender = cluster.node(2).attach(SpawnOptions::default()).await?;
        sender.monitor(dead).await;

        let began = Instant::now();
        for round in 0..BURST {
            assert_eq!(sender.send(dead, &row()).await.is_ok(), round < BURST / 2);
            assert_eq!(began.elapsed().is_zero(), round < BURST / 2);
        }
        assert!(began.elapsed() <= TIMEOUT);
        assert!(matches!(sender.receive().await, Some(Input::Signal(Signal::Down { .. }))));
        Ok(())
    });
}
