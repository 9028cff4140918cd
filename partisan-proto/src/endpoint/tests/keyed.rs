//! Tests of direct and routed calls to keyed servers, and of shared concurrency limits.

use super::*;
use crate::processes::behaviour::{AsyncContext, AsyncServer, Never};
use crate::services::client::Keyed;
use crate::services::keyed::{KeyedError, KeyedOptions};
use crate::services::leases::LeaseOptions;

const IDLE: Duration = Duration::from_secs(10);

/// Sleeps for the requested milliseconds, and replies with the number of calls it has handled.
#[derive(Debug)]
struct Counter(u32);

impl Protocol for Counter {
    type Call = u64;
    type Reply = u32;
    type Cast = Never;
}

impl AsyncServer for Counter {
    async fn handle_call(&mut self, millis: u64, cx: &AsyncContext) -> u32 {
        let work = Duration::from_millis(millis);
        cx.sleep(work).await;
        self.0 += 1;
        self.0
    }
}

/// Endpoint 1 hosts these kinds, and endpoint 0 calls them.
fn pair<const N: usize>(kinds: [KeyedOptions; N]) -> (Network, [Keyed<Counter>; N]) {
    let mut net = cluster(2, |_, _| {});
    let now = net.now();
    let voter = net[1].node().spec().name().clone();
    net[1].leases(now, LeaseOptions::new(&[voter]).length(2 * SECOND)).unwrap();
    let kinds = kinds.map(|options| {
        net[1].start_keyed(now, options.clone(), |_| Counter(0)).unwrap();
        net[0].keyed_client(now, options).unwrap()
    });
    net.run_for(4 * SECOND);
    (net, kinds)
}

/// Makes three concurrent requests to one key. Returns the replies and the underlying call count.
fn call_thrice(net: &mut Network, counters: Keyed<Counter>) -> ([u32; 3], u64) {
    let now = net.now();
    let before = net[0].node().counters().calls.asked;
    let requests = [(); 3].map(|()| net[0].request(now, counters.call("a", &0)));
    net.run_for(SECOND / 10);
    let replies = requests.map(|request| net[0].take_outcome(&request).unwrap().unwrap());
    (replies, net[0].node().counters().calls.asked - before)
}

#[test]
fn calls_to_a_cached_server_bypass_the_router_and_stay_in_order() {
    let (mut net, [counters]) = pair([KeyedOptions::new("counters").unwrap().idle(IDLE)]);

    // Once the server is cached, three requests take only three calls.
    assert_eq!(call_thrice(&mut net, counters).0, [1, 2, 3]);
    assert_eq!(call_thrice(&mut net, counters), ([4, 5, 6], 3));

    // The idle server stops, and its successor counts from 1 again.
    net.run_for(2 * IDLE);
    assert_eq!(call_thrice(&mut net, counters).0, [1, 2, 3], "they follow the server's successor");
    assert_eq!(call_thrice(&mut net, counters), ([4, 5, 6], 3));
    assert_eq!(net[0].host().overview(net.now()).keyed[0].calls.as_ref().unwrap().succeeded, 12);
}

#[test]
fn a_call_to_a_cached_server_goes_to_the_router_instead_of_waiting_for_its_lane() {
    let (mut net, [counters]) = pair([KeyedOptions::new("counters").unwrap().idle(IDLE)]);
    call_thrice(&mut net, counters);
    let host = net[1].id();
    let default_lane = 1;
    net.cut(0, default_lane);
    while !net[0].node().routes().delays_calls(host) {
        assert!(net.step());
    }

    let now = net.now();
    let request = net[0].request(now, counters.call("a", &0));
    assert!(!net[0].node().has_unsent_calls());
    net.run_for(SECOND);
    assert_eq!(net[0].take_outcome(&request), Some(Ok(4)));
}

#[test]
fn kinds_in_one_pool_share_its_concurrency_limit() {
    let kind = |name| KeyedOptions::new(name).unwrap().shared_concurrency("pool", 1);
    let (mut net, kinds) = pair([kind("a"), kind("b")]);
    kinds.into_iter().for_each(|kind| _ = call_thrice(&mut net, kind));

    let now = net.now();
    let requests = kinds.map(|kind| net[0].request(now, kind.call("a", &200)));
    // Each call takes 200 ms. One after the other, they end after 200 and 400 ms.
    let answered = [300, 200].map(|millis| {
        net.run_for(Duration::from_millis(millis));
        requests.iter().filter_map(|request| net[0].take_outcome(request)).count()
    });
    assert_eq!(answered, [1, 1]);
}

