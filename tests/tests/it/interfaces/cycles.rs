//! Cyclic keyed calls on an endpoint. `partisan-tokio/tests/reports.rs` tests them through handles.

use std::pin::pin;

use futures_util::future::select;
use partisan_proto::endpoint::{EndpointEvent, Network};
use partisan_proto::processes::keyed::KeyedCall;
use partisan_tokio::behaviour::{Report, interface};
use partisan_tokio::prelude::*;

use super::{Result, SECOND, endpoint};

#[interface]
trait Relay {
    /// Calls the last key of the path with the rest.
    async fn pass(&self, path: Vec<String>, cx: &AsyncContext);
    /// Calls its own key, and cancels the call after `after` milliseconds.
    async fn cancel(&self, after: u32, cx: &AsyncContext);
}

#[derive(Debug)]
struct Hop;

#[interface]
impl Relay for Hop {
    async fn pass(&self, mut path: Vec<String>, cx: &AsyncContext) {
        let Some(key) = path.pop() else { return };
        let router = KeyedOptions::new("hops").unwrap().router::<Self>(cx.me().node);
        let timeout = SECOND * (1 + path.len() as u32);
        _ = cx
            .call(&router, &KeyedCall { key, timeout, call: RelayCall::Pass { path } }, None)
            .await;
    }

    async fn cancel(&self, after: u32, cx: &AsyncContext) {
        let router = KeyedOptions::new("hops").unwrap().router::<Self>(cx.me().node);
        let call = RelayCall::Pass { path: Vec::new() };
        let call = KeyedCall { key: "a".into(), timeout: 9 * SECOND, call };
        select(pin!(cx.call(&router, &call, None)), pin!(cx.sleep(SECOND * after / 1_000))).await;
    }
}

#[test]
fn a_nested_call_that_times_out_is_reported_with_both_keys() -> Result<()> {
    let mut network = endpoint()?;
    let now = network.now();
    let hops = network[0].start_keyed(now, KeyedOptions::new("hops")?, |_| Hop)?;

    // `a` calls `b`, which calls `a` while `a` still waits.
    let _call = network[0].request(now, hops.key("a").pass(vec!["a".into(), "b".into()]));
    network.run_for(5 * SECOND);

    let expected = Report::NestedCallTimedOut { caller: "hops/b".into(), callee: "hops/a".into() };
    assert_eq!(reports(&mut network), [expected]);
    Ok(())
}

#[test]
fn a_canceled_nested_call_is_reported_unless_it_is_canceled_quickly() -> Result<()> {
    let mut network = endpoint()?;
    let now = network.now();
    let hops = network[0].start_keyed(now, KeyedOptions::new("hops")?, |_| Hop)?;

    // Only the call that is canceled after 500 ms is reported.
    let _calls = [20, 500].map(|after| network[0].request(now, hops.key("a").cancel(after)));
    network.run_for(5 * SECOND);

    let expected = Report::NestedCallTimedOut { caller: "hops/a".into(), callee: "hops/a".into() };
    assert_eq!(reports(&mut network), [expected]);
    Ok(())
}

fn reports(network: &mut Network) -> Vec<Report> {
    let report = |event| match event {
        EndpointEvent::Report { report, .. } => Some(*report),
        _ => None,
    };
    network.events(0).into_iter().filter_map(report).collect()
}
