//! Log lines name their seed, run and machine. This test has its own binary, because a sweep runs on
//! several threads, and so needs a global subscriber.

use std::cell::RefCell;
use std::error::Error;
use std::fmt::{Debug, Write};
use std::sync::Mutex;
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::{CallOptions, Node, Settings};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber, info};
use tracing_core::span::Current;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// Each span with its fields, after those of its ancestors. Its ID is its position plus one.
static SPANS: Mutex<Vec<(&Metadata<'_>, String)>> = Mutex::new(Vec::new());
static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

thread_local! {
    static ENTERED: RefCell<Vec<Id>> = const { RefCell::new(Vec::new()) };
}

fn span(id: &Id) -> (&'static Metadata<'static>, String) {
    SPANS.lock().unwrap()[id.into_u64() as usize - 1].clone()
}

fn current() -> Option<Id> {
    ENTERED.with_borrow(|entered| entered.last().cloned())
}

/// Records the events of this test, each after the fields of its spans.
struct Log;

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span() || metadata.target() == module_path!()
    }

    fn new_span(&self, new: &Attributes<'_>) -> Id {
        let parent = if new.is_contextual() { current() } else { new.parent().cloned() };
        let mut text = parent.map(|parent| span(&parent).1).unwrap_or_default();
        new.record(&mut |field: &Field, value: &dyn Debug| _ = write!(text, "{field}={value:?} "));
        let mut spans = SPANS.lock().unwrap();
        spans.push((new.metadata(), text));
        Id::from_u64(spans.len() as u64)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = current().map(|id| span(&id).1).unwrap_or_default();
        event.record(&mut |_: &Field, value: &dyn Debug| _ = write!(line, "{value:?}"));
        LINES.lock().unwrap().push(line);
    }

    fn enter(&self, id: &Id) {
        ENTERED.with_borrow_mut(|entered| entered.push(id.clone()));
    }

    fn exit(&self, _: &Id) {
        ENTERED.with_borrow_mut(Vec::pop);
    }

    fn current_span(&self) -> Current {
        current().map_or_else(Current::none, |id| Current::new(id.clone(), span(&id).0))
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

async fn shop(settings: Settings) -> Outcome {
    info!("program");
    let node = Node::start(settings).await?;
    node.spawn(async |_| info!("process")).await?;
    node.register_function("open", async |(): ()| {
        info!("function");
        Ok::<_, ()>(())
    })?;
    node.rpc::<_, ()>(node.id(), "open", &(), CallOptions::default()).await?;
    node.stopped().await;
    Ok(())
}

async fn fails(simulation: Simulation) -> Outcome {
    info!("test");
    simulation.start("shop@one", shop);
    simulation.trouble(Duration::from_secs(1), &[]).await;
    Err("it always fails".into())
}

#[test]
fn each_line_names_its_seed_its_run_and_its_machine() {
    tracing::subscriber::set_global_default(Log).unwrap();
    let seed = Sweep::new(3..4).first_failure(fails).unwrap().seed;

    let lines = LINES.lock().unwrap();
    let purposes = ["test", "compare", "report", "report"];
    assert_eq!(lines.len(), 4 * purposes.len(), "{lines:#?}");
    for ((run, purpose), lines) in (1..).zip(purposes).zip(lines.chunks(4)) {
        let label = format!("seed={seed} run={run} purpose={purpose} ");
        assert_eq!(lines[0], format!("{label}test"));
        let machine = format!("{label}name=shop@one ");
        assert!(lines[1..].iter().all(|line| line.starts_with(&machine)), "{lines:#?}");
    }
}
