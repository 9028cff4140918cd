//! One request across three nodes: its spans and its metrics.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use partisan_proto::types::TraceParent;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Protocol, ServerRef, interface,
};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Keyed, KeyedOptions};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Instrument, Metadata, Subscriber, info_span};
use tracing_core::span::Current;

use super::exposition::Exposition;
use crate::support::{DEADLINE, joined};

const PAUSE: Duration = Duration::from_millis(20);

/// Records all spans of one test. A span's ID is its index plus one.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    all: Vec<Kept>,
    /// One stack for each thread, because a node's helper thread polls tasks when the runtime lags.
    entered: HashMap<ThreadId, Vec<u64>>,
}

impl State {
    /// The spans that the calling thread has entered.
    fn entered(&mut self) -> &mut Vec<u64> {
        self.entered.entry(thread::current().id()).or_default()
    }
}

struct Kept {
    about: &'static Metadata<'static>,
    fields: BTreeMap<&'static str, String>,
    parent: Option<u64>,
    handles: usize,
    was_entered: bool,
}

impl Subscriber for Spans {
    fn enabled(&self, about: &Metadata<'_>) -> bool {
        about.is_span()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut state = self.0.lock().unwrap();
        let mut fields = BTreeMap::new();
        span.record(&mut |field: &Field, value: &dyn Debug| {
            fields.insert(field.name(), format!("{value:?}").replace('"', ""));
        });
        let parent = state.entered().last().copied().filter(|_| span.is_contextual());
        state.all.push(Kept {
            about: span.metadata(),
            fields,
            parent,
            handles: 1,
            was_entered: false,
        });
        Id::from_u64(state.all.len() as u64)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        values.record(&mut |field: &Field, value: &dyn Debug| {
            let value = format!("{value:?}").replace('"', "");
            self.change(span, |kept| {
                let is_ignored = kept.was_entered && field.name() == "otel.name";
                assert!(!is_ignored, "OpenTelemetry keeps the name that a span has at its entry");
                kept.fields.insert(field.name(), value);
            });
        });
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, span: &Id) {
        self.change(span, |kept| kept.was_entered = true);
        self.0.lock().unwrap().entered().push(span.into_u64());
    }

    fn exit(&self, span: &Id) {
        assert_eq!(self.0.lock().unwrap().entered().pop(), Some(span.into_u64()));
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.change(span, |kept| kept.handles += 1);
        span.clone()
    }

    fn try_close(&self, span: Id) -> bool {
        self.change(&span, |kept| kept.handles -= 1);
        false
    }

    fn current_span(&self) -> Current {
        let mut state = self.0.lock().unwrap();
        let innermost = state.entered().last().copied();
        let current = |id: u64| Current::new(Id::from_u64(id), state.all[id as usize - 1].about);
        innermost.map_or_else(Current::none, current)
    }
}

impl Spans {
    /// Makes all nodes propagate the IDs of these spans with their calls.
    fn trace_calls(&self, cluster: &LocalCluster) {
        for node in cluster.nodes() {
            let spans = self.clone();
            node.trace_calls(
                |span| TraceParent::new([1; 16], span.id()?.into_u64().to_be_bytes(), 1),
                move |span, parent| {
                    let parent = Some(u64::from_be_bytes(parent.span_id()));
                    spans.change(&span.id().unwrap(), |kept| kept.parent = parent);
                },
            );
        }
    }

    fn change(&self, span: &Id, change: impl FnOnce(&mut Kept)) {
        change(&mut self.0.lock().unwrap().all[span.into_u64() as usize - 1]);
    }

    /// The side, the name and the `error.type` of each span with an error status.
    fn failed(&self) -> Vec<String> {
        let all = &self.0.lock().unwrap().all;
        let failed = all.iter().filter(|span| span.fields.contains_key("otel.status_code"));
        let fields = ["otel.kind", "otel.name", "error.type"];
        failed.map(|span| fields.map(|name| span.fields[name].as_str()).join(" ")).collect()
    }

    /// Returns the path from the root to each span with this name, sorted. Panics if a span on a
    /// path is still open.
    fn paths(&self, name: &str) -> Vec<String> {
        let all = &self.0.lock().unwrap().all;
        let path = |span| {
            let up = |span: &&Kept| span.parent.map(|id| &all[id as usize - 1]);
            let steps = std::iter::successors(Some(span), up).map(|span| {
                assert_eq!(span.handles, 0, "{:?} goes on", span.fields);
                let field = |name| span.fields.get(name).map(|it| it.rsplit("::").next().unwrap());
                let fields = ["node", "kind", "key"].into_iter().filter_map(field);
                [span.about.name()].into_iter().chain(fields).collect::<Vec<_>>().join(" ")
            });
            steps.reduce(|path, parent| format!("{parent} > {path}")).unwrap()
        };

        let mut paths: Vec<_> = all.iter().filter(|it| it.about.name() == name).map(path).collect();
        paths.sort();
        paths
    }
}

