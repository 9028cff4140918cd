//! Zenoh: five sessions in peer mode, which form a full mesh without a router.
//!
//! It is set up for throughput without loss: declared publishers that block instead of dropping, and
//! callbacks that run on the threads that read the connections. Messages and queries are batched,
//! since `express` makes 64 callers several times slower.

use std::net::TcpListener;

use tokio::sync::oneshot;
use zenoh::bytes::ZBytes;
use zenoh::qos::CongestionControl;
use zenoh::query::{ConsolidationMode, Query, Reply};
use zenoh::sample::Locality;
use zenoh::{Config, Session, Wait};

use super::flow::round_robin;
use super::load::{Bursts, Counter, Load};
use super::{ECHO, Flow, PAYLOAD, RECEIVERS, Receivers, Row, Work, keep};

/// Starts the sender and its receivers.
pub(super) async fn start() -> (Receivers, Vec<Row>) {
    let endpoints = free_endpoints();
    let sender = open(&endpoints[..1], &[]).await;
    let receivers = Receivers::start("zenoh", &endpoints.join(","));
    let mut rows = vec![Row { work: Work::Calls, name: "zenoh", load: queries(sender).await }];
    for flow in Flow::COMMON {
        let load = publications(sender, flow, receivers.counters(flow)).await;
        rows.push(Row { work: flow.into(), name: "zenoh", load });
    }
    subscribe(sender, Flow::AllSend, receivers.counter_of_sender()).await;
    let load = receivers.all_send(bursts(sender).await).await;
    rows.push(Row { work: Work::AllSend, name: "zenoh", load });
    (receivers, rows)
}

/// Starts a receiver, which connects to the sender and to the earlier receivers. `endpoints` lists
/// those of all nodes, with commas between them.
pub(super) async fn receive(
    endpoints: &str,
    index: usize,
    flows: Vec<(Flow, &'static Counter)>,
) -> Bursts {
    let endpoints: Vec<_> = endpoints.split(',').map(str::to_owned).collect();
    let (earlier, own_and_later) = endpoints.split_at(index + 1);
    let session = open(&own_and_later[..1], earlier).await;
    if index == 0 {
        session.declare_queryable(ECHO).callback(echo).background().await.expect("declared");
    }
    for (flow, counter) in flows {
        subscribe(session, flow, counter).await;
    }
    bursts(session).await
}

async fn subscribe(session: &Session, flow: Flow, counter: &'static Counter) {
    for key in flow.subscriptions('*') {
        let subscriber = session.declare_subscriber(key);
        let subscriber =
            subscriber.callback(move |sample| counter.on_message(sample.payload().len()));
        subscriber.background().await.expect("declared");
    }
    // Without this, Zenoh compares each message with every subscriber of the session.
    for key in flow.names().filter(|_| flow.has_patterns()) {
        keep(session.declare_keyexpr(key).await.expect("declared"));
    }
}

async fn bursts(session: &'static Session) -> Bursts {
    let key: &str = Flow::AllSend.names().next().expect("one name").leak();
    let publisher = session.declare_publisher(key).congestion_control(CongestionControl::Block);
    let publisher = keep(publisher.allowed_destination(Locality::Remote).await.expect("declared"));
    let payload = keep(ZBytes::from(PAYLOAD));
    Bursts::spawn(move || async move { publisher.put(payload.clone()).wait().expect("sent") })
}

/// One endpoint for each node.
fn free_endpoints() -> [String; RECEIVERS + 1] {
    let listeners = std::array::from_fn(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    listeners.map(|listener| format!("tcp/{}", listener.local_addr().expect("it is bound")))
}

/// Opens a session that uses these endpoints and looks for no others.
async fn open(listen: &[String], connect: &[String]) -> &'static Session {
    let config = format!(
        r#"{{
            mode: "peer",
            listen: {{ endpoints: {listen:?} }},
            connect: {{ endpoints: {connect:?} }},
            scouting: {{ multicast: {{ enabled: false }}, gossip: {{ enabled: false }} }},
        }}"#
    );
    keep(zenoh::open(Config::from_json5(&config).expect("valid")).await.expect("a session"))
}

async fn publications(sender: &'static Session, flow: Flow, counters: &'static [Counter]) -> Load {
    let mut publishers = Vec::new();
    for key in flow.names() {
        let key: &'static str = key.leak();
        let publisher = sender.declare_publisher(key).congestion_control(CongestionControl::Block);
        publishers.push(publisher.await.expect("declared"));
    }
    let next = round_robin(publishers);
    let payload = keep(ZBytes::from(PAYLOAD));
    let put = move || async move { next().put(payload.clone()).wait().expect("sent") };
    Load::messages(counters, flow, put).await
}

async fn queries(sender: &Session) -> Load {
    // Without consolidation a reply is delivered at once.
    let querier = sender.declare_querier(ECHO).consolidation(ConsolidationMode::None);
    let querier = keep(querier.await.expect("declared"));
    let payload = keep(ZBytes::from(PAYLOAD));
    Load::calls(move || async move {
        let (answer, answered) = oneshot::channel();
        let mut answer = Some(answer);
        let on_reply = move |reply: Reply| _ = answer.take().map(|answer| answer.send(reply));
        querier.get().payload(payload.clone()).callback_mut(on_reply).wait().expect("sent");
        answered.await.expect("an answer").result().expect("no error").payload().len()
    })
}

fn echo(query: Query) {
    let payload = query.payload().cloned().unwrap_or_default();
    query.reply(query.key_expr(), payload).wait().expect("sent");
}
