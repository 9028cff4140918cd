//! Zenoh: five sessions in peer mode, without a router.
//!
//! It is set up for throughput without loss: declared publishers that block instead of dropping, and
//! callbacks that run on the threads that read the connections. Messages and queries are batched,
//! since `express` makes 64 callers several times slower.

use std::net::TcpListener;

use tokio::sync::oneshot;
use zenoh::bytes::ZBytes;
use zenoh::qos::CongestionControl;
use zenoh::query::{ConsolidationMode, Query, Reply};
use zenoh::{Config, Session, Wait};

use super::apart::{Shape, rotation};
use super::load::{Counter, Load};
use super::{PAYLOAD, RECEIVERS, Row, Work, keep};

pub(super) async fn rows() -> Vec<Row> {
    let mut endpoints = Vec::new();
    let mut receivers = Vec::new();
    for number in 0..RECEIVERS {
        endpoints.push(free_endpoint());
        receivers.push(open(&endpoints[number..], &[]).await);
    }
    receivers[0].declare_queryable("echo").callback(echo).background().await.expect("declared");
    let sender = open(&[], &endpoints).await;
    let row = |work, load| Row { work, name: "zenoh", load };
    vec![
        row(Work::OneWay, publications(sender, &receivers[..1], "one").await),
        row(Work::Calls, queries(sender).await),
        row(Work::FanOut, publications(sender, &receivers, "all").await),
    ]
}

fn free_endpoint() -> String {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    format!("tcp/{}", free.expect("a free port"))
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

async fn publications(sender: &Session, receivers: &[&Session], key: &'static str) -> Load {
    let counters = Counter::many(receivers.len());
    for (session, counter) in receivers.iter().zip(counters) {
        let subscriber = session.declare_subscriber(key);
        let subscriber = subscriber.callback(|sample| counter.on_message(sample.payload().len()));
        subscriber.background().await.expect("declared");
    }
    let publisher = sender.declare_publisher(key).congestion_control(CongestionControl::Block);
    let publisher = keep(publisher.await.expect("declared"));
    let payload = keep(ZBytes::from(PAYLOAD));
    let put = move || async move { publisher.put(payload.clone()).wait().expect("sent") };
    Load::messages(counters, put).await
}

/// A session, and the endpoint to which receivers connect.
pub(super) async fn publisher() -> (&'static Session, String) {
    let endpoint = free_endpoint();
    (open(std::slice::from_ref(&endpoint), &[]).await, endpoint)
}

pub(super) async fn subscribe(endpoint: &str, subscriptions: Vec<(String, &'static Counter)>) {
    let session = open(&[], &[endpoint.to_owned()]).await;
    for (key, counter) in subscriptions {
        let subscriber = session.declare_subscriber(key);
        let subscriber =
            subscriber.callback(move |sample| counter.on_message(sample.payload().len()));
        subscriber.background().await.expect("declared");
    }
}

pub(super) async fn in_turn(
    sender: &'static Session,
    shape: Shape,
    counters: &'static [Counter],
) -> Load {
    let mut publishers = Vec::new();
    for key in shape.names() {
        let key: &'static str = key.leak();
        let publisher = sender.declare_publisher(key).congestion_control(CongestionControl::Block);
        publishers.push(publisher.await.expect("declared"));
    }
    let next = rotation(publishers);
    let payload = keep(ZBytes::from(PAYLOAD));
    let put = move || async move { next().put(payload.clone()).wait().expect("sent") };
    Load::copies(counters, shape.subscribers, put).await
}

async fn queries(sender: &Session) -> Load {
    // Without consolidation a reply is delivered at once.
    let querier = sender.declare_querier("echo").consolidation(ConsolidationMode::None);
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
