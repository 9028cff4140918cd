//! The trace context of calls.

use super::*;
use crate::config::{HyParViewConfig, ManagerConfig, OnDemandConfig};
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};
use crate::services::keyed::KeyedOptions;
use crate::services::leases::LeaseOptions;
use crate::types::TraceParent;

const LIMIT: usize = 1 << 17;

/// Waits, and then calls a process.
#[derive(Debug)]
struct Relay(ProcessId);

impl Protocol for Relay {
    type Call = u8;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Relay {
    async fn handle_call(&mut self, _: u8, cx: &AsyncContext) {
        cx.sleep(SECOND / 10).await;
        let next = self.0;
        cx.act(move |cx| _ = cx.call(next.into(), Bytes::new(), None));
    }
}

fn trace(number: u8) -> Option<TraceParent> {
    TraceParent::new([number; 16], [7; 8], 1)
}

/// Takes the payload and trace context of each request that an attached process has received.
fn requests(net: &mut Network, index: usize, me: ProcessId) -> Vec<(Bytes, Option<TraceParent>)> {
    let now = net.now();
    let inputs: Vec<Input> = from_fn(|| net[index].receive(me)).collect();
    let read = |input| {
        let Input::Request { reply_to, payload } = input else { panic!("{input:?}") };
        (payload, net[index].act(now, me, |cx| cx.trace_of(&reply_to)).unwrap())
    };
    inputs.into_iter().map(read).collect()
}

fn call(net: &mut Network, to: ProcessId, payload: Bytes, timeout: Option<Duration>) {
    let now = net.now();
    let caller = attach(net, 0);
    let call = |cx: &mut ActorContext<'_>| {
        cx.set_trace(trace(1));
        cx.call(to.into(), payload, timeout)
    };
    net[0].act(now, caller, call).unwrap();
    net.run_for(SECOND);
}

#[test]
fn each_keyed_call_passes_its_own_context_to_the_calls_of_its_handler() {
    let mut net = cluster(3, |_, _| {});
    let now = net.now();
    let last = attach(&mut net, 2);
    let leases = LeaseOptions::new(&[net[1].node().spec().name().clone()]).length(SECOND);
    net[1].start_service(now, Service::Leases(leases)).unwrap();
    let options = KeyedOptions::new("relays").unwrap();
    let create = move |_| AsyncServerProcess::of_async(Relay(last));
    net[1].start_keyed(now, options.clone(), create).unwrap();
    let relays = net[0].keyed_client::<Relay>(now, options).unwrap();
    net.run_for(5 * SECOND);

    // The calls queue up in the router, and then behind the first handler.
    let now = net.now();
    let traces = [trace(1), None, trace(2), None];
    let _open = traces.map(|trace| {
        let request =
            trace.into_iter().fold(relays.call("a", &0), |it, trace| it.with_trace(trace));
        net[0].request(now, request)
    });
    net.run_for(5 * SECOND);
    assert_eq!(requests(&mut net, 2, last), traces.map(|trace| (Bytes::new(), trace)));
}

#[test]
fn the_trace_context_is_omitted_with_a_large_payload_or_a_long_timeout() {
    let mut net = cluster(2, |_, options| options.config.connections.max_frame = LIMIT as u32);
    let [here, there] = [0, 1].map(|index| attach(&mut net, index));
    let short = Bytes::from_static(b"ask");
    let long = Bytes::from(vec![1; LIMIT - 48]);

    // The caller is on endpoint 0, so the first call is local and needs no frame.
    for (index, to, payload, timeout, arrives) in [
        (0, here, &long, None, trace(1)),
        (1, there, &short, Some(9 * SECOND), trace(1)),
        (1, there, &long, Some(9 * SECOND), None),
        (1, there, &short, Some(86_400 * SECOND), None),
    ] {
        call(&mut net, to, payload.clone(), timeout);
        assert!(requests(&mut net, index, to) == [(payload.clone(), arrives)], "{timeout:?}");
    }
}

#[test]
fn a_call_that_waits_for_its_session_keeps_its_context_if_that_fits() {
    let mut net = cluster(14, |_, options| {
        options.config.manager = ManagerConfig::HyParView(HyParViewConfig::default().into());
        options.config.on_demand = OnDemandConfig::enabled();
        options.config.connections.max_frame = LIMIT as u32;
    });
    net.run_for(10 * SECOND);
    for (length, arrives) in [(3, trace(1)), (LIMIT - 48, None)] {
        let is_unconnected = |index: &usize| {
            net[0].node().routes().peers().all(|it| it.instance.node != net[*index].id())
        };
        let unconnected = (1..14).find(is_unconnected).unwrap();

        let server = attach(&mut net, unconnected);
        let payload = Bytes::from(vec![1; length]);
        call(&mut net, server, payload.clone(), Some(9 * SECOND));
        assert!(requests(&mut net, unconnected, server) == [(payload, arrives)], "{length}");
    }
}

#[test]
fn an_interposer_sees_no_context_and_cannot_lose_it() {
    let mut net = cluster(2, |_, _| {});
    let double = |passing: &Passing<'_>| Verdict::Rewrite(passing.payload.repeat(2).into());
    net[0].interposers().add("double", double);
    let server = attach(&mut net, 1);

    call(&mut net, server, Bytes::from_static(b"ask"), None);
    assert_eq!(requests(&mut net, 1, server), [(Bytes::from_static(b"askask"), trace(1))]);
}
