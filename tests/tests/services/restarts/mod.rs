//! What callers see of a node that shuts down or starts. The scorecard's `deployment` scenes combine
//! both under load.

mod in_flight;
mod queued;
mod startup;
mod stops;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_tokio::ProcessName;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::settings::Config;

/// The numbers of the calls and casts that have begun to run, in that order.
#[derive(Clone, Debug, Default)]
struct Runs(Arc<Mutex<Vec<u32>>>);

impl Runs {
    fn add(&self, number: u32) {
        self.0.lock().unwrap().push(number);
    }

    fn list(&self) -> Vec<u32> {
        self.0.lock().unwrap().clone()
    }

    fn set(&self) -> BTreeSet<u32> {
        self.list().into_iter().collect()
    }
}

/// Records each call and cast, and works for a while on each call.
#[derive(Debug)]
struct Worker(Runs, Duration);

impl Protocol for Worker {
    type Call = u32;
    type Reply = ();
    type Cast = u32;
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, number: u32, cx: &AsyncContext) {
        self.0.add(number);
        cx.sleep(self.1).await;
    }

    async fn handle_cast(&mut self, number: u32, _: &AsyncContext) {
        self.0.add(number);
    }
}

fn worker_name() -> ProcessName {
    ProcessName::new("worker").unwrap()
}

fn with_both_options(mut config: Config) -> Config {
    config.calls.refuse_queued_at_shutdown = true;
    config.processes.hold_until_started = true;
    config
}
