//! The log of a test that has [its own process](super::own_process). It can panic, as the usual
//! subscribers do when their disk is full.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};
use tracing_core::span::Current;

use super::eventually;

/// The text of the log's panics.
pub const LOG_PANIC: &str = "the log cannot be written";

/// Keeps each event as a line with its level, its target and its values.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    lines: Vec<String>,
    /// The next line that contains this text causes a panic.
    trap: Option<&'static str>,
    is_full: bool,
    logs_spans: bool,
    /// The span of a node. Every task counts as being inside it.
    node_span: Option<&'static Metadata<'static>>,
}

impl Log {
    /// Becomes the subscriber of the process.
    pub fn install() -> Self {
        let log = Self::default();
        tracing::subscriber::set_global_default(log.clone()).unwrap();
        log
    }

    /// Installs a log that panics once, at the first line that contains `text`.
    pub fn panicking_at(text: &'static str) -> Self {
        let log = Self::install();
        log.panic_at(text);
        log
    }

    pub fn panic_at(&self, text: &'static str) {
        self.0.lock().unwrap().trap = Some(text);
    }

    /// Panics at every line from now on.
    pub fn fill(&self) {
        self.0.lock().unwrap().is_full = true;
    }

    /// Like [`Log::fill`], for a log that has a line for each entry into a span and each exit.
    pub fn fill_with_spans(&self) {
        self.0.lock().unwrap().logs_spans = true;
        self.fill();
    }

    fn on_span(&self) {
        let logs_spans = self.0.lock().unwrap().logs_spans;
        assert!(!logs_spans, "{LOG_PANIC}");
    }

    pub fn has_panicked(&self) -> bool {
        self.0.lock().unwrap().trap.is_none()
    }

    pub async fn panicked(&self) {
        eventually(|| self.has_panicked()).await;
    }

    /// The warnings and errors that contain `text`.
    pub fn complaints(&self, text: &str) -> Vec<String> {
        let lines = self.0.lock().unwrap().lines.clone();
        let is_complaint = |line: &String| line.starts_with("WARN") || line.starts_with("ERROR");
        lines.into_iter().filter(|line| is_complaint(line) && line.contains(text)).collect()
    }

    /// The only warning or error that contains `text`.
    #[track_caller]
    pub fn complaint(&self, text: &str) -> String {
        let [line] = <[_; 1]>::try_from(self.complaints(text)).unwrap();
        line
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("partisan")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = format!("{} {}", event.metadata().level(), event.metadata().target());
        event.record(&mut |_: &Field, value: &dyn Debug| write!(line, " {value:?}").unwrap());

        let mut state = self.0.lock().unwrap();
        if state.is_full || state.trap.take_if(|text| line.contains(*text)).is_some() {
            drop(state);
            panic!("{LOG_PANIC}");
        }
        state.lines.push(line);
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.lock().unwrap().node_span.get_or_insert_with(|| span.metadata());
        Id::from_u64(1)
    }

    fn current_span(&self) -> Current {
        let node_span = self.0.lock().unwrap().node_span;
        node_span.map_or_else(Current::none, |span| Current::new(Id::from_u64(1), span))
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {
        self.on_span();
    }

    fn exit(&self, _: &Id) {
        self.on_span();
    }
}