#[test]
fn no_call_overtakes_calls_that_are_retried_after_their_server_stopped() {
    let (mut net, [counters]) = pair([KeyedOptions::new("counters").unwrap().idle(IDLE)]);
    call_thrice(&mut net, counters);
    net.run_for(2 * IDLE);

    // The cached server has stopped as idle. The network takes one step after each new call.
    let now = net.now();
    let requests = [(); 8].map(|()| {
        let request = net[0].request(now, counters.call("a", &0));
        net.step();
        request
    });

    net.run_for(SECOND);
    let replies = requests.map(|request| net[0].take_outcome(&request).unwrap().unwrap());
    assert_eq!(replies, [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_direct_call_fails_like_a_routed_one_when_its_endpoint_stops() {
    let (mut net, [counters]) = pair([KeyedOptions::new("counters").unwrap()]);
    call_thrice(&mut net, counters);

    // Only the server of "a" is cached, so the call to "b" goes through the router.
    let now = net.now();
    let requests = ["a", "b"].map(|key| net[0].request(now, counters.call(key, &60_000)));
    net[0].stop(now);
    net.run_for(4 * SECOND);

    let [direct, routed] = requests.map(|request| net[0].take_outcome(&request).unwrap());
    assert!(direct.is_err() && direct == routed, "{direct:?} {routed:?}");
}

#[test]
fn a_call_paused_behind_retried_calls_fails_at_its_own_timeout() {
    let (mut net, [counters]) = pair([KeyedOptions::new("counters").unwrap().idle(IDLE)]);
    call_thrice(&mut net, counters);
    net.run_for(2 * IDLE);
    let now = net.now();
    // The stopped server's node rejects the first call. The second is never written to the socket.
    let _first = net[0].request(now, counters.call("a", &0));
    net.step();
    let _second = net[0].request(now, counters.call("a", &0));
    while net[0].poll_io(now).is_some() {}
    (0..2).for_each(|_| _ = net.step());

    let held = net[0].request(now, counters.call_with("a", &0, SECOND / 10));
    assert!(net[0].requests.wake_at().is_some());
    while net[0].poll_io(now + SECOND / 10).is_some() {}
    while net[0].poll_io(now + SECOND / 5).is_some() {}
    assert_eq!(net[0].take_outcome(&held), Some(Err(KeyedError::NotRunning.into())));
}

#[test]
fn calls_to_one_key_stay_in_order_on_a_channel_with_several_lanes() {
    /// Replies with the number of calls it has handled.
    #[derive(Debug)]
    struct Sink(u32);

    impl Protocol for Sink {
        type Call = Bytes;
        type Reply = u32;
        type Cast = Never;
    }

    impl AsyncServer for Sink {
        async fn handle_call(&mut self, _: Bytes, _: &AsyncContext) -> u32 {
            self.0 += 1;
            self.0
        }
    }

    let channels = Channels::new([("bulk".parse().unwrap(), ChannelOptions::lanes(4))]).unwrap();
    let options = KeyedOptions::new("files").unwrap().channel(channels.id("bulk").unwrap());
    let mut net = cluster(2, |_, options| options.config.channels = channels.clone());
    let now = net.now();
    let voter = LeaseOptions::single_node(net[1].node().spec().name());
    net[1].leases(now, voter).unwrap();
    net[1].start_keyed(now, options.clone(), |_| Sink(0)).unwrap();
    let files = net[0].keyed_client::<Sink>(now, options).unwrap();
    net.run_for(SECOND);

    // The first calls pass the router, and the others go directly. On another lane, a small call would
    // overtake a large one.
    for expected in [[1, 2, 3, 4], [5, 6, 7, 8]] {
        let now = net.now();
        let requests = [300_000, 1, 300_000, 1]
            .map(|bytes| net[0].request(now, files.call("a", &vec![0; bytes].into())));
        net.run_for(SECOND);
        assert_eq!(requests.map(|it| net[0].take_outcome(&it).unwrap().unwrap()), expected);
    }
}
