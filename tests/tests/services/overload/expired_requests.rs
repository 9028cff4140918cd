//! Which expired requests a process or function still receives, and what it knows of their
//! deadlines.

use std::time::Duration;

use partisan_proto::driver::call::ServerKind;
use partisan_sim::services::Simulation;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{CallOptions, Node};

use super::{TIMEOUT, sweep};
use crate::support::{MILLISECOND, cluster, pass};

/// Queues four requests: three whose callers have timed out or canceled, and one still awaited.
async fn leave_requests(caller: &Node, server: &Process) -> impl Sized + use<> {
    let send = async |text: &str, options: CallOptions| {
        caller.send_request::<_, ()>(server.id(), text, options).await.unwrap()
    };
    assert!(send("expired", TIMEOUT.into()).await.answer().await.unwrap_err().is_timeout());
    drop(send("dropped", TIMEOUT.into()).await);
    drop(send("untimed", CallOptions::default().no_timeout()).await);
    let awaited = send("awaited", (10 * TIMEOUT).into()).await;
    pass(TIMEOUT).await;
    awaited
}

/// Drains the mailbox. Returns the text of each request and its remaining time in seconds.
fn received(server: &mut Process) -> Vec<(String, Option<u64>)> {
    let describe = |input| {
        let Input::Request(request) = input else { panic!("{input:?}") };
        let seconds = request.time_left().map(|left| left.as_secs_f64().round() as u64);
        (request.decode().unwrap(), seconds)
    };
    std::iter::from_fn(|| server.try_receive()).map(describe).collect()
}

#[test]
fn abandoned_requests_are_dropped_unless_the_process_opts_in_or_they_have_no_timeout() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        for caller in [cluster.node(0), cluster.node(1)] {
            let mut server = cluster.node(1).attach(SpawnOptions::default()).await.unwrap();
            let _awaited = leave_requests(caller, &server).await;
            let expected = [("untimed".into(), Some(0)), ("awaited".into(), Some(9))];
            assert_eq!(received(&mut server), expected);

            server.carry_out_late_requests();
            let _awaited = leave_requests(caller, &server).await;
            assert_eq!(received(&mut server).len(), 4);
        }
        // The requests `expired` and `dropped`, once for each of the two callers.
        assert_eq!(cluster.node(1).counters().protocol.calls.expired(ServerKind::Process), 4);
        Ok::<_, String>(())
    });
}

#[test]
fn a_request_that_a_selective_receive_has_skipped_expires_too() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await.unwrap();
        let node = cluster.node(0);
        let mut server = node.attach(SpawnOptions::default()).await.unwrap();

        let asked = node.send_request::<_, ()>(server.id(), &(), TIMEOUT).await.unwrap();
        tokio::time::timeout(2 * TIMEOUT, server.receive_match(|_| false)).await.unwrap_err();
        assert!(asked.answer().await.unwrap_err().is_timeout());
        tokio::time::timeout(TIMEOUT, server.receive_match(|_| true)).await.unwrap_err();
        Ok::<_, String>(())
    });
}

#[test]
fn a_function_sees_its_remaining_time_and_a_late_reply_is_not_sent() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let caller = cluster.node(0);
        let node = cluster.node(1).clone();
        let to = node.id();
        let wait = move |span: Duration| {
            let node = node.clone();
            async move {
                pass(span).await;
                Ok::<_, ()>(node.time_left())
            }
        };
        cluster.node(1).register_function("wait", wait).unwrap();
        let call = async |span: Duration, options: CallOptions| {
            caller.rpc::<_, Option<Duration>>(to, "wait", &span, options).await
        };

        let left = call(300 * MILLISECOND, TIMEOUT.into()).await.unwrap().unwrap();
        assert!(left.abs_diff(700 * MILLISECOND) <= MILLISECOND, "{left:?}");
        assert_eq!(call(TIMEOUT, CallOptions::default().no_timeout()).await, Ok(None));

        // A function that is merely slow has no queue, so no call is shed.
        for _ in 0..3 {
            assert!(call(2 * TIMEOUT, TIMEOUT.into()).await.unwrap_err().is_timeout());
        }
        pass(2 * TIMEOUT).await;
        let counters = |index| cluster.node(index).counters().protocol.calls;
        assert_eq!((counters(0).late, counters(1).unsent), (0, 3));
        cluster.node(1).unregister_function("wait");
        Ok::<_, String>(())
    });
}
