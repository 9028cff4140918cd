//! The core's `debug` and `trace` events. The test has its own binary, because it installs the global
//! subscriber.

#[path = "it/support/mod.rs"]
mod support;

use std::fmt::{Debug, Write};
use std::sync::Mutex;
use std::time::Duration;

use partisan_proto::config::{HyParViewConfig, Secret};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Keyed, KeyedOptions, Node, SendOptions, Settings};
use support::{DEADLINE, contact, in_network, name, pass};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Every payload, exit reason, key and secret of the scene contains this.
const PRIVATE: &str = "confidential";
const SETTLE: Duration = Duration::from_secs(30);

static LOG: Mutex<String> = Mutex::new(String::new());

/// Writes the `debug` and `trace` events of all targets to [`LOG`], and escapes nothing.
struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() >= Level::DEBUG
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(format!("{} {}", event.metadata().level(), event.metadata().target()));
        event.record(&mut line);
        writeln!(LOG.lock().unwrap(), "{}", line.0).unwrap();
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

struct Line(String);

impl tracing::field::Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {field}={value:?}").unwrap();
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        write!(self.0, " {field}={value}").unwrap();
    }
}

#[derive(Debug)]
struct Echo;

impl Protocol for Echo {
    type Call = String;
    type Reply = String;
    type Cast = ();
}

impl AsyncServer for Echo {
    async fn handle_call(&mut self, text: String, _: &AsyncContext) -> String {
        text
    }
}

async fn start(network: &SimulatedNetwork, node: &str) -> Node {
    let config = Config {
        manager: HyParViewConfig::default().into(),
        secret: Some(Secret(PRIVATE.repeat(3).as_str().into())),
        ..Config::default()
    };
    Node::start(in_network(network, Settings::new(name(node)).config(config))).await.unwrap()
}

async fn host(node: &Node) -> Keyed<Echo> {
    let voters = LeaseOptions::new(&[name("a@one")]).length(Duration::from_secs(2));
    let leases = node.leases(voters).await.unwrap();
    let create = |_| AsyncServerProcess::of_async(Echo);
    Keyed::start(&leases, KeyedOptions::new("rooms").unwrap(), create).await.unwrap()
}

/// Shards move from `a` to `b`, which then loses `a`, the only voter. Returns the run's fingerprint.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn scene() -> u64 {
    let network = SimulatedNetwork::new(1);
    let a = start(&network, "a@one").await;
    let rooms = host(&a).await;
    let call_all = async || {
        pass(SETTLE).await;
        for room in 0..8 {
            rooms.call(&format!("{PRIVATE}{room}"), &PRIVATE.to_owned()).await.unwrap();
        }
    };
    call_all().await;

    let b = start(&network, "b@two").await;
    let reversed = start(&network, "c\u{202e}@three").await;
    for node in [&b, &reversed] {
        node.sync_join(contact(&a), DEADLINE).await.unwrap();
    }
    let _second_host = host(&b).await;
    call_all().await;
    b.send(&a.name(), PRIVATE, &SendOptions::default()).await.unwrap();
    b.broadcast("default", PRIVATE).await.unwrap();
    let victim = support::me(&a).await;
    b.exit(victim.id(), support::exit_reason(PRIVATE)).await.unwrap();
    pass(Duration::from_secs(1)).await;

    network.kill(a.id());
    b.join(partisan_tokio::Contact::at(support::address("three:1"))).await.unwrap();
    pass(SETTLE).await;
    network.fingerprint()
}

/// A driver reuses a connection number, and acts for a process that it has not spawned.
fn driver_mistakes() {
    use partisan_proto::interface::ProcessAct;
    use partisan_proto::types::{ConnectionId, Serial};
    use partisan_proto::{Event, Incarnation, Instant, Node, NodeOptions, NodeSpec, Outbox};

    let config = Config::default();
    let spec =
        NodeSpec::new(name("d@four"), vec![support::address("four:1")], &config.channels, vec![])
            .unwrap();
    let options = NodeOptions {
        spec,
        incarnation: Incarnation(1),
        seed: [0; 32],
        snapshot: None,
        manager: None,
    };
    let out = &mut Outbox::default();
    let mut node = Node::start(Instant::ZERO, options, config.into(), out).unwrap();

    let accepted = Event::Accepted { connection: ConnectionId::accepted(1) };
    let target = node.own_process().into();
    let act =
        ProcessAct::Monitor { number: 1, target, lane: Default::default(), tag: 0, alias: None }
            .into();
    for event in [accepted.clone(), accepted, Event::Process { process: Serial(9), act }] {
        node.handle(Instant::ZERO, event, out);
    }
}

#[test]
fn the_log_explains_a_run_without_changing_it_or_revealing_its_data() {
    let unobserved = scene();
    tracing::subscriber::set_global_default(Recorder).unwrap();
    assert_eq!(scene(), unobserved);
    driver_mistakes();

    let log = LOG.lock().unwrap();
    for (source, wanted) in [
        ("DEBUG partisan_proto::connections", "connection ignored node=d@four"),
        ("DEBUG partisan_proto::processes", "ignored node=d@four process=9 operation=Monitor"),
        ("TRACE partisan_proto::node", "event node=a@one kind=Received detail=Neighbor peer=b@two"),
        ("TRACE partisan_proto::node", "timer node=b@two kind=Shuffle"),
        ("TRACE partisan_proto::node", "action node=a@one kind=DeliverBroadcast peer=b@two bytes="),
        ("DEBUG partisan_proto::membership", "contact joined node=b@two peer=a@one"),
        ("DEBUG partisan_proto::membership", "neighbor chosen node=b@two peer=a@one reason="),
        ("DEBUG partisan_proto::membership", "neighbor lost node=b@two peer=a@one reason="),
        ("DEBUG partisan_proto::connections", "dial delayed node=b@two contact=three:1 delay="),
        ("DEBUG partisan_proto::connections", r"session opened node=a@one peer=c\u{202e}@three"),
        ("DEBUG partisan_proto::processes", "peer=a@one reason=no connection"),
        ("DEBUG partisan_proto::processes", "reason=application error"),
        ("DEBUG partisan_proto::services::keyed", "moving a shard node=a@one kind=rooms"),
        ("DEBUG partisan_proto::services::keyed", "peer=b@two reason=the hosts have changed"),
        ("DEBUG partisan_proto::services::leases", "lease lost node=b@two"),
    ] {
        let lines: Vec<_> = log.lines().filter(|line| line.starts_with(source)).collect();
        assert!(lines.iter().any(|line| line.contains(wanted)), "no `{wanted}` in {lines:#?}");
    }

    assert_eq!(log.lines().find(|line| line.contains(PRIVATE)), None);
    for line in log.lines().filter(|line| line.contains(" partisan_proto::")) {
        assert!(
            line.split(" node=").nth(1).unwrap().split(' ').next().unwrap().contains('@'),
            "{line}"
        );
        // Bytes would appear as a list or in quotes.
        assert!(!line.contains(['[', '"', '\u{202e}']), "{line}");
        assert!(!line.contains("Reseeded") || line.ends_with("kind=Reseeded"), "{line}");
    }
}
