//! A `tracing` subscriber that prints the library's log as text or as JSON.
//!
//! It stands in for `tracing-subscriber`, because each user of the default feature `cli` would have
//! to build that crate and its dependencies.
//!
//! The text format omits cluster events, because the console already prints them.

use std::fmt;
use std::io::Write;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

use clap::ValueEnum;
use partisan_tokio::NodeName;
use partisan_tokio::program::harmless;
use partisan_tokio::program::requests::LogLevel;
use partisan_tokio::program::time;
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, Subscriber, set_global_default};
use tracing::{Event, Level, Metadata};

use crate::arguments::{Component, LogFormat};
use crate::output::Output;

/// The `tracing` target of cluster events.
const CLUSTER_TARGET: &str = "partisan::cluster";

/// The log of this process. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeName,
    format: LogFormat,
    level: AtomicU8,
    /// The components whose `debug` and `trace` events are shown. `None` for all.
    components: Option<Vec<Component>>,
    started: Instant,
    /// Where lines go once the console is open. Earlier ones go to standard output.
    output: OnceLock<Output>,
}

impl Log {
    /// Installs the log as the global subscriber. The default level depends on the format.
    pub(crate) fn start(
        node: NodeName,
        format: LogFormat,
        level: Option<LogLevel>,
        components: Option<Vec<Component>>,
    ) -> Self {
        let level = level.unwrap_or(match format {
            LogFormat::Text => LogLevel::Error,
            LogFormat::Json => LogLevel::Info,
        });
        let log = Self(Arc::new(Shared {
            node,
            format,
            level: AtomicU8::new(level as u8),
            components,
            started: Instant::now(),
            output: OnceLock::new(),
        }));
        // This fails only if the process already has a global subscriber.
        let _ = set_global_default(log.clone());
        log
    }

    pub(crate) fn level(&self) -> LogLevel {
        let number = usize::from(self.0.level.load(Ordering::Relaxed));
        LogLevel::value_variants().get(number).copied().unwrap_or(LogLevel::Off)
    }

    pub(crate) fn set_level(&self, level: LogLevel) {
        self.0.level.store(level as u8, Ordering::Relaxed);
        // This makes `tracing` read `max_level_hint` again.
        tracing::callsite::rebuild_interest_cache();
    }

    pub(crate) fn is_json(&self) -> bool {
        self.0.format == LogFormat::Json
    }

    /// From now on lines go to `output`.
    pub(crate) fn print_to(&self, output: Output) {
        let _ = self.0.output.set(output);
    }

    fn is_relevant(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        metadata.is_event()
            && target.starts_with("partisan")
            && (self.is_json() || target != CLUSTER_TARGET)
            && (*metadata.level() < Level::DEBUG || self.is_selected(target))
    }

    fn is_selected(&self, target: &str) -> bool {
        self.0.components.as_ref().is_none_or(|selected| {
            let component =
                core_layer(target).and_then(|name| Component::from_str(name, false).ok());
            selected.contains(&component.unwrap_or(Component::Driver))
        })
    }

    fn line(&self, metadata: &Metadata<'_>, fields: Fields) -> String {
        let Fields { message, others } = fields;
        let level = level_of(metadata.level());
        if self.is_json() {
            let line = Line {
                time: time(SystemTime::now()),
                level,
                node: self.0.node.as_str(),
                target: metadata.target(),
                message: &message,
                fields: others.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            };
            // Serializing strings, numbers and maps of them cannot fail.
            return serde_json::to_string(&line).unwrap_or_default() + "\n";
        }

        let seconds = self.0.started.elapsed().as_secs_f64();
        let layer = core_layer(metadata.target());
        // Each event of the core names its node, but this process runs only one.
        let others = others.iter().filter(|(name, _)| layer.is_none() || *name != "node");
        let others: Vec<String> = others.map(|(name, value)| format!("{name}={value}")).collect();
        let others =
            if others.is_empty() { String::new() } else { format!(" ({})", others.join(", ")) };

        let level = level.as_str();
        let layer = layer.map(|name| format!(" {name}")).unwrap_or_default();
        format!("[{seconds:9.3}] {level}{layer}: {}\n", harmless(&format!("{message}{others}")))
    }
}

impl Subscriber for Log {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // The level can change at run time, so `tracing` must call `enabled` for each event.
        if self.is_relevant(metadata) { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.is_relevant(metadata) && level_of(metadata.level()) <= self.level()
    }

    /// Lets the core skip its events with one check.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(if self.level() < LogLevel::Debug { LevelFilter::INFO } else { LevelFilter::TRACE })
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let line = self.line(event.metadata(), fields);
        match self.0.output.get() {
            Some(output) => output.print(line),
            // Write errors are ignored, because the node must keep running if its output is closed.
            None => drop(std::io::stdout().write_all(line.as_bytes())),
        }
    }

    // Spans are ignored, because they would add only the node's name.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The top-level module of the core that a target belongs to.
fn core_layer(target: &str) -> Option<&str> {
    target.strip_prefix("partisan_proto::")?.split("::").next()
}

fn level_of(level: &Level) -> LogLevel {
    match *level {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO => LogLevel::Info,
        Level::DEBUG => LogLevel::Debug,
        Level::TRACE => LogLevel::Trace,
    }
}

/// One line of JSON.
#[derive(Debug, Serialize)]
struct Line<'a> {
    time: String,
    level: LogLevel,
    node: &'a str,
    target: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Map::is_empty")]
    fields: Map<String, Value>,
}

/// The text and the other fields of an event.
#[derive(Debug, Default)]
struct Fields {
    message: String,
    others: Vec<(&'static str, Value)>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            (name, value) => self.others.push((name, value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }
}
