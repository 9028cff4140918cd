//! Plays random scripts on our behaviors, and compares the traces with those of Erlang/OTP.
//!
//! `tests/otp/traces.tsv` has a script and OTP's trace on each line. `.ci/otp` draws new scripts,
//! and names their file in `PARTISAN_OTP_TRACES`.

mod machines;
mod supervisors;
mod tape;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use partisan_proto::Duration;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{ExitReason, Node, Settings};
use tokio::time::{Instant, sleep_until};

/// A script: `KIND|HEAD|ROWS|STEPS`. Semicolons separate rows and steps, and spaces their words.
struct Script {
    kind: String,
    head: Vec<String>,
    rows: Vec<Vec<String>>,
    steps: Vec<Vec<String>>,
}

impl Script {
    fn parse(line: &str) -> Self {
        let words = |text: &str| text.split_whitespace().map(String::from).collect::<Vec<_>>();
        let table = |text: &str| text.split(';').map(words).collect();
        let [kind, head, rows, steps] = line.split('|').collect::<Vec<_>>()[..] else {
            panic!("`{line}` does not have four parts")
        };
        Self { kind: kind.into(), head: words(head), rows: table(rows), steps: table(steps) }
    }

    /// Plays the script on a new node, in virtual time.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn play(&self) -> String {
        let network = Some(SimulatedNetwork::new(0));
        let driver = DriverConfig { network, ..DriverConfig::default() };
        let settings = Settings::new("a@localhost".parse().unwrap()).driver(driver);
        let node = Node::start(settings).await.unwrap();
        let lines = match &*self.kind {
            "supervisor" => supervisors::play(&node, self).await,
            _ => machines::play(&node, self).await,
        };
        lines.join(",")
    }
}

/// The lines that the callbacks of a script have logged.
#[derive(Clone, Debug, Default)]
struct Trace(Arc<Mutex<Vec<String>>>);

impl Trace {
    fn push(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// An exit reason as the oracle prints it.
fn describe(reason: &ExitReason) -> String {
    match reason {
        ExitReason::Panicked(_) => "panic".into(),
        ExitReason::ShutdownWith(_) => "with".into(),
        ExitReason::Other(text) => text.to_string(),
        other => format!("{other:?}").to_lowercase(),
    }
}

fn boom() -> ExitReason {
    ExitReason::from_text("boom")
}

/// Lets virtual time pass.
async fn pass(span: Duration) {
    sleep_until(Instant::now() + span).await;
}

fn compare(kind: &str) {
    let recorded = || PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("otp/traces.tsv");
    let path = std::env::var_os("PARTISAN_OTP_TRACES").map_or_else(recorded, PathBuf::from);
    let text = std::fs::read_to_string(path).unwrap();
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with(kind)).collect();
    assert!(!lines.is_empty(), "there is no script for {kind}");

    let difference = |line: &&str| {
        let (script, theirs) = line.split_once('\t').unwrap();
        let ours = Script::parse(script).play();
        (ours.trim() != theirs.trim())
            .then(|| format!("{script}\n  OTP:  {theirs}\n  ours: {ours}"))
    };
    let differences: Vec<String> = lines.iter().filter_map(difference).collect();
    let count = differences.len();
    assert!(count == 0, "{count} of {} traces differ:\n{}", lines.len(), differences.join("\n"));
}

#[test]
fn state_machines_behave_as_in_otp() {
    compare("statem");
}

#[test]
fn servers_behave_as_in_otp() {
    compare("server");
}

#[test]
fn supervisors_behave_as_in_otp() {
    compare("supervisor");
}
