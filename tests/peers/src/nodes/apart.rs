//! Compares topics between nodes that each run in a process of their own.
//!
//! This process publishes. It starts itself four times for each system, as the receivers. Those write
//! their counts of deliveries to a pipe every millisecond.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::chart::Bar;
use super::load::{Counter, Load};
use super::{NatsServer, RECEIVERS, Row, Work, keep, nats, partisan, zenoh};
use crate::Plan;

/// The option that makes this program a receiver. The system, an address and a number follow it.
pub(crate) const RECEIVE: &str = "--receive";

/// The time between two reports of a receiver while messages come, and after a pause.
const REPORT: Duration = Duration::from_millis(1);
const REPORT_IDLE: Duration = Duration::from_millis(20);

/// The topics of one row, and the subscribers of each on each receiver.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    work: Work,
    topics: usize,
    pub(super) subscribers: u64,
}

/// Receivers subscribe in this order. So all subscriptions work when those of the last row do.
const SHAPES: [Shape; 3] = [
    Shape { work: Work::ManyTopics, topics: 1_000, subscribers: 1 },
    Shape { work: Work::ManySubscribers, topics: 1, subscribers: 100 },
    Shape { work: Work::OneTopic, topics: 1, subscribers: 1 },
];

impl Shape {
    pub(super) fn names(self) -> impl Iterator<Item = String> {
        (0..self.topics).map(move |topic| format!("row{}-topic{topic}", self.work as u8))
    }
}

/// A receiver. It ends when its standard input is closed.
struct Receiver(Child);

impl Drop for Receiver {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        _ = self.0.wait();
    }
}

impl Receiver {
    /// Starts a receiver, and waits until it has subscribed. `counters` has one for each row.
    fn start(system: &str, address: &str, number: usize, counters: Vec<&'static Counter>) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("a path"));
        command.args([RECEIVE, system, address, &number.to_string()]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        assert!(lines.next().is_some(), "a receiver of {system} has ended");
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                for (counter, count) in counters.iter().zip(line.split(' ')) {
                    counter.add(count.parse().expect("a number"));
                }
            }
        });
        Self(child)
    }
}

pub(crate) async fn compare(plan: &Plan, server: Option<&NatsServer>) -> Vec<Bar> {
    let mut rows = Vec::new();
    let mut receivers = Vec::new();
    if plan.includes("partisan") {
        let (node, address) = partisan::publisher().await;
        let load = async |shape, counters| partisan::in_turn(node, shape, counters).await;
        rows.extend(rows_of("partisan", &address, &mut receivers, load).await);
    }
    if plan.includes("zenoh") {
        let (session, address) = zenoh::publisher().await;
        let load = async |shape, counters| zenoh::in_turn(session, shape, counters).await;
        rows.extend(rows_of("zenoh", &address, &mut receivers, load).await);
    }
    if let Some(server) = server {
        let client = nats::connect(&server.address).await;
        let load = async |shape, counters| nats::in_turn(client, shape, counters).await;
        rows.extend(rows_of("nats", &server.address, &mut receivers, load).await);
    }
    let processes = receivers.iter().map(|it| it.0.id()).chain(server.map(NatsServer::id));
    super::run(plan, "Topics, one process for each node", rows, processes.collect()).await
}

async fn rows_of(
    name: &'static str,
    address: &str,
    receivers: &mut Vec<Receiver>,
    load: impl AsyncFn(Shape, &'static [Counter]) -> Load,
) -> Vec<Row> {
    let counters = SHAPES.map(|_| Counter::many(RECEIVERS));
    for number in 0..RECEIVERS {
        let own = counters.iter().map(|row| &row[number]).collect();
        receivers.push(Receiver::start(name, address, number, own));
    }
    let mut rows = Vec::new();
    for (shape, counters) in SHAPES.into_iter().zip(counters).rev() {
        rows.push(Row { work: shape.work, name, load: load(shape, counters).await });
    }
    rows
}

/// Runs a receiver, until the publishing process closes the standard input.
pub(crate) async fn receive(system: &str, address: &str, number: &str) {
    let counters = Counter::many(SHAPES.len());
    let mut subscriptions = Vec::new();
    for (shape, counter) in SHAPES.into_iter().zip(counters) {
        for name in shape.names() {
            subscriptions.extend((0..shape.subscribers).map(|_| (name.clone(), counter)));
        }
    }
    match system {
        "partisan" => partisan::subscribe(address, number, subscriptions).await,
        "zenoh" => zenoh::subscribe(address, subscriptions).await,
        _ => nats::subscribe(address, subscriptions).await,
    }
    println!("subscribed");
    std::thread::spawn(move || report(counters));
    _ = io::copy(&mut io::stdin(), &mut io::sink());
    std::process::exit(0);
}

fn report(counters: &[Counter]) {
    let mut last = Instant::now();
    loop {
        let counts: Vec<u64> = counters.iter().map(Counter::take).collect();
        if counts.iter().any(|count| *count > 0) {
            println!("{}", counts.iter().map(u64::to_string).collect::<Vec<_>>().join(" "));
            last = Instant::now();
        }
        std::thread::park_timeout(if last.elapsed() < REPORT_IDLE { REPORT } else { REPORT_IDLE });
    }
}

/// Returns a function that gives one of these after the other, again and again.
pub(super) fn rotation<T: Sync + 'static>(all: Vec<T>) -> impl Fn() -> &'static T + Copy + Send {
    let all = keep(all);
    let next = keep(AtomicUsize::new(0));
    move || {
        let place = next.load(Ordering::Relaxed);
        next.store(if place + 1 < all.len() { place + 1 } else { 0 }, Ordering::Relaxed);
        &all[place]
    }
}
