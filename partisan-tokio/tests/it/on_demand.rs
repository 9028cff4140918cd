//! Casts to servers on nodes that are reached by sessions on demand.

use std::time::Duration;

use partisan_proto::config::{ManagerConfig, OnDemandConfig, StaticConfig};
use partisan_tokio::behaviour::{Messages, ServerRef};
use partisan_tokio::process::{Input, Lane, Process, Signal};
use partisan_tokio::settings::{ChannelOptions, Channels, Config};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{ExitReason, Node, NodeId, Settings};
use tokio::time::Instant;

use crate::support::{
    DEADLINE, contact, fully_connected, in_network, me, named, pass, settings, signal, soon,
    trapping,
};

type Numbers = Messages<(), (), u32>;

/// Two nodes, and a hub that is the only neighbor of both.
async fn star(adjust: impl Fn(Settings) -> Settings) -> [Node; 3] {
    star_of(2, adjust).await.try_into().unwrap()
}

/// Nodes named `a`, `b` and so on, followed by their hub.
async fn star_of(count: usize, adjust: impl Fn(Settings) -> Settings) -> Vec<Node> {
    let start = async |name: &str| {
        let mut settings = settings(name);
        settings.config.manager = ManagerConfig::Static(StaticConfig::default());
        settings.config.on_demand =
            OnDemandConfig { timeout: DEADLINE, ..OnDemandConfig::enabled() };
        Node::start(adjust(settings)).await.unwrap()
    };
    let hub = start("hub@127.0.0.1").await;
    let mut nodes = Vec::new();
    for letter in ('a'..='z').take(count) {
        nodes.push(start(&format!("{letter}@127.0.0.1")).await);
    }

    for node in &nodes {
        node.join(contact(&hub)).await.unwrap();
        hub.join(contact(node)).await.unwrap();
        fully_connected(node, &hub).await;
        fully_connected(&hub, node).await;
    }
    nodes.push(hub);
    nodes
}

/// A star in which a session takes more than a second to open.
async fn distant_star() -> [Node; 3] {
    let network = distant_network();
    star(|settings| with_default_timeout(&network, settings)).await
}

fn distant_network() -> SimulatedNetwork {
    let latency = Duration::from_millis(100);
    SimulatedNetwork::new(1).latency(latency, latency)
}

fn with_default_timeout(network: &SimulatedNetwork, mut settings: Settings) -> Settings {
    settings.config.on_demand.timeout = Config::default().on_demand.timeout;
    in_network(network, settings)
}

async fn expect_cast(server: &mut Process, number: u32) {
    let input = soon(server.receive()).await;
    let Some(Input::Message(message)) = input else { panic!("{input:?} instead of {number}") };
    assert_eq!(message.payload, ServerRef::<Numbers>::write_cast(&number).unwrap());
}

#[tokio::test(start_paused = true)]
async fn dead_nodes_delay_no_cast_and_each_loss_is_counted() {
    let [here, there, _hub] = distant_star().await;
    let mut server = me(&there).await;
    server.register(named("server")).await.unwrap();
    // The first two nodes do not exist.
    let nodes = [NodeId::from_u64(1), NodeId::from_u64(2), there.id()];
    let group = here.servers::<Numbers>(nodes, named("server"));
    let _parked = group.each().next().unwrap().send_request(&(), DEADLINE).await.unwrap();

    for number in 0..40 {
        let began = Instant::now();
        group.cast(&number).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        expect_cast(&mut server, number).await;
        pass(Duration::from_millis(300)).await;
    }

    pass(Duration::from_secs(10)).await;
    let counters = here.counters();
    // 40 casts to each of the two dead nodes.
    assert_eq!(counters.casts_lost + counters.protocol.on_demand.dropped, 80);
}

/// Checks that casts, calls and an exit signal arrive in order if they precede the session.
async fn check_order([here, there, _hub]: [Node; 3]) {
    let mut server = trapping(&there).await;
    let handle = here.server::<Numbers>(server.id());
    let client = me(&here).await;
    let mut calls = Vec::new();
    client.link(server.id()).await;
    for number in 0..3 {
        handle.cast(&number).await;
        calls.push(handle.send_request(&(), DEADLINE).await.unwrap());
    }
    handle.cast(&3).await;
    drop(client);

    for number in 0..3 {
        expect_cast(&mut server, number).await;
        assert!(matches!(soon(server.receive()).await, Some(Input::Request(_))));
    }
    expect_cast(&mut server, 3).await;
    let exit = signal(&mut server).await;
    assert!(matches!(exit, Signal::Exit { reason: ExitReason::Normal, .. }), "{exit:?}");
}

