//! What the overview, the metrics and the page show of an application.

use std::future::pending;
use std::time::Duration;

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::operations::overview::{MAX_ROWS, Overview};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Keyed, KeyedOptions, Node, SendOptions, Subscriber, WhenFull};
use serde_json::{Value, json};

use super::exposition::Exposition;
use super::{get, serve};
use crate::support::{DEADLINE, LONG_TIMEOUT, name, pair, pass, skip, soon, start};

/// A topic and room name that would inject markup into HTML, metrics and terminals if unescaped.
pub(crate) const HOSTILE: &str = "<b>\"x\"} 1\n\\\u{1b}[2J";
/// How many calls wait for the room that is stuck.
pub(crate) const STUCK: usize = 120;

#[derive(Debug)]
struct Room;

impl Protocol for Room {
    /// Whether the room never answers.
    type Call = bool;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Room {
    async fn handle_call(&mut self, is_stuck: bool, _: &AsyncContext) {
        if is_stuck {
            pending::<()>().await;
        }
    }
}

/// An unhealthy chat backend: a room is stuck, a subscriber has missed 3 messages, and a voter is
/// missing. Node `a` runs the rooms and has the subscriber; node `b` calls and publishes.
pub(crate) struct Chat {
    pub(crate) a: Node,
    pub(crate) b: Node,
    _kept: (Subscriber<u8>, Process),
}

impl Chat {
    pub(crate) async fn start() -> Self {
        let (a, b) = pair().await;
        let voters = LeaseOptions::new(&[a.name(), b.name(), name("c@h")]);
        let voters = voters.length(LONG_TIMEOUT);
        let leases = a.leases(voters.clone()).await.unwrap();
        b.leases(voters).await.unwrap();
        // A new voter does not vote for one lease length.
        skip(LONG_TIMEOUT);

        let options = KeyedOptions::new("rooms").unwrap();
        let create = |_| AsyncServerProcess::of_async(Room);
        Keyed::start(&leases, options.clone(), create).await.unwrap();
        let rooms = Keyed::<Room>::client(&b, options).await.unwrap();

        let member = b.attach(SpawnOptions::default()).await.unwrap();
        b.group("<i>").await.unwrap().join(member.id()).await.unwrap();
        let here = a.topic(HOSTILE).await.unwrap();
        let small = SpawnOptions::default().mailbox(2, 999);
        let there = b.topic::<u8>(HOSTILE).await.unwrap();
        let subscriber = here.subscribe_with(WhenFull::Miss, small).await.unwrap();
        for number in 0..5 {
            there.publish(&number).await.unwrap();
        }

        rooms.call_with(HOSTILE, &false, DEADLINE).await.unwrap();
        for rooms in vec![rooms; STUCK + 1] {
            tokio::spawn(async move { rooms.call_with(HOSTILE, &true, 10 * DEADLINE).await });
        }
        until(&a, |overview| {
            overview.mailboxes.fullest.iter().any(|row| row.messages == STUCK)
                && overview.topics.as_ref().is_some_and(|topics| topics.missed == 3)
                && overview.groups.as_ref().is_some_and(|groups| groups.counts.members == 1)
        })
        .await;
        Self { a, b, _kept: (subscriber, member) }
    }
}

/// Polls the node's overview until it meets `condition`, and returns it.
async fn until(node: &Node, condition: impl Fn(&Overview) -> bool) -> Overview {
    let mut every = tokio::time::interval(Duration::from_millis(5));
    soon(async {
        loop {
            every.tick().await;
            let overview = node.overview().await;
            if condition(&overview) {
                return overview;
            }
        }
    })
    .await
}

#[tokio::test]
async fn metrics_and_the_status_page_show_the_problems_of_a_chat_backend() {
    let chat = Chat::start().await;
    let (_server, at) = serve(&chat.a).await;
    let room = format!("rooms/{HOSTILE}");

    let metrics = Exposition::parse(&get(at, "/metrics").await.1).unwrap();
    let value = |name: &str, labels: &[_]| metrics.value(&format!("partisan_{name}"), labels);
    let topic = [("topic", HOSTILE)];
    let kind = [("kind", "rooms")];
    assert_eq!(value("behind_messages", &[("receiver", &room)]), STUCK as f64);
    assert_eq!(value("fullest_mailbox_messages", &[]), STUCK as f64);
    assert_eq!(value("full_mailboxes", &[("mailbox", "process")]), 1.0);
    assert_eq!([value("topic_missed_total", &[]), value("losing_topic_missed", &topic)], [3.0; 2]);
    assert_eq!([value("topics", &[]), value("largest_topic_subscribers", &topic)], [1.0; 2]);
    assert_eq!(value("largest_group_members", &[("group", "<i>")]), 1.0);
    assert_eq!([value("lease_voters_connected", &[]), value("lease_majority", &[])], [2.0, 1.0]);
    assert_eq!([value("keyed_shards", &kind), value("keyed_servers", &kind)], [1.0; 2]);
    for name in ["drained", "shards_moving", "shard_moves_total", "crashes_total"] {
        assert_eq!(value(&format!("keyed_{name}"), &kind), 0.0);
    }
    assert_eq!([value("lease_problems", &[]), value("lease_voter_starting", &[])], [0.0; 2]);
    let of_b = Exposition::parse(&chat.b.metrics_text().await).unwrap();
    assert_eq!(of_b.value("partisan_topic_published_total", &[]), 5.0);

    let state: Value = serde_json::from_str(&get(at, "/state.json").await.1).unwrap();
    let concerns = state["concerns"].as_array().unwrap();
    let has = |text: &str| concerns.iter().any(|concern| concern.as_str().unwrap().contains(text));
    assert!(has("2 of 3 voters") && has(&format!("{HOSTILE} (3)")) && has(&room), "{concerns:?}");
    assert_eq!(state["overview"]["topics"]["losses"][0]["name"], HOSTILE);
    assert_eq!(state["verdicts"]["recent"], json!([true]));

    let (_server, at) = serve(&chat.b).await;
    let shards: Value = serde_json::from_str(&get(at, "/shards.json").await.1).unwrap();
    let shard = partisan_proto::processes::keyed::shard_of(HOSTILE);
    let of = |row: &Value| json!([row["node"], row["shards"], row["servers"]]);
    let rows: Vec<Value> = shards.as_array().unwrap().iter().map(of).collect();
    assert_eq!(rows, [json!(["a@127.0.0.1", [shard], 1]), json!(["b@127.0.0.1", [], 0])]);
    assert_eq!(shards[0]["behind"]["is_full"], true);
    assert_eq!(shards[0]["details"], state["overview"]["keyed"][0]["details"]);
    assert_eq!(shards[0]["details"]["crashes"], 0);
}

#[tokio::test]
async fn inspecting_a_node_starts_no_server() {
    let (a, b) = pair().await;
    let (_server, at) = serve(&a).await;

    let metrics = get(at, "/metrics").await.1;
    for part in ["group", "topic", "lease_", "leases_held", "keyed"] {
        assert!(!metrics.contains(&format!("partisan_{part}")), "{part}");
    }
    assert_eq!(
        (get(at, "/state.json").await.0, get(at, "/shards.json").await.1),
        (200, "[]".into())
    );

    assert_eq!(b.overview_on(a.id(), DEADLINE).await.unwrap(), a.overview().await);
    assert_eq!(a.processes(), []);
}

#[tokio::test]
async fn mailbox_depth_counts_messages_that_the_receiver_has_buffered() {
    let node = start("a@h").await;
    let mut mailbox = node.register("box").unwrap();
    let mut process = node.attach(SpawnOptions::default().label("reader")).await.unwrap();
    let options = SendOptions::default().destination("box").unwrap();
    for number in 0..9_u8 {
        node.send(&node.name(), &number, &options).await.unwrap();
        node.send_to(process.id(), &number, &SendOptions::default()).await.unwrap();
    }
    until(&node, |it| it.mailboxes.named.messages + it.mailboxes.processes.messages == 18).await;

    mailbox.recv().await.unwrap();
    for _ in 0..2 {
        process.receive().await.unwrap();
    }

    let fullest = node.overview().await.mailboxes.fullest;
    let rows: Vec<_> = fullest.iter().map(|row| (row.title(), row.messages)).collect();
    // Each had 9 messages. The mailbox has read one, and the process two.
    assert_eq!(rows, [("box", 8), ("reader", 7)]);
}

#[tokio::test]
async fn a_large_node_counts_each_mailbox_once_and_briefly_caches_the_result() {
    // More mailboxes than the node scans in one batch.
    const MANY: usize = 1_100;
    let node = start("a@h").await;
    let _named: Vec<_> =
        (0..MANY).map(|number| node.register(&format!("m{number}")).unwrap()).collect();
    let mut processes = Vec::new();
    for _ in 0..MANY {
        processes
            .push(node.attach(SpawnOptions::default().label("same").mailbox(1, 9)).await.unwrap());
    }
    for process in &processes[MANY - 30..] {
        node.send_to(process.id(), &0_u8, &SendOptions::default()).await.unwrap();
    }
    let all = until(&node, |overview| overview.mailboxes.processes.full == 30).await.mailboxes;
    assert_eq!((all.named.mailboxes, all.processes.mailboxes), (MANY, MANY));
    assert_eq!(all.fullest.len(), MAX_ROWS);
    // The ten fullest mailboxes have the same label, so the metric has a single series.
    let metrics = Exposition::parse(&node.metrics_text().await).unwrap();
    assert_eq!(metrics.value("partisan_behind_messages", &[]), 1.0);

    tokio::time::pause();
    let messages = async || node.overview().await.mailboxes.processes.messages;
    pass(Duration::from_secs(1)).await;
    assert_eq!(messages().await, 30);
    processes[MANY - 1].try_receive().unwrap();
    assert_eq!(messages().await, 30);
    pass(Duration::from_millis(5)).await;
    assert_eq!(messages().await, 29);
}
