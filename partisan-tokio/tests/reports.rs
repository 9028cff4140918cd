//! Reports of behaviours in the log and in the counters. These tests have their own binary, because
//! `tracing` caches for all threads whether an event has a subscriber.

#[path = "it/support/mod.rs"]
mod support;

use std::fmt::Debug;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::supervisor::{Restart, Strategy};
use partisan_proto::processes::behaviour::{
    CallResult, Caller, ChildSpec, GenServer, Next, Protocol, ServerProcess, Supervisor,
};
use partisan_tokio::behaviour::{Messages, ServerHandle, interface};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{ExitReason, Keyed, KeyedOptions, Node, ProcessName};
use support::{eventually, start};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// A log event: its level, and its fields in order.
type Line = (Level, Vec<(&'static str, String)>);

/// Records all reports.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<Line>>>);

impl Log {
    fn messages(&self) -> Vec<String> {
        let lines = self.0.lock().unwrap();
        let fields = lines.iter().flat_map(|(_, fields)| fields);
        fields.filter(|(name, _)| *name == "message").map(|(_, text)| text.clone()).collect()
    }

    /// Each report in short: its level, its kind, its subject and its reason.
    fn lines(&self) -> Vec<String> {
        let line = |(level, fields): &Line| {
            let field = |name| fields.iter().find(|(field, _)| *field == name);
            let value = |name| field(name).map_or("-", |(_, value)| value);
            format!("{level} {} {} {}", value("report"), value("about"), value("reason"))
        };
        self.0.lock().unwrap().iter().map(line).collect()
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "partisan::reports"
    }

    fn event(&self, event: &Event<'_>) {
        struct Fields(Vec<(&'static str, String)>);
        impl Visit for Fields {
            fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
                self.0.push((field.name(), format!("{value:?}")));
            }

            fn record_str(&mut self, field: &Field, value: &str) {
                self.0.push((field.name(), value.into()));
            }
        }
        let mut fields = Fields(Vec::new());
        event.record(&mut fields);
        self.0.lock().unwrap().push((*event.metadata().level(), fields.0));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Exits with the reason that is cast to it.
#[derive(Debug)]
struct Mortal;

impl Protocol for Mortal {
    type Call = ();
    type Reply = ();
    type Cast = ExitReason;
}

impl GenServer for Mortal {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, reason: ExitReason, _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Stop(reason)
    }
}

/// Starts a supervisor whose child fails, is started again and gets a message that it does not
/// expect.
async fn run_supervisor(node: &Node) {
    let name = ProcessName::new("mortal").unwrap();
    let child = ChildSpec::new("m", || ServerProcess::new(Mortal)).name(name.clone());
    let supervisor = Supervisor::new(Strategy::OneForOne).child(child.restart(Restart::Transient));
    let tree = node.start_supervisor(supervisor).await.unwrap();
    let mortal: ServerHandle<Mortal> = node.server((node.id(), name.clone()));

    let first = node.whereis(name.as_str());
    mortal.cast(&ExitReason::panicked("boom\nforged")).await;
    eventually(|| {
        let now = node.whereis(name.as_str());
        now.is_some() && now != first
    })
    .await;

    node.cast(node.whereis(name.as_str()).unwrap(), "what is this?").await;
    mortal.call(&()).await.unwrap();

    mortal.cast(&ExitReason::Shutdown).await;
    eventually(|| node.whereis(name.as_str()).is_none()).await;
    tree.stop(ExitReason::Shutdown, None).await.unwrap();
}

#[tokio::test]
async fn reports_are_logged_at_their_levels_and_counted() {
    let log = Log::default();
    // The whole test runs on this thread.
    let _guard = tracing::subscriber::set_default(log.clone());
    let node = start("alice").await;

    run_supervisor(&node).await;

    let expected = [
        "INFO child_started m -",
        r"ERROR terminating - panicked: boom\nforged",
        "DEBUG terminating - -",
        r"ERROR child_ended m panicked: boom\nforged",
        "INFO child_started m -",
        "WARN unexpected - -",
    ];
    assert_eq!(log.lines(), expected);
    assert!(
        log.0
            .lock()
            .unwrap()
            .iter()
            .flat_map(|line| &line.1)
            .all(|(_, value)| !value.contains('\n'))
    );

    let counters = node.counters();
    assert_eq!((counters.reported_errors, counters.reported_warnings), (2, 1));
    node.shutdown().await;
}

#[interface]
trait Relay {
    /// Pops the last key from `path`, and calls it with the remaining path.
    async fn pass(&self, path: Vec<String>);
    /// Calls the key `a`, and cancels the call after `after` milliseconds.
    async fn cancel(&self, after: u64);
}

#[derive(Debug)]
struct Hop(Arc<OnceLock<Keyed<RelayProtocol>>>);

#[interface]
impl Relay for Hop {
    async fn pass(&self, mut path: Vec<String>) {
        let Some(key) = path.pop() else { return };
        let timeout = Duration::from_secs(1 + path.len() as u64);
        _ = self.0.get().unwrap().key(&key).with_timeout(timeout).pass(path).await;
    }

    async fn cancel(&self, after: u64) {
        let call = self.0.get().unwrap().client_for("a").pass(Vec::new());
        tokio::time::timeout(Duration::from_millis(after), call).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_of_keyed_calls_is_logged_with_both_keys() {
    let log = Log::default();
    let _guard = tracing::subscriber::set_default(log.clone());
    let driver =
        DriverConfig { network: Some(SimulatedNetwork::new(0)), ..DriverConfig::default() };
    let cluster = LocalCluster::builder(1).driver(driver).start().await.unwrap();
    let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(Duration::from_secs(1));
    let leases = cluster.node(0).leases(voters).await.unwrap();
    let handle = Arc::new(OnceLock::new());
    let shared = Arc::clone(&handle);
    let create = move |_| Hop(Arc::clone(&shared));
    let hops = Keyed::start(&leases, KeyedOptions::new("hops").unwrap(), create).await.unwrap();
    let hops = handle.get_or_init(|| hops.by_messages());
    hops.key("a").pass(Vec::new()).await.unwrap();
    log.0.lock().unwrap().clear();

    hops.key("a").pass(vec!["a".into(), "b".into()]).await.unwrap();
    assert_eq!(log.lines(), ["WARN nested_call_timed_out - -"]);
    assert!(log.messages()[0].starts_with(r#"a call from "hops/b" to "hops/a" timed out"#));

    hops.key("a").cancel(20).await.unwrap();
    assert_eq!(log.lines().len(), 1, "a quick cancellation is usual");
    hops.key("a").cancel(500).await.unwrap();
    assert!(log.messages()[1].starts_with(r#"a call from "hops/a" to "hops/a""#));
}

#[tokio::test]
async fn incompatible_calls_are_logged_at_a_bounded_rate_and_without_values() {
    #[interface(name = "Relay")]
    trait Later {
        async fn pass(&self, path: String);
    }

    let log = Log::default();
    let _guard = tracing::subscriber::set_default(log.clone());
    let node = start("alice").await;
    let server = node.start_async_server(Hop(Arc::default())).await.unwrap().process().unwrap();

    for _ in 0..20 {
        node.server::<LaterProtocol>(server).client().pass("secret".into()).await.unwrap_err();
        node.server::<Messages<String, ()>>(server).call(&"secret".into()).await.unwrap_err();
    }

    let messages = log.messages();
    // All 40 failed calls are counted, but only 10 are logged.
    assert_eq!((messages.len(), node.counters().reported_warnings), (10, 40));
    assert!(messages[0].contains("`Relay.pass.path` has another type"), "{messages:?}");
    assert!(messages[1].contains("is no `reports::RelayCall`"), "{messages:?}");
    assert!(!messages.concat().contains("secret"));
}
