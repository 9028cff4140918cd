//! Requests to the routes of three nodes, which are connected over loopback.

use std::collections::BTreeSet;

use auction::messages::{Lot, Stage};
use auction::{House, Result, Store, telemetry, web};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use futures_util::StreamExt;
use opentelemetry::trace::SpanKind;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use partisan_tokio::prelude::*;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tower::ServiceExt;

/// Starts three nodes, and returns their routes.
async fn cluster() -> Result<Vec<Router>> {
    let store = Store::open(":memory:")?;
    let mut nodes = Vec::<Node>::new();
    let mut routes = Vec::new();
    for name in ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"] {
        let options = ServiceOptions::from(Settings::new(NodeName::new(name)?));
        let leases = "leases = { voters = ['a@127.0.0.1'], length = '3s' }";
        let service = Service::start(options.toml(leases)).await?;
        for peer in &nodes {
            service.node().join(&*peer.spec()).await?;
        }
        nodes.push(service.node().clone());
        routes.push(web::routes(House::open(&service, store.clone()).await?));
        tokio::spawn(service.run());
    }
    Ok(routes)
}

/// Makes a request as a client does that has begun the trace with this number.
async fn send(
    to: &Router,
    (method, path): (&str, &str),
    body: Value,
    trace: u128,
) -> Result<StatusCode> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json")
        .header("traceparent", format!("00-{trace:032x}-00000000000000ff-01"));
    Ok(to.clone().oneshot(request.body(Body::from(body.to_string()))?).await?.status())
}

fn field(span: &SpanData, name: &str) -> Option<String> {
    span.attributes.iter().find(|it| it.key.as_str() == name).map(|it| it.value.to_string())
}

/// The spans below a parent, one line for each, indented by their depth.
fn tree(spans: &[SpanData], parent: [u8; 8]) -> Vec<String> {
    let children = spans.iter().filter(|span| span.parent_span_id.to_bytes() == parent);
    let lines = children.flat_map(|span| {
        let fields = ["path", "key", "node"].into_iter().filter_map(|it| field(span, it));
        let line = fields.fold(span.name.to_string(), |line, field| format!("{line} {field}"));
        let below = tree(spans, span.span_context.span_id().to_bytes());
        [line].into_iter().chain(below.into_iter().map(|line| format!("  {line}")))
    });
    lines.collect()
}

/// `cargo test --test web one_trace -- --nocapture` prints the trace.
#[tokio::test]
async fn a_bid_over_three_nodes_is_one_trace() -> Result<()> {
    let exporter = InMemorySpanExporter::default();
    telemetry::install(SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build());
    let front = &cluster().await?[0];

    // The hash of a key decides on its node. Some lots and bidders are on the two other nodes.
    for number in 1..100 {
        let (lot, bidder) = (format!("lot-{number}"), format!("bidder-{number}"));
        let path = format!("/lots/{lot}/bids");
        let bid = json!({ "bidder": bidder, "amount": 5 });
        send(front, ("PUT", &format!("/lots/{lot}")), json!({ "seconds": 600 }), 0).await?;
        assert_eq!(send(front, ("POST", &path), bid, number).await?, StatusCode::OK);

        let mut spans = exporter.get_finished_spans()?;
        spans.retain(|span| span.span_context.trace_id() == number.into());
        let servers = spans.iter().filter(|span| span.span_kind == SpanKind::Server);
        let hosts: Vec<String> = servers.filter_map(|span| field(span, "node")).collect();
        let [_start, account, auction] = &hosts[..] else { panic!("{spans:#?}") };
        let trace = tree(&spans, 0xFF_u64.to_be_bytes());
        let wanted = [
            format!("request {path}"),
            format!("  auctions/bid {lot} a@127.0.0.1"),
            format!("    auctions/bid {lot} {auction}"),
            format!("      accounts/has_credit {bidder} {auction}"),
            format!("        accounts start {bidder} {account}"),
            "          sqlite".into(),
            format!("        accounts/has_credit {bidder} {account}"),
            "      sqlite".into(),
        ];
        assert_eq!((&trace[..], spans.len()), (&wanted[..], wanted.len()));
        if BTreeSet::from(["a@127.0.0.1", auction, account]).len() == 3 {
            println!("trace {number:032x}, asked at a@127.0.0.1:\n{}", trace.join("\n"));
            return Ok(());
        }
    }
    Err("no bid has passed three nodes".into())
}

#[tokio::test]
async fn a_watcher_on_one_node_sees_the_bids_that_another_takes_and_the_end() -> Result<()> {
    let routes = cluster().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("ws://{}/lots/vase/watch", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes[2].clone()).into_future());
    let bid = async |bidder: &str, amount: u32| {
        let bid = json!({ "bidder": bidder, "amount": amount });
        send(&routes[1], ("POST", "/lots/vase/bids"), bid, 0).await
    };
    assert_eq!(bid("ada", 10).await?, StatusCode::NOT_FOUND);
    send(&routes[0], ("PUT", "/lots/vase"), json!({ "seconds": 5 }), 0).await?;

    let (mut socket, _) = tokio_tungstenite::connect_async(url).await?;
    let mut next = async || -> Result<(Stage, u32)> {
        let lot: Lot = serde_json::from_str(socket.next().await.ok_or("closed")??.to_text()?)?;
        Ok((lot.stage, lot.price()))
    };
    assert_eq!(next().await?, (Stage::Open, 0));
    assert_eq!(bid("ada", 10).await?, StatusCode::OK);
    assert_eq!(bid("bob", 10).await?, StatusCode::CONFLICT);
    assert_eq!(bid(&"long".repeat(64), 20).await?, StatusCode::BAD_REQUEST);
    for wanted in [(Stage::Open, 10), (Stage::Closed, 10), (Stage::Settled, 10)] {
        assert_eq!(next().await?, wanted);
    }
    Ok(())
}
