//! A cycle of keyed calls on an endpoint. `partisan-tokio/tests/reports.rs` has one by handles.

use partisan_proto::endpoint::EndpointEvent;
use partisan_proto::processes::keyed::KeyedCall;
use partisan_tokio::behaviour::{Report, interface};
use partisan_tokio::prelude::*;

use super::{Result, SECOND, endpoint};

#[interface]
trait Relay {
    /// Calls the last key of the path with the rest.
    async fn pass(&self, path: Vec<String>, cx: &AsyncContext);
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
}

#[test]
fn a_nested_call_that_times_out_is_reported_with_both_keys() -> Result<()> {
    let mut network = endpoint()?;
    let now = network.now();
    let hops = network[0].start_keyed(now, KeyedOptions::new("hops")?, |_| Hop)?;
    let _call = network[0].request(now, hops.key("a").pass(vec!["a".into(), "b".into()]));
    network.run_for(5 * SECOND);
    let reports = network.events(0).into_iter().filter_map(|event| match event {
        EndpointEvent::Report { report, .. } => Some(*report),
        _ => None,
    });
    let expected = Report::NestedCallTimedOut { caller: "hops/b".into(), callee: "hops/a".into() };
    assert_eq!(Vec::from_iter(reports), [expected]);
    Ok(())
}
