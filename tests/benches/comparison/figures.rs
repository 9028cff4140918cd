//! The figures of a run, and the rule for when one is clearly worse than in another run.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A run either has figures, or says how it ended early: by an error, a panic or a busy loop.
pub(crate) type Run = Result<Figures, String>;

/// Less is better.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) loads: Vec<LoadFigures>,
    /// The longest time from a node's start until it was ready, and had opened its receivers.
    pub(crate) ready: Duration,
    /// The longest graceful shutdown.
    pub(crate) stop: Duration,
    pub(crate) bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LoadFigures {
    pub(crate) lost: u64,
    pub(crate) failed: u64,
    /// The longest time from when an item was due until it had arrived and its operation returned.
    pub(crate) delay: Duration,
}

/// A figure of two runs.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    pub(crate) figure: String,
    pub(crate) before: Value,
    pub(crate) after: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Count(u64),
    Time(Duration),
    Bytes(u64),
}

/// The figures in which the second run is clearly worse than the first.
///
/// Losses are judged first. A failure that replaces a loss is no harm, and items that arrive instead
/// of being lost can add time and bytes.
pub(crate) fn worse(before: &Figures, after: &Figures, latency: Duration) -> Vec<Difference> {
    let mut worse = Vec::new();
    let mut judge = |figure: String, before: Value, after: Value| {
        if after > before.tolerated(latency) {
            worse.push(Difference { figure, before, after });
        }
    };

    let mut has_delivered_more = false;
    for (number, (before, after)) in before.loads.iter().zip(&after.loads).enumerate() {
        let name = |figure| format!("load-{number}-{figure}");
        judge(name("lost"), Value::Count(before.lost), Value::Count(after.lost));
        let missed_before = Value::Count(before.lost + before.failed);
        let missed_after = Value::Count(after.lost + after.failed);
        if missed_after > missed_before {
            judge(name("failed"), Value::Count(before.failed), Value::Count(after.failed));
        }
        if missed_before > missed_after.tolerated(latency) {
            has_delivered_more = true;
        } else {
            judge(name("delay"), Value::Time(before.delay), Value::Time(after.delay));
        }
    }

    judge("ready".into(), Value::Time(before.ready), Value::Time(after.ready));
    judge("stop".into(), Value::Time(before.stop), Value::Time(after.stop));
    if !has_delivered_more {
        judge("bytes".into(), Value::Bytes(before.bytes), Value::Bytes(after.bytes));
    }
    worse
}

impl Value {
    /// The highest value that is not clearly worse than this one. What was zero must stay so.
    fn tolerated(self, latency: Duration) -> Self {
        match self {
            Self::Count(0) => Self::Count(0),
            Self::Count(count) => Self::Count(count + count / 4 + 2),
            Self::Time(time) => {
                Self::Time(time * 7 / 5 + latency * 3 / 2 + Duration::from_millis(30))
            }
            Self::Bytes(bytes) => Self::Bytes(bytes + bytes / 4 + 10_000),
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, LoadFigures { lost, failed, delay }) in self.loads.iter().enumerate() {
            write!(f, "load {number}: {lost} lost, {failed} failed, delay {delay:.2?}; ")?;
        }
        write!(f, "ready {:.2?}; stop {:.2?}; {}", self.ready, self.stop, Value::Bytes(self.bytes))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} -> {}", self.figure, self.before, self.after)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Time(time) => write!(f, "{time:.2?}"),
            Self::Bytes(bytes) => write!(f, "{} kB", bytes / 1_000),
        }
    }
}
