//! What waits instead of being dropped stays bounded, and causes no deadlock.

use bytes::Bytes;
use partisan_proto::processes::behaviour::SystemRequest;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{ExitReason, ProcessId};
use partisan_sim::services::Sweep;
use partisan_tokio::Node;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::behaviour::{ServerHandle, ServerRef, StartOptions};
use partisan_tokio::process::SpawnOptions;
use tokio::time::{Instant, timeout};

use crate::support::{MINUTE, Outcome, SECOND, cluster, ms, pass};

const CASTS: u32 = 3_000;
static MEBIBYTE: Bytes = Bytes::from_static(&[0; 1 << 20]);

#[derive(Debug)]
struct Tally(u32);

impl Protocol for Tally {
    type Call = ();
    type Reply = u32;
    type Cast = ();
}

impl AsyncServer for Tally {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u32 {
        self.0
    }

    async fn handle_cast(&mut self, (): (), _: &AsyncContext) {
        self.0 += 1;
    }
}

/// Runs a function as its first step.
#[derive(Debug)]
struct Once(fn(&mut ActorContext<'_>, ProcessId), ProcessId);

impl Actor for Once {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.0(cx, self.1);
    }

    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}

async fn suspended(node: &Node) -> Outcome<ServerHandle<Tally>> {
    let options = StartOptions::default().mailbox(10, 1 << 20);
    let server = node.start_server_with(options, AsyncServerProcess::of_async(Tally(0))).await?;
    server.suspend().await?;
    Ok(server)
}

#[test]
fn a_suspended_server_pauses_only_its_own_senders_and_a_shutdown_handles_their_casts() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let server = suspended(cluster.node(1)).await?;
        let other = cluster.node(1).start_async_server(Tally(0)).await?.reference().clone();

        for node in [1, 0].map(|node| cluster.node(node)) {
            let server = node.server(server.reference().clone());
            let mut accepted = 0;
            while timeout(SECOND, server.cast(&())).await.is_ok() {
                accepted += 1;
                assert!(accepted < 200_000, "the sender never waits");
            }
            node.server(other.clone()).call(&()).await?;
        }

        cluster.node(1).shutdown().await;
        assert!(cluster.node(1).shutdown_report().is_some_and(|it| it.skipped_messages == 0));
        Ok(())
    });
}

#[test]
fn an_actor_resumes_a_server_that_its_own_casts_wait_for() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let server = suspended(cluster.node(0)).await?;
        let flood = |cx: &mut ActorContext<'_>, server| {
            let server = ServerRef::<Tally>::new(server);
            (0..CASTS).for_each(|_| server.cast(cx, &()).unwrap());
            server.system::<()>(cx, &SystemRequest::Resume, None).unwrap();
        };
        cluster.node(0).spawn_actor(Once(flood, server.process().unwrap())).await?;
        pass(SECOND).await;
        assert_eq!(server.call(&()).await?, CASTS);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_crash_loop_fills_a_stuck_receiver_only_to_a_bound_that_its_progress_renews() {
    let crash = |cx: &mut ActorContext<'_>, receiver: ProcessId| {
        (0..20).for_each(|_| cx.send(&receiver.into(), MEBIBYTE.clone()));
        cx.end(ExitReason::from_text("a bug"));
    };

    for host in [0, 1] {
        Sweep::new(0..1).once().run(async |simulation| -> Outcome {
            let cluster = cluster(&simulation, 2).await?;
            let node = cluster.node(0);
            let options = SpawnOptions::default().mailbox(1, 1 << 20);
            let mut receiver = cluster.node(host).attach(options).await?;

            for (crashes, expected) in [(4, 32..48), (1, 20..21)] {
                let lost_before = node.counters().casts_lost;
                for _ in 0..crashes {
                    let began = Instant::now();
                    let sender = node.spawn_actor(Once(crash, receiver.id())).await?;
                    node.monitor(sender).await?.down().await;
                    assert!(began.elapsed() < 2 * SECOND);
                    pass(10 * SECOND).await;
                }

                let mut count = 0;
                while timeout(MINUTE, receiver.receive()).await.is_ok() {
                    count += 1;
                }
                assert!(expected.contains(&count), "{count}");
                assert_eq!(node.counters().casts_lost - lost_before, 20 * crashes - count);
            }
            Ok(())
        });
    }
}

#[test]
fn timers_fill_a_suspended_server_only_to_a_bound_and_the_rest_is_counted() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let server = suspended(cluster.node(0)).await?;
        let set_timers = |cx: &mut ActorContext<'_>, server| {
            (0..300).for_each(|n| _ = cx.send_after(ms(10 * n), server, MEBIBYTE.clone()));
        };
        cluster.node(0).spawn_actor(Once(set_timers, server.process().unwrap())).await?;
        pass(10 * SECOND).await;
        let held = server.status().await?.statistics.held;
        assert!((48..52).contains(&held), "{held}");

        server.resume().await?;
        pass(10 * SECOND).await;
        assert_eq!(server.status().await?.statistics.infos, held);
        assert_eq!(cluster.node(0).counters().casts_lost, 300 - held);
        Ok(())
    });
}

/// Casts to a server, and then panics in the same handler.
#[derive(Debug)]
struct Faulty(ServerRef<Tally>);

impl Protocol for Faulty {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Faulty {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        (0..CASTS).for_each(|_| cx.cast(&self.0, &()).unwrap());
        panic!("a bug");
    }
}

#[test]
fn a_handler_that_panics_does_not_take_back_its_casts() {
    Sweep::new(0..1).once().allow_panics().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        for host in [0, 1] {
            let server = suspended(cluster.node(host)).await?;
            let faulty = cluster.node(0).start_async_server(Faulty(server.reference().clone()));
            assert!(faulty.await?.call(&()).await.is_err());

            server.resume().await?;
            pass(SECOND).await;
            assert_eq!(server.call(&()).await?, CASTS);
        }
        Ok(())
    });
}
