//! The text report and the sequence diagram of a failed seed.

use std::fmt;
use std::sync::Mutex;

use partisan_proto::config::{Compression, Secret};
use partisan_proto::{ChannelName, ChannelOptions, Channels, Config};
use partisan_sim::services::{Failure, Simulation, Sweep};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::calls::RequestError;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::testing::NetworkEvent;
use partisan_tokio::{CallOptions, Keyed, KeyedOptions, SendOptions};
use serde::{Deserialize, Serialize};

use crate::support::{Outcome, SECOND, cluster, cluster_with, pass};

#[derive(Debug, Serialize, Deserialize)]
struct Say(String);

#[derive(Debug, Default)]
struct Room(u8);

impl Protocol for Room {
    type Call = Say;
    type Reply = Option<u8>;
    type Cast = char;
}

impl AsyncServer for Room {
    async fn handle_call(&mut self, _: Say, _: &AsyncContext) -> Option<u8> {
        self.0 += 1;
        Some(self.0)
    }
}

fn failure<T: Future<Output = Outcome>>(
    sweep: Sweep,
    test: impl Fn(Simulation) -> T + Sync,
) -> Failure {
    let failure = sweep.first_failure(test).expect("the test fails");
    assert!(failure.explanation.starts_with("wrong"), "{failure}");
    failure
}

/// The events of the report without timestamps, with single spaces and short node names.
fn events(failure: &Failure) -> Vec<String> {
    let event = |line: &str| {
        let line = line.split("  (arrives at").next().unwrap().replace("@127.0.0.1", "");
        line.split_whitespace().skip(1).collect::<Vec<_>>().join(" ")
    };
    failure.conversation.lines().map(event).collect()
}

#[track_caller]
fn assert_in_order(failure: &Failure, wanted: &[&str]) {
    let mut events = events(failure).into_iter();
    for wanted in wanted {
        let has = events.any(|event| event.contains(wanted));
        assert!(has, "no `{wanted}` in its place in\n{}", failure.conversation);
    }
}

/// Calls a key, publishes and broadcasts, and then fails on purpose, to produce a report.
async fn chat(simulation: Simulation) -> Outcome {
    simulation.decode::<Say>("");
    let cluster = cluster(&simulation, 2).await?;
    let (one, two) = (cluster.node(0), cluster.node(1));
    let voters = LeaseOptions::new(&[one.name()]).length(SECOND);
    let create = |_| AsyncServerProcess::of_async(Room::default());
    let options = KeyedOptions::new("rooms")?;
    let here = Keyed::start(&one.leases(voters).await?, options.clone(), create).await?;
    let there = Keyed::<Room>::client(two, options).await?;
    let _subscriber = two.topic::<Say>("news").await?.subscribe().await?;
    pass(5 * SECOND).await;

    here.call("lobby", &Say("near".into())).await?;
    there.call("lobby", &Say("far".into())).await?;
    one.topic("news").await?.publish(&Say("to all".into())).await?;
    one.broadcast("default", &Say("everywhere".into())).await?;
    pass(SECOND).await;
    simulation.note_at(two.id(), format_args!("has heard of {:?}", one.id()));
    Err(format!("wrong at {}", two.id()).into())
}

#[test]
fn a_report_decodes_application_messages_and_omits_library_messages() {
    let found = failure(Sweep::new(0..1), chat);

    let all = [
        "n1 starts",
        "n2 starts",
        "n1 rooms/lobby starts with fence",
        r#"n1 call rooms/lobby: Say("near")"#,
        "n1 reply of rooms/lobby: Some(1)",
        r#"n2 -> n1 call rooms/lobby: Say("far")"#,
        "n1 -> n2 reply of rooms/lobby: Some(2)",
        r#"n1 -> n2 publish to news: Say("to all")"#,
        r#"n1 -> n2 broadcast to default: Say("everywhere")"#,
        "n2 note: has heard of n1",
    ];
    assert_in_order(&found, &all);
    assert_eq!(events(&found).len(), all.len(), "{found}");

    let report = found.to_string();
    assert!(report.lines().next().unwrap().ends_with("wrong at n2@127.0.0.1"), "{found}");
    let picture = found.picture.inline();
    for label in ["wrong at n2@127.0.0.1", "reply of rooms/lobby: Some(2)", "the test fails"] {
        assert!(picture.contains(label), "{label}");
    }
}

