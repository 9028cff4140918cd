//! The receiving nodes, each in an OS process of its own.
//!
//! This program starts itself four times for each system. Every millisecond, those processes write
//! their delivery counts to a pipe. Each line of their input is a number of messages to send to all other
//! nodes.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::load::{Bursts, Counter, Load};
use super::{Flow, RECEIVERS, keep, nats, partisan, zenoh};

/// The option that makes this program a receiver. The system, an address and an index follow it.
pub(crate) const RECEIVE: &str = "--receive";

/// The interval between two reports while messages arrive.
const REPORT_INTERVAL: Duration = Duration::from_millis(1);
/// The interval while none arrive, so that idle systems take little CPU time from the busy one.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_millis(20);

/// The receivers of one system. They exit when this value is dropped.
pub(super) struct Receivers {
    processes: Vec<Child>,
    inputs: Arc<Mutex<Vec<ChildStdin>>>,
    /// For each flow, one counter per receiver, and then one for the sender's node.
    counters: [&'static [Counter]; Flow::ALL.len()],
}

impl Receivers {
    /// Starts the receivers, and waits until they have subscribed to the sender at `address`.
    pub(super) fn start(system: &str, address: &str) -> Self {
        let counters = Flow::ALL.map(|_| Counter::many(RECEIVERS + 1));
        let start = |index: usize| {
            let mut command = Command::new(std::env::current_exe().expect("a path"));
            command.args([RECEIVE, system, address, &index.to_string()]);
            let mut child =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
            let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
            assert!(lines.next().is_some(), "a receiver of {system} has exited");
            std::thread::spawn(move || {
                for line in lines.map_while(Result::ok) {
                    for (flow, count) in counters.iter().zip(line.split(' ')) {
                        flow[index].add(count.parse().expect("a number"));
                    }
                }
            });
            child
        };
        let mut processes: Vec<_> = (0..RECEIVERS).map(start).collect();
        let inputs = processes.iter_mut().map(|it| it.stdin.take().expect("piped")).collect();
        Self { processes, inputs: Arc::new(Mutex::new(inputs)), counters }
    }

    /// The counters of the receivers that take part in a flow.
    pub(super) fn counters(&self, flow: Flow) -> &'static [Counter] {
        &self.counters[flow as usize][..flow.receivers()]
    }

    /// Counts what the sender's node receives when all nodes send.
    pub(super) fn counter_of_sender(&self) -> &'static Counter {
        &self.counters[Flow::AllSend as usize][RECEIVERS]
    }

    /// The load in which the receivers send too. `own` sends for the sender's node.
    pub(super) async fn all_send(&self, own: Bursts) -> Load {
        let own = keep(own);
        let inputs = keep(self.inputs.clone());
        let send_each = move |count| {
            let line = format!("{count}\n");
            for input in inputs.lock().expect("no panic").iter_mut() {
                input.write_all(line.as_bytes()).expect("the receiver runs");
            }
            own.send(count);
        };
        Load::all_send(self.counters(Flow::AllSend), send_each).await
    }

    pub(super) fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().map(Child::id)
    }
}

impl Drop for Receivers {
    fn drop(&mut self) {
        self.inputs.lock().expect("no panic").clear();
        for process in &mut self.processes {
            _ = process.wait();
        }
    }
}

/// Runs a receiver until the sending process closes its standard input.
pub(crate) async fn receive(system: &str, address: &str, index: &str) {
    let index: usize = index.parse().expect("a number");
    let counters = Counter::many(Flow::ALL.len());
    let flows = Flow::ALL.into_iter().zip(counters).filter(|(flow, _)| index < flow.receivers());
    let bursts = match system {
        "partisan" => partisan::receive(address, index, flows.collect()).await,
        "zenoh" => zenoh::receive(address, index, flows.collect()).await,
        _ => nats::receive(address, index, flows.collect()).await,
    };
    println!("subscribed");
    std::thread::spawn(move || report(counters));
    for line in io::stdin().lines().map_while(Result::ok) {
        bursts.send(line.parse().expect("a number"));
    }
    std::process::exit(0);
}

fn report(counters: &[Counter]) {
    let mut last_arrival = Instant::now();
    loop {
        let counts: Vec<u64> = counters.iter().map(Counter::take).collect();
        if counts.iter().any(|count| *count > 0) {
            println!("{}", counts.iter().map(u64::to_string).collect::<Vec<_>>().join(" "));
            last_arrival = Instant::now();
        }
        let is_busy = last_arrival.elapsed() < IDLE_REPORT_INTERVAL;
        std::thread::park_timeout(if is_busy { REPORT_INTERVAL } else { IDLE_REPORT_INTERVAL });
    }
}
