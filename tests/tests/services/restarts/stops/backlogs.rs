//! A shutdown follows casts from server to server, but waits for no endless sender.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::Sweep;
use partisan_tokio::ExitReason;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol, ServerHandle, StartOptions};
use tokio::time::Instant;

use crate::support::{Outcome, SECOND, cluster, ms, pass};

/// When a server has run `terminate`, and how many casts it had handled.
type Saved = Arc<Mutex<Option<(Instant, u32)>>>;

/// A cast has the time that it takes at each server.
#[derive(Debug, Default)]
struct Stage {
    next: Option<ServerHandle<Self>>,
    casts: u32,
    saved: Saved,
}

impl Protocol for Stage {
    type Call = ();
    type Reply = ();
    type Cast = Duration;
}

impl AsyncServer for Stage {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, span: Duration, cx: &AsyncContext) {
        cx.sleep(span).await;
        self.casts += 1;
        if let Some(next) = &self.next {
            next.cast(&span).await;
        }
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        *self.saved.lock().unwrap() = Some((Instant::now(), self.casts));
    }
}

#[test]
fn casts_reach_the_end_of_a_long_chain() {
    for (stages, span, casts) in [(12, ms(100), 1), (10, SECOND, 1), (6, ms(10), 100)] {
        Sweep::new(0..1).once().run(async |simulation| -> Outcome {
            let cluster = cluster(&simulation, 1).await?;
            let node = cluster.node(0);
            let saved = Saved::default();
            let mut head = node
                .start_async_server(Stage { saved: Arc::clone(&saved), ..Stage::default() })
                .await?;
            for _ in 1..stages {
                head =
                    node.start_async_server(Stage { next: Some(head), ..Stage::default() }).await?;
            }

            for _ in 0..casts {
                head.cast(&span).await;
            }
            node.shutdown().await;
            assert_eq!(saved.lock().unwrap().map(|(_, casts)| casts), Some(casts));
            Ok(())
        });
    }
}

#[test]
fn a_full_mailbox_without_a_sender_is_handled_before_the_next_server_stops() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let saved = Saved::default();
        let last = Stage { saved: Arc::clone(&saved), ..Stage::default() };
        let first = Stage { next: Some(node.start_async_server(last).await?), ..Stage::default() };
        let small = StartOptions::default().mailbox(10, 1 << 20);
        let first = node.start_server_with(small, first).await?;

        for _ in 0..40 {
            first.cast(&ms(100)).await;
        }
        node.shutdown().await;
        assert_eq!(saved.lock().unwrap().map(|(_, casts)| casts), Some(40));
        Ok(())
    });
}

#[test]
fn steady_casts_to_many_servers_delay_a_shutdown_only_briefly() {
    // A load in exact step with the polls of 10 ms looks like a chain, and is followed until the first cut.
    stop_under_casts(ms(50), |_| ms(7));
    stop_under_casts(ms(50), |number| ms(number % 20));
    stop_under_casts(ms(150), |_| ms(100));
}

/// Sends one cast that takes `span` to each of many servers, with a pause after each.
fn stop_under_casts(span: Duration, pause: fn(u64) -> Duration) {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let mut servers = Vec::new();
        for _ in 0..1_000 {
            servers.push(node.start_async_server(Stage::default()).await?);
        }

        let load = async {
            for (number, server) in (0..).zip(&servers) {
                server.cast(&span).await;
                pass(pause(number)).await;
            }
        };
        let stop = async {
            pass(SECOND).await;
            tokio::time::timeout(4 * SECOND, node.shutdown()).await
        };
        Ok(tokio::join!(load, stop).1?)
    });
}

#[test]
#[ignore = "long tier"]
fn an_endless_sender_delays_no_other_terminate() {
    for sender in [0, 1] {
        Sweep::new(0..1).once().run(async |simulation| -> Outcome {
            let cluster = cluster(&simulation, 2).await?;
            let node = cluster.node(0);
            let saved = Saved::default();
            node.start_async_server(Stage { saved: Arc::clone(&saved), ..Stage::default() })
                .await?;
            let sink =
                node.start_async_server(Stage::default()).await?.process().ok_or("no process")?;
            let sink = cluster.node(sender).server::<Stage>(sink);
            let flood = async {
                loop {
                    for _ in 0..100 {
                        sink.cast(&ms(1)).await;
                    }
                    pass(ms(1)).await;
                }
            };
            let stop = async {
                pass(3 * SECOND).await;
                let began = Instant::now();
                node.shutdown().await;
                began
            };

            let began = tokio::select! { biased; began = stop => began, never = flood => never };
            let (saved_at, _) = saved.lock().unwrap().ok_or("not saved")?;
            assert!(saved_at - began < ms(50), "{:?}", saved_at - began);
            Ok(())
        });
    }
}