#[test]
fn the_messages_of_the_library_appear_on_request_and_recording_changes_nothing() {
    let fingerprints = Mutex::new(Vec::new());
    let test = async |simulation: Simulation| {
        let outcome = chat(simulation.clone()).await;
        fingerprints
            .lock()
            .unwrap()
            .push((simulation.network().fingerprint(), simulation.elapsed()));
        outcome
    };

    let found = failure(Sweep::new(0..1).once().lines(5_000).with_library_messages(), test);
    assert_in_order(&found, &["Hello", "partisan-leases", r#"Say("far")"#]);
    let runs = fingerprints.into_inner().unwrap();
    assert!(runs.len() > 2 && runs.iter().all(|run| *run == runs[0]), "{runs:?}");
}

#[test]
fn a_report_lists_manually_injected_faults_and_their_effects() {
    let test = async |simulation: Simulation| -> Outcome {
        simulation.decode_calls::<Option<u8>, ()>("never");
        let cluster = cluster(&simulation, 3).await?;
        let [one, two, three] = [0, 1, 2].map(|number| cluster.node(number));

        let server = one.start_async_server(Room::default()).await?;
        server.cast(&'a').await;
        two.register_function("refuse", |()| async { Err::<(), _>("sold out") })?;
        let _: Result<(), RequestError> = one.rpc(two.id(), "refuse", &(), SECOND).await;
        one.broadcast("default", "to both").await?;
        pass(SECOND).await;

        let network = simulation.network();
        network.cut(one.id(), two.id());
        let options = CallOptions::from(SECOND);
        let _: Result<(), RequestError> = one.rpc(two.id(), "never", &Some(7_u8), options).await;
        network.pause(two.id());
        network.heal();
        network.crash(three.id());
        one.send(three.id(), "too late", &SendOptions::default()).await?;
        pass(SECOND).await;
        Err("wrong".into())
    };

    let found = failure(Sweep::new(0..1), test);
    let expected = [
        ": 'a'",
        r#"n2 -> n1 error of refuse: "sold out""#,
        r#"n1 -> 2 nodes broadcast to default: "to both" (reaches n"#,
        "links are cut: n1 <-> n2",
        "n1 -> n2 call never: Some(7) (has not arrived)",
        "n1 call never fails: no reply within the timeout",
        "n2 pauses",
        "links are healed: n1 <-> n2",
        "n3 loses its power",
        r#"n1 -> n3 send to inbox: "too late" (has not arrived)"#,
    ];
    assert_in_order(&found, &expected);

    // Each class appears once in the legend, so a real use makes at least two.
    for class in ["bad-link", "paused", "down"] {
        assert!(
            found.picture.inline().matches(&format!("class=\"{class}\"")).count() > 1,
            "{class}"
        );
    }
}

/// Links are cut early, and a thousand notes follow.
async fn early_fault(simulation: Simulation) -> Outcome {
    let cluster = cluster(&simulation, 3).await?;
    let [one, two, three] = [0, 1, 2].map(|number| cluster.node(number).id());
    simulation.network().cut(one, two);
    for number in 0..1_000 {
        simulation.note_at([one, three][number % 2], format_args!("poll {number}"));
        pass(SECOND / 10).await;
    }
    Err("wrong".into())
}

#[test]
fn a_report_shows_the_events_around_a_fault_long_before_the_failure() {
    let report = failure(Sweep::new(0..1), early_fault).to_string();
    let places = ["links are cut", "poll 1\n", " events …", "poll 999"].map(|it| report.find(it));
    assert!(places[0].is_some() && places.is_sorted() && report.lines().count() < 50, "{report}");
}

#[test]
fn a_filter_selects_events_by_node_time_kind_and_text() {
    let filter = "node=n3@127.0.0.1 from=30s kind=note text=poll 77".parse().unwrap();
    let found = failure(Sweep::new(0..1).filter(filter), early_fault);
    let report = found.to_string();
    let polls: Vec<_> = report.lines().filter_map(|it| Some(it.split_once("poll ")?.1)).collect();
    // Node `n3` makes the odd notes. `poll 77` itself comes before 30 s.
    assert_eq!(polls, ["771", "773", "775", "777", "779"], "{report}");
    assert!(found.picture.standalone().contains("poll 775"));
}

#[test]
fn a_report_decodes_compressed_and_encrypted_messages_and_truncates_long_ones() {
    let test = async |simulation: Simulation| -> Outcome {
        simulation.decode::<Say>("inbox");
        let packed = ChannelOptions { compression: Compression::Lz4, ..ChannelOptions::default() };
        let channels = Channels::new([(ChannelName::new("packed")?, packed)])?;
        let secret = Some(Secret("a secret of simulated nodes".into()));
        let config = Config { channels, secret, ..Config::default() };
        let cluster = cluster_with(&simulation, 2, config).await?;

        // The test's own observer must not replace the one that records the report.
        simulation.network().observe(|_, event| {
            assert!(!matches!(event, NetworkEvent::Sent { data, .. } if data.len() > 2_000));
        });

        let (one, two) = (cluster.node(0), cluster.node(1));
        let options = SendOptions::default().channel(one.channel("packed").ok_or("no channel")?);
        for length in [5_000, 50_000] {
            one.send(two.id(), &Say("z".repeat(length)), &options).await?;
        }
        pass(SECOND).await;
        Err("wrong".into())
    };

    let found = failure(Sweep::new(0..1), test);
    assert_in_order(&found, &[r#"n1 -> n2 send to inbox: Say("zzzz"#, "… 50003 bytes"]);
    assert!(found.conversation.lines().all(|line| line.len() < 400), "{found}");
}

#[derive(Serialize, Deserialize)]
struct Unprintable(u8);

impl fmt::Debug for Unprintable {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        panic!("no text");
    }
}

#[test]
fn a_report_is_bounded_and_escapes_application_text() {
    const MARKUP: &str = "</text><script>&\u{1b}[2J\u{202e}\u{0}é";
    let test = async |simulation: Simulation| -> Outcome {
        simulation.decode::<Unprintable>("");
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        (0..1_000).for_each(|number| simulation.note(number));
        node.send(node.id(), &Unprintable(7), &SendOptions::default()).await?;
        simulation.note(format_args!("{MARKUP}\nagain: no"));
        Err(format!("wrong {MARKUP}").into())
    };

    let found = failure(Sweep::new(0..1).lines(3), test);
    let escaped = r"</text><script>&\u{1b}[2J\u{202e}\0é";
    let report = found.to_string();
    let lines: Vec<_> = report.lines().collect();
    assert!(lines.len() == 6 && lines[0].ends_with(escaped), "{found}");
    assert!(lines[5].ends_with("the test fails"), "{found}");
    assert_eq!(lines[1], "the last 3 of 1003 events:");
    assert_in_order(
        &found,
        &["note: 999", "n1 send to inbox: [07]", &format!(r"{escaped}\nagain")],
    );
    assert_eq!(found.conversation.lines().count(), 60);

    let picture = found.picture.standalone();
    assert!(picture.contains("&lt;script&gt;&amp;") && !picture.contains("<script"), "{picture}");
    assert!(!picture.contains(|letter: char| letter.is_control() && letter != '\n'));
}
