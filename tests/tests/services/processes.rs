//! The effects of one actor step, and of an actor's exit. `tests/tests/it/drivers` compares the
//! drivers.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use partisan_proto::interface::{AliasUntil, MonitorOptions};
use partisan_proto::internals::host::CRASH_GRACE;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::ExitReason;
use partisan_tokio::process::SpawnOptions;
use tokio::time::{Instant, timeout};

use crate::memory::PROBE;
use crate::support::{MINUTE, Outcome, cluster, pass};

/// An actor that calls a closure for each input.
struct OnInput<F>(F);

impl<F: FnMut(&mut ActorContext<'_>) + Send> Actor for OnInput<F> {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        self.0(cx);
    }
}

impl<F> fmt::Debug for OnInput<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnInput")
    }
}

fn on_input(step: impl FnMut(&mut ActorContext<'_>) + Send) -> impl Actor {
    OnInput(step)
}

fn run(test: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..2).once().run(|simulation| test(simulation));
}

#[test]
fn a_crash_is_reported_after_a_grace_period_and_a_normal_exit_after_all_output() {
    run(async |simulation| {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        // The server sends three messages to a mailbox that holds one, and exits. The client reads
        // only afterward.
        for reason in [ExitReason::Normal, ExitReason::from_text("a bug")] {
            let mut client = node.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await?;
            let to = client.id().into();
            let is_orderly = reason.is_orderly();
            let server = node.spawn_actor(on_input(move |cx| {
                (0..3).for_each(|_| cx.send(&to, Bytes::new()));
                cx.end(reason.clone());
            }));
            let server = server.await?;
            let mut monitor = node.monitor(server).await?;

            let began = Instant::now();
            node.cast(server, &()).await;
            assert_eq!(timeout(MINUTE, monitor.down()).await.is_err(), is_orderly);
            assert!(is_orderly || began.elapsed().abs_diff(CRASH_GRACE) < CRASH_GRACE / 10);

            let mut count = 0;
            while timeout(MINUTE, client.receive()).await.is_ok() {
                count += 1;
            }
            assert_eq!(count, 3);
            assert_eq!(node.counters().reported_warnings, 0);
        }
        Ok(())
    });
}

#[test]
fn queued_short_messages_do_not_pin_large_buffers() {
    run(async |simulation| {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let client = node.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await?;
        let to = client.id().into();
        let mut number = 0;
        let server = node.spawn_actor(on_input(move |cx| {
            number += 1;
            cx.send(&to, Bytes::from(vec![number; 256 << 10]).slice(..10));
        }));
        let server = server.await?;

        let before = (PROBE.in_use)();
        for _ in 0..100 {
            node.cast(server, &()).await;
        }
        pass(Duration::from_secs(1)).await;

        let grown = (PROBE.in_use)().saturating_sub(before);
        assert!(grown < 2 << 20, "{grown} bytes");
        Ok(())
    });
}

#[test]
fn canceled_spawns_monitors_and_aliases_leak_nothing() {
    run(async |simulation| {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let mut process = node.attach(SpawnOptions::default()).await?;
        let watched = node.attach(SpawnOptions::default()).await?;
        let idle =
            async |mut process: partisan_tokio::process::Process| _ = process.receive().await;
        let alias = MonitorOptions { alias: Some(AliasUntil::TakenBack), ..Default::default() };

        assert!(node.spawn(idle).now_or_never().is_none());
        assert!(process.spawn_link(idle).now_or_never().is_none());
        assert!(process.spawn_monitor(SpawnOptions::default(), idle).now_or_never().is_none());
        assert!(process.monitor_with(watched.id(), alias).now_or_never().is_none());
        assert!(process.alias().now_or_never().is_none());
        {
            // This future is dropped after the node has replied.
            let mut attaching = pin!(node.attach(SpawnOptions::default()));
            assert!(attaching.as_mut().now_or_never().is_none());
            pass(Duration::from_secs(1)).await;
        }

        let next = process.alias().await;
        assert_eq!(node.processes(), [process.id(), watched.id()]);
        let info = node.process_info(process.id()).await?.ok_or("the process runs")?;
        assert_eq!((info.links, info.monitors), (vec![], vec![]));

        // No earlier alias and no monitor may still deliver anything.
        for number in 1..next.number {
            node.cast(partisan_proto::interface::Alias { number, ..next }, &()).await;
        }
        drop(watched);
        assert!(timeout(MINUTE, process.receive()).await.is_err());
        Ok(())
    });
}
