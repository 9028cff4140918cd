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

use super::flow::round_robin;
use super::load::{Counter, Load};
use super::{ECHO, Flow, PAYLOAD, Receivers, Row, Work, keep};

/// Starts the sender and its receivers.
pub(super) async fn start() -> (Receivers, Vec<Row>) {
    let endpoint = free_endpoint();
    let sender = open(std::slice::from_ref(&endpoint), &[]).await;
    let receivers = Receivers::start("zenoh", &endpoint);
    let mut rows = vec![Row { work: Work::Calls, name: "zenoh", load: queries(sender).await }];
    for flow in Flow::COMMON {
        let load = publications(sender, flow, receivers.counters(flow)).await;
        rows.push(Row { work: flow.into(), name: "zenoh", load });
    }
    (receivers, rows)
}

/// Starts a receiver, which connects to the sender at `endpoint`.
pub(super) async fn receive(endpoint: &str, index: usize, flows: Vec<(Flow, &'static Counter)>) {
    let session = open(&[], &[endpoint.to_owned()]).await;
    if index == 0 {
        session.declare_queryable(ECHO).callback(echo).background().await.expect("declared");
    }
    for (flow, counter) in flows {
        for key in flow.subscriptions() {
            let subscriber = session.declare_subscriber(key);
            let subscriber =
                subscriber.callback(move |sample| counter.on_message(sample.payload().len()));
            subscriber.background().await.expect("declared");
        }
    }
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
