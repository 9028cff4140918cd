//! Compares reliable and compressed messages with plain ones.
//!
//! Each sender sends its next message when the previous one is queued (plain) or acknowledged.
//! Plain messages count only on arrival, so that filling a queue does not count as throughput.
//!
//! In the pipelined rows, each sender instead keeps many messages in flight with `Node::begin_reliable`, and awaits the
//! acknowledgment of each later.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use partisan_proto::types::Compression;
use partisan_proto::{ChannelOptions, SendReliable};
use partisan_tokio::messaging::{LabelId, LabelName};
use partisan_tokio::settings::{ChannelName, Channels, Config};
use partisan_tokio::{Mailbox, Node, SendOptions};
use tokio::task::JoinSet;

use crate::harness::{Plan, Table, figure, text};
use crate::{Bench, SIZES};

const COMPRESSED: &str = "compressed";

/// How a message is sent.
#[derive(Clone, Copy, Debug)]
enum Mode {
    Plain,
    Compressed,
    Acknowledged,
    Causal,
    /// Acknowledged and pipelined, with up to 1,000 messages in flight per sender.
    Handles,
    /// As `Handles`, in causal order.
    CausalHandles,
}

impl Mode {
    /// How many messages to send per clock read. A read costs a fifth of a plain send, but is
    /// negligible compared with a round trip.
    const fn sends_per_clock_read(self) -> u64 {
        if matches!(self, Self::Acknowledged | Self::Causal) { 1 } else { 16 }
    }

    fn label(self) -> Option<LabelId> {
        matches!(self, Self::Causal | Self::CausalHandles).then(|| LabelId::of(&label()))
    }
}

/// The columns of the table. The first one is the baseline.
const ALL: [(&str, Mode); 6] = [
    ("plain", Mode::Plain),
    ("compressed", Mode::Compressed),
    ("acknowledged", Mode::Acknowledged),
    ("causal", Mode::Causal),
    ("handles", Mode::Handles),
    ("causal handles", Mode::CausalHandles),
];

/// How many messages of this size each sender keeps in flight.
fn max_in_flight(senders: usize, size: usize) -> usize {
    // The total must stay below `delivery.max_outstanding` and `max_outstanding_bytes`.
    ((32 << 20) / size).min(1 << 15).div_ceil(senders).min(1_000)
}

/// The configuration of both nodes.
pub(crate) fn config(lanes: u8) -> Config {
    let channel = |name, compression| {
        let name = ChannelName::new(name).expect("a legal name");
        (name, ChannelOptions { compression, ..ChannelOptions::lanes(lanes) })
    };
    let channels =
        [channel("default", Compression::default()), channel(COMPRESSED, Compression::Lz4)];
    let channels = Channels::new(channels).expect("legal channels");
    let mut config = Config { channels, ..Config::default() };
    config.delivery.labels = vec![label()];
    config
}

fn label() -> LabelName {
    LabelName::new("bench").expect("a legal name")
}

/// Counts the messages that arrive at a node.
pub(crate) async fn count(mut inbox: Mailbox, arrived: Arc<AtomicU64>) {
    while inbox.recv().await.is_some() {
        arrived.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) fn deliveries(plan: &Plan, bench: &Bench) {
    let mut table = Table::start("Messages a second; ratios are to plain ones");
    for size in plan.arguments.series("--size", &SIZES) {
        for senders in plan.arguments.series("--callers", &[1, 16, 256]) {
            let rounds =
                plan.measure(|| ALL.map(|(_, mode)| rate(plan, bench, mode, senders, size)));
            let mut cells = vec![figure("bytes", 0, size), figure("senders", 0, senders)];
            for (column, (name, _)) in ALL.iter().enumerate() {
                let rate = rounds.median(|round| round[column]);
                let ratio = rounds.median(|round| round[column] / round[0]);
                cells.push(text(name, 14, format!("{rate:.0} {ratio:.2}")));
            }
            table.row(&cells);
        }
    }
}

/// Measures the throughput, in messages received per second.
fn rate(plan: &Plan, bench: &Bench, mode: Mode, senders: usize, size: usize) -> f64 {
    let began = Instant::now();
    let before = bench.arrived.load(Ordering::Relaxed);
    let until = began + plan.time;
    let sent: u64 = bench.here.block_on(async {
        let mut running = JoinSet::new();
        for _ in 0..senders {
            let client = bench.client.clone();
            let to = bench.server.id();
            // About as compressible as text.
            let payload: Bytes = (0..size).map(|at| b"plain words "[at % 12]).collect();
            running.spawn(async move {
                let message =
                    SendReliable { label: mode.label(), ..SendReliable::new(to, payload) };
                let mut sent = 0_u64;
                let mut in_flight = VecDeque::new();
                let window = max_in_flight(senders, size);
                while !sent.is_multiple_of(mode.sends_per_clock_read()) || Instant::now() < until {
                    if let Mode::Handles | Mode::CausalHandles = mode {
                        let message = message.clone();
                        in_flight.push_back(client.begin_reliable(message).await.expect("runs"));
                        if in_flight.len() == window {
                            in_flight.pop_front().expect("it is full").await.expect("arrives");
                        }
                    } else {
                        send(&client, mode, &message).await;
                    }
                    sent += 1;
                }
                for delivery in in_flight {
                    delivery.await.expect("arrives");
                }
                sent
            });
        }
        running.join_all().await.into_iter().sum()
    });
    while bench.arrived.load(Ordering::Relaxed) < before + sent {
        std::thread::sleep(Duration::from_micros(100));
    }
    sent as f64 / began.elapsed().as_secs_f64()
}

async fn send(client: &Node, mode: Mode, message: &SendReliable) {
    let plain = SendOptions::default();
    let options = match mode {
        Mode::Plain => plain,
        Mode::Compressed => plain.channel(client.channel(COMPRESSED).expect("configured")),
        _ => return client.send_reliable(message.clone()).await.expect("acknowledged"),
    };
    client.send_bytes(message.to, message.payload.clone(), &options).await.expect("connected");
}