#[tokio::test(start_paused = true)]
async fn queued_casts_keep_their_order_with_calls_and_signals() {
    check_order(distant_star().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_casts_keep_their_order_over_tcp() {
    check_order(star(|settings| settings).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_beyond_the_queue_waits_and_loses_nothing() {
    let [here, there, _hub] = distant_star().await;
    let mut server = me(&there).await;
    let handle = here.server::<Numbers>(server.id());
    let began = Instant::now();
    for number in 0..5_000 {
        handle.cast(&number).await;
    }

    assert!(began.elapsed() > Duration::from_secs(1));
    for number in 0..5_000 {
        expect_cast(&mut server, number).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_or_a_leave_sends_queued_casts() {
    for is_leave in [false, true] {
        let [here, there, _hub] = distant_star().await;
        let mut server = me(&there).await;

        here.server::<Numbers>(server.id()).cast(&7).await;
        match is_leave {
            true => here.leave().await.unwrap(),
            false => here.shutdown().await,
        }
        expect_cast(&mut server, 7).await;
    }
}

/// The server's node has the channel `bulk`. The first casts are sent before the caller knows that.
async fn check_decoded_reference(
    adjust: impl Fn(Settings) -> Settings,
    names: &[&str],
    expected: &str,
) {
    let channel = |name: &&str| {
        let options = ChannelOptions { monotonic: *name == "beat", ..ChannelOptions::default() };
        (name.parse().unwrap(), options)
    };
    let [here, there, _hub] = star(|mut settings| {
        let names = if settings.name.as_str().starts_with("a@") { names } else { &["bulk"] };
        settings.config.channels = Channels::new(names.iter().map(channel)).unwrap();
        adjust(settings)
    })
    .await;

    let mut server = me(&there).await;
    let lane = Lane { channel: there.channel("bulk").unwrap(), key: None };
    let bytes = postcard::to_allocvec(&ServerRef::<Numbers>::new(server.id()).on(lane)).unwrap();
    let decoded: ServerRef<Numbers> = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(postcard::to_allocvec(&decoded).unwrap(), bytes);
    let handle = here.server::<Numbers>(decoded).by_messages();

    for _ in 0..2 {
        for number in 0..100 {
            handle.cast(&number).await;
        }
        let _call = handle.send_request(&(), handle.options().no_timeout()).await.unwrap();
        for _ in 0..100 {
            let Some(Input::Message(cast)) = soon(server.receive()).await else {
                panic!("{names:?}")
            };
            assert_eq!(Some(cast.channel), there.channel(expected), "{names:?}");
        }
        assert!(matches!(soon(server.receive()).await, Some(Input::Request(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_decoded_reference_keeps_its_channel_only_where_the_number_agrees() {
    // The caller's channels, and the channel on which its casts must arrive.
    for (names, expected) in [
        (&["bulk"][..], "bulk"),
        (&["bulk", "video"], "bulk"),
        (&["beat", "bulk"], "default"),
        (&[], "default"),
    ] {
        let network = SimulatedNetwork::new(1);
        check_decoded_reference(|settings| in_network(&network, settings), names, expected).await;
    }
}

#[tokio::test]
async fn a_decoded_reference_falls_back_over_tcp() {
    check_decoded_reference(|settings| settings, &["beat", "bulk"], "default").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn a_cast_to_more_nodes_than_max_sessions_reaches_all() {
    let network = distant_network();
    let nodes = star_of(20, |mut settings| {
        settings.config.on_demand.max_sessions = 3;
        with_default_timeout(&network, settings)
    })
    .await;
    let (here, others) = nodes.split_first().unwrap();
    let mut servers = Vec::new();
    for node in others {
        let server = me(node).await;
        server.register(named("server")).await.unwrap();
        servers.push(server);
    }

    here.servers::<Numbers>(others.iter().map(Node::id), named("server")).cast(&7).await;
    here.shutdown().await;
    for server in &mut servers {
        expect_cast(server, 7).await;
    }
}

/// Casts more than the queue holds. The caller's only channel is the monotonic `beat`.
async fn cast_decoded_burst(network: &SimulatedNetwork, theirs: &str) -> ([Node; 3], Process) {
    let [here, there, hub] = star(|mut settings| {
        let name = if settings.name.as_str().starts_with("a@") { "beat" } else { theirs };
        let options = ChannelOptions { monotonic: name == "beat", ..ChannelOptions::default() };
        settings.config.channels = Channels::new([(name.parse().unwrap(), options)]).unwrap();
        with_default_timeout(network, settings)
    })
    .await;
    let server = me(&there).await;
    let lane = Lane { channel: there.channel(theirs).unwrap(), key: None };
    let bytes = postcard::to_allocvec(&ServerRef::<Numbers>::new(server.id()).on(lane)).unwrap();
    let handle =
        here.server::<Numbers>(postcard::from_bytes::<ServerRef<Numbers>>(&bytes).unwrap());

    let began = Instant::now();
    for number in 0..5_000 {
        handle.cast(&number).await;
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    ([here, there, hub], server)
}

#[tokio::test(start_paused = true)]
async fn a_decoded_reference_is_monotonic_while_its_session_opens() {
    for is_cut in [false, true] {
        let network = distant_network();
        let ([here, there, _hub], mut server) = cast_decoded_burst(&network, "beat").await;
        if is_cut {
            network.cut(here.id(), there.id());
            pass(Duration::from_secs(7)).await;
            network.heal();
        }

        // The last cast of the burst has replaced all earlier ones.
        expect_cast(&mut server, 4_999).await;
        assert_eq!(here.counters().protocol.on_demand.dropped, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_casts_count_as_dropped_if_the_channels_differ() {
    let ([here, _there, _hub], mut server) = cast_decoded_burst(&distant_network(), "bulk").await;
    pass(Duration::from_secs(5)).await;

    let dropped = u32::try_from(here.counters().protocol.on_demand.dropped).unwrap();
    assert!(dropped < 5_000);
    for number in dropped..5_000 {
        expect_cast(&mut server, number).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_or_a_leave_sends_queued_casts_after_a_failed_dial() {
    for is_leave in [false, true] {
        let latency = Duration::from_millis(200);
        let network = SimulatedNetwork::new(1).latency(latency, latency);
        let [here, there, _hub] = star(|settings| with_default_timeout(&network, settings)).await;
        let mut server = me(&there).await;
        let handle = here.server::<Numbers>(server.id());
        network.cut(here.id(), there.id());
        handle.cast(&0).await;
        pass(Duration::from_secs(30)).await;
        network.heal();

        handle.cast(&7).await;
        match is_leave {
            true => here.leave().await.unwrap(),
            false => here.shutdown().await,
        }
        expect_cast(&mut server, 7).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_cast_does_not_replace_a_newer_monotonic_message() {
    let ([here, _there, _hub], mut server) = cast_decoded_burst(&distant_network(), "beat").await;
    let lane = Lane { channel: here.channel("beat").unwrap(), key: None };
    here.server::<Numbers>(ServerRef::<Numbers>::new(server.id()).on(lane)).cast(&5_000).await;
    expect_cast(&mut server, 5_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_cast_does_not_wait_for_another_tasks_casts_to_dead_nodes() {
    let network = distant_network();
    let nodes = star_of(2, |mut settings| {
        settings.config.on_demand.max_sessions = 3;
        with_default_timeout(&network, settings)
    })
    .await;
    let mut server = me(&nodes[1]).await;
    let dead = nodes[0].servers::<Numbers>((1..30).map(NodeId::from_u64), named("server"));
    tokio::spawn(async move { dead.cast(&0).await });
    pass(Duration::from_millis(100)).await;

    let began = Instant::now();
    nodes[0].server::<Numbers>(server.id()).cast(&7).await;
    expect_cast(&mut server, 7).await;
    assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn try_cast_overtakes_no_cast_that_waits_for_its_session() {
    let [here, there, _hub] = distant_star().await;
    let mut server = me(&there).await;
    let handle = here.server(ServerRef::<Numbers>::new(server.id()));
    handle.cast(&0).await;
    handle.cast(&1).await;

    let mut refusals = 0;
    while handle.try_cast(&2).is_err() {
        refusals += 1;
        pass(Duration::from_millis(1)).await;
    }
    assert!(refusals > 0);
    for number in 0..3 {
        expect_cast(&mut server, number).await;
    }
}