/// Waits, and calls the bank.
#[derive(Debug)]
struct Shop(ServerRef<Bank>);

impl Protocol for Shop {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Shop {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        cx.sleep(PAUSE).await;
        cx.call(&self.0, &(), None).await.unwrap();
    }
}

/// Makes an RPC to its own node through a `Node` handle.
#[derive(Debug)]
struct Bank(partisan_tokio::Node);

impl Protocol for Bank {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Bank {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        self.0.rpc::<_, bool>(self.0.id(), "book", &(), DEADLINE).await.unwrap();
        cx.cast(&ServerRef::<Self>::from(cx.me()), &()).unwrap();
    }

    async fn handle_cast(&mut self, (): (), _: &AsyncContext) {
        drop(info_span!("later"));
    }
}

async fn requests_have_a_trace_each(driver: DriverConfig) {
    // With only one subscriber, `tracing` lets the first thread that hits a call site decide for
    // all threads whether it is enabled. A second subscriber prevents that.
    let spans = Spans::default();
    let _second = Dispatch::new(Spans::default());
    let _installed = tracing::subscriber::set_default(spans.clone());
    let cluster = joined(3, driver).await;
    let [front, host, back] = [0, 1, 2].map(|index| cluster.node(index));
    spans.trace_calls(&cluster);
    let book = async |()| Ok::<_, ()>(info_span!("booked").is_disabled());
    back.register_function("book", book).unwrap();
    let bank = back.start_async_server(Bank(back.clone())).await.unwrap();
    let voters = LeaseOptions::single_node(&host.name());
    let options = KeyedOptions::new("shops/east").unwrap();
    let reference = bank.reference().clone();
    let create = move |_| AsyncServerProcess::of_async(Shop(reference.clone()));
    let _hosted =
        Keyed::start(&host.leases(voters).await.unwrap(), options.clone(), create).await.unwrap();
    let shops = Keyed::<Shop>::client(front, options).await.unwrap();

    // These two calls queue in the router. The next two go directly to the server.
    let buy = || async { shops.call_with("a/b", &(), DEADLINE).await.unwrap() };
    tokio::join!(buy().instrument(info_span!("first")), buy().instrument(info_span!("second")));
    buy().instrument(info_span!("third")).await;
    buy().await;
    bank.call(&()).await.unwrap();

    let host_name = host.name();
    let back_name = back.name();
    let at_book = format!("outgoing_call {back_name} book > call {back_name} book > booked");
    let at_bank = format!("call {back_name} Bank > {at_book}");
    let to_shop = format!("outgoing_call {} shops/east a/b", front.name());
    let at_shop = format!("{to_shop} > call {host_name} shops/east a/b > {at_bank}");
    let mut wanted = ["first", "second", "third"].map(|it| format!("{it} > {at_shop}")).to_vec();
    wanted.extend([at_shop, format!("outgoing_call {back_name} Bank > {at_bank}")]);
    wanted.sort();
    assert_eq!(spans.paths("booked"), wanted);
    // Four purchases run a handler of the shop, the bank and `book`. The direct call runs two.
    assert_eq!(spans.paths("call").len(), 4 * 3 + 2, "the library's own calls have no span");
    assert_eq!(spans.paths("outgoing_call").len(), 4 * 2 + 2);
    assert_eq!(
        spans.paths("later")[..4],
        ["later"; 4],
        "a cast is in no trace of a call or a node"
    );

    let metrics = Exposition::parse(&host.metrics_text().await).unwrap();
    let shops = [("server", "keyed"), ("kind", "shops/east")];
    assert_eq!(metrics.value("partisan_handler_calls_total", &[]), 4.0);
    assert_eq!(metrics.value("partisan_handler_seconds_count", &shops), 4.0);
    assert_eq!(metrics.value("partisan_handler_seconds_bucket", &[("le", "0.01")]), 0.0);
    assert!(metrics.value("partisan_handler_seconds_sum", &shops) >= 4.0 * PAUSE.as_secs_f64());
    let metrics = Exposition::parse(&back.metrics_text().await).unwrap();
    for label in [("server", "gen_server"), ("kind", "book")] {
        assert_eq!(metrics.value("partisan_handler_calls_total", &[label]), 5.0);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_have_a_trace_each_in_a_simulated_network() {
    let network = Some(SimulatedNetwork::new(1));
    requests_have_a_trace_each(DriverConfig { network, ..DriverConfig::default() }).await;
}

#[tokio::test]
async fn requests_have_a_trace_each_over_tcp() {
    requests_have_a_trace_each(DriverConfig::default()).await;
}

/// Fails in the step that its key names.
#[derive(Debug)]
struct Fragile(String);

impl Protocol for Fragile {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Fragile {
    async fn before_start(
        &mut self,
        cx: &AsyncContext,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        cx.sleep(PAUSE).await;
        drop(info_span!("loaded"));
        if self.0 == "start" { Err("no database".into()) } else { Ok(()) }
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {
        assert_ne!(self.0, "call");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_start_joins_its_callers_trace_and_failures_set_an_error_status() {
    let spans = Spans::default();
    let _second = Dispatch::new(Spans::default());
    let _installed = tracing::subscriber::set_default(spans.clone());
    let driver =
        DriverConfig { network: Some(SimulatedNetwork::new(1)), ..DriverConfig::default() };
    let cluster = LocalCluster::builder(2).driver(driver).start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    spans.trace_calls(&cluster);
    let [front, host] = [0, 1].map(|index| cluster.node(index));
    let leases = host.leases(LeaseOptions::single_node(&host.name())).await.unwrap();
    let options = KeyedOptions::new("jobs").unwrap();
    Keyed::start(&leases, options.clone(), |it| Fragile(it.key)).await.unwrap();
    host.register_function("refuse", async |()| Err::<(), _>(())).unwrap();
    let jobs = Keyed::<Fragile>::client(front, options).await.unwrap();
    let request = async {
        for key in ["start", "call", "never"] {
            assert_eq!(jobs.call(key, &()).await.is_ok(), key == "never");
        }
        front.rpc::<_, ()>(host.id(), "refuse", &(), DEADLINE).await.unwrap_err();
        host.start_async_server(Fragile(String::new())).await.unwrap();
    };
    request.instrument(info_span!("request")).await;

    let start = |server: &str| format!("start {} {server} > loaded", host.name());
    let of_key = |key| {
        let server = format!("jobs {key}");
        format!("request > outgoing_call {} {server} > {}", front.name(), start(&server))
    };
    let unkeyed = format!("request > {}", start("Fragile"));
    assert_eq!(spans.paths("loaded"), [of_key("call"), of_key("never"), of_key("start"), unkeyed]);
    let failed = [
        "client jobs unavailable",
        "server jobs start exit",
        "client jobs failed",
        "server jobs panic",
        "client refuse failed",
        "server refuse error",
    ];
    assert_eq!(spans.failed(), failed);
}

#[interface]
trait Device {
    async fn check(&self, millis: u32, cx: &AsyncContext) -> Result<(), u64>;
}

#[derive(Debug)]
struct Sensor;

#[interface]
impl Device for Sensor {
    async fn check(&self, millis: u32, cx: &AsyncContext) -> Result<(), u64> {
        cx.sleep(millis * PAUSE / 20).await;
        if millis == 1 { Err(7) } else { Ok(()) }
    }
}

#[tokio::test(start_paused = true)]
async fn spans_name_the_method_and_have_a_status_whether_or_not_a_handler_runs() {
    let spans = Spans::default();
    let _second = Dispatch::new(Spans::default());
    let _installed = tracing::subscriber::set_default(spans.clone());
    let driver =
        DriverConfig { network: Some(SimulatedNetwork::new(1)), ..DriverConfig::default() };
    let cluster = LocalCluster::builder(1).driver(driver).start().await.unwrap();
    spans.trace_calls(&cluster);
    let node = cluster.node(0);
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    let kind = |name| KeyedOptions::new(name).unwrap();
    let devices = Keyed::start(&leases, kind("devices"), |_| Sensor).await.unwrap();
    let absent = Keyed::<DeviceProtocol>::client(node, kind("absent")).await.unwrap();

    let device = devices.client_for("a");
    assert_eq!((device.check(0).await, device.check(1).await), (Ok(Ok(())), Ok(Err(7))));
    absent.client_for("a").check(0).await.unwrap_err();
    device.with_timeout(PAUSE).check(30).await.unwrap_err();
    tokio::time::timeout(PAUSE, device.check(30)).await.unwrap_err();
    let failed = [
        "client devices/check error",
        "server devices/check error",
        "client absent/check unavailable",
        "client devices/check timeout",
        "client devices/check canceled",
    ];
    assert_eq!(spans.failed(), failed);
}
