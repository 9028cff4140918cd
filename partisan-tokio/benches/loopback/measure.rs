//! The measurements.

use std::sync::Arc;
use std::time::{Duration, Instant};

use partisan_tokio::{Contact, Node, NodeId};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use crate::bare::{Bare, BarePing, Framing};
use crate::harness::runtime;
use crate::harness::usage::{cpu, memory};
use crate::link::{Link, PINGERS, Ping, ping, plain};
use crate::node::{self, Lanes};
use crate::peer::Peer;
use crate::stream::{self, Pipe};
use crate::tls;

/// The parameters of one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell {
    /// The size of the payload in bytes.
    pub(crate) size: usize,
    pub(crate) senders: usize,
    pub(crate) lanes: usize,
    pub(crate) time: Duration,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    /// Messages, ping round trips, or stream bytes per second.
    pub(crate) per_second: f64,
    /// The CPU time for each of them in seconds, of this process and of the peer.
    pub(crate) cpu: [f64; 2],
}

impl Rate {
    fn new(messages: u64, elapsed: Duration, cpu: [Duration; 2]) -> Self {
        let messages = messages.max(1) as f64;
        Self {
            per_second: messages / elapsed.as_secs_f64(),
            cpu: cpu.map(|cpu| cpu.as_secs_f64() / messages),
        }
    }

    pub(crate) fn total_cpu(&self) -> f64 {
        self.cpu[0] + self.cpu[1]
    }
}

/// What transports the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carrier {
    Nodes,
    Bare(Framing),
}

/// Both processes and the connections between them.
pub(crate) struct Bench {
    runtime: Runtime,
    pub(crate) peer: Peer,
    node: Arc<Node>,
    there: NodeId,
    /// Encrypts the bare streams.
    connector: Option<TlsConnector>,
}

impl Bench {
    /// Each process gets a runtime with this many worker threads.
    pub(crate) fn start(threads: usize, encrypted: bool) -> Self {
        let runtime = runtime(threads);
        let mut peer = Peer::spawn(threads, encrypted);
        let (node, there) = runtime.block_on(async {
            let node = node::start("here", encrypted).await;
            let there = node::join(&node, Contact::at(peer.node.clone())).await;
            (Arc::new(node), there)
        });
        let connector = peer.certificate.take().map(tls::connector);
        Self { runtime, peer, node, there, connector }
    }

    fn lanes(&self, channel: Option<&str>) -> Lanes {
        Lanes::new(&self.node, self.there, channel)
    }

    fn wide(&self, lanes: usize) -> Lanes {
        self.lanes((lanes > 1).then_some(node::WIDE))
    }

    fn bare(&self, framing: Framing, cell: Cell) -> (Bare, Vec<BarePing>) {
        let address = (self.peer.bare, self.connector.as_ref());
        let opened = Bare::connect(address, framing, cell.lanes, cell.size);
        let (link, pongs) = self.runtime.block_on(opened).expect("the peer listens");
        let ping = |(lane, pongs)| {
            let link = link.clone();
            BarePing { link, pongs, lane }
        };
        let pings = pongs.into_iter().enumerate().map(ping).collect();
        (link, pings)
    }

    /// All senders send as fast as they can.
    pub(crate) fn one_way(&mut self, carrier: Carrier, cell: Cell) -> Rate {
        match carrier {
            Carrier::Nodes => self.flood(&self.wide(cell.lanes), cell),
            Carrier::Bare(framing) => {
                let (link, _pings) = self.bare(framing, cell);
                self.flood(&link, cell)
            }
        }
    }

    fn flood(&mut self, link: &impl Link, cell: Cell) -> Rate {
        let theirs = self.peer.begin().cpu;
        let ours = cpu();
        let start = Instant::now();
        let until = start + cell.time;
        let mut senders = JoinSet::new();
        let sent = self.runtime.block_on(async {
            for number in 0..cell.senders {
                let mut link = link.clone();
                link.number(number);
                senders.spawn(send_until(link, cell.size, until));
            }
            senders.join_all().await.iter().sum()
        });
        let theirs = self.peer.received(sent).cpu - theirs;
        Rate::new(sent, start.elapsed(), [cpu() - ours, theirs])
    }

    /// One sender writes a stream of bytes as fast as it can.
    pub(crate) fn stream(&mut self, pipe: Pipe, time: Duration) -> Rate {
        let theirs = self.peer.begin().cpu;
        let ours = cpu();
        let start = Instant::now();
        let runtime = &self.runtime;
        let until = start + time;
        let sending = match pipe {
            Pipe::Bare => {
                runtime.spawn(stream::send_bare(self.peer.raw, self.connector.clone(), until))
            }
            _ => runtime.spawn(stream::send(Node::clone(&self.node), self.there, pipe, until)),
        };
        let sent = runtime.block_on(sending).expect("no panic").expect("the peer reads");
        let theirs = self.peer.received(sent).cpu - theirs;
        Rate::new(sent, start.elapsed(), [cpu() - ours, theirs])
    }

    /// Every sender sends a message when the echo of its last one has arrived.
    pub(crate) fn ping_pong(&mut self, carrier: Carrier, cell: Cell) -> Rate {
        match carrier {
            Carrier::Nodes => {
                let lanes = self.wide(cell.lanes);
                let pings = (0..cell.senders).map(|number| lanes.pinger(number));
                self.run_pingers(pings.collect(), cell)
            }
            Carrier::Bare(framing) => {
                let (_link, mut pings) = self.bare(framing, cell);
                pings.truncate(cell.senders);
                self.run_pingers(pings, cell)
            }
        }
    }

    fn run_pingers(&mut self, pings: Vec<impl Ping>, cell: Cell) -> Rate {
        let theirs = self.peer.begin().cpu;
        let ours = cpu();
        let start = Instant::now();
        let until = start + cell.time;
        let mut pingers = JoinSet::new();
        let rounds = self.runtime.block_on(async {
            for (number, ping) in pings.into_iter().enumerate() {
                pingers.spawn(ping_until(ping, cell.size, number, until));
            }
            pingers.join_all().await.iter().map(|rounds| rounds.len() as u64).sum()
        });
        let elapsed = start.elapsed();
        Rate::new(rounds, elapsed, [cpu() - ours, self.peer.used().cpu - theirs])
    }

    /// Measures ping latencies between nodes beside bulk traffic on the default channel.
    pub(crate) fn pings_beside(&mut self, beside: Beside, time: Duration) -> Pings {
        let channel = beside.is_other_channel().then_some(node::OTHER);
        let ping = self.lanes(channel).pinger(0);
        self.pings(ping, self.lanes(None), beside, time)
    }

    /// The same on bare streams.
    pub(crate) fn bare_pings_beside(&mut self, beside: Beside, time: Duration) -> Pings {
        let cell = |lanes| Cell { size: STREAM, senders: 1, lanes, time };
        let (link, mut pings) = self.bare(Framing::ByHand, cell(1));
        let (_other, mut others) = self.bare(Framing::ByHand, cell(1));
        let from = if beside.is_other_channel() { &mut others } else { &mut pings };
        self.pings(from.swap_remove(0), link, beside, time)
    }

    fn pings(&self, ping: impl Ping, link: impl Link, beside: Beside, time: Duration) -> Pings {
        // The stream fills all queues first. Otherwise many fast pings at the start would hide the
        // slow ones.
        let start = Instant::now();
        let until = start + time + time / 4;
        self.runtime.block_on(async {
            let stream = match beside {
                Beside::Idle => None,
                Beside::PacedChannel(rate) => Some(tokio::spawn(send_paced(link, rate, until))),
                _ => Some(tokio::spawn(send_until(link, STREAM, until))),
            };
            tokio::time::sleep(time / 4).await;
            let times = tokio::spawn(ping_until(ping, 64, 0, until)).await;
            let sent = match stream {
                Some(stream) => stream.await.expect("it ends in time"),
                None => 0,
            };
            let bulk_rate = sent as f64 * STREAM as f64 / start.elapsed().as_secs_f64();
            Pings { times: times.expect("it ends in time"), bulk_rate }
        })
    }

    /// Measures the backpressure on a sender whose receiver does not read its mailbox.
    pub(crate) fn stall(&mut self, mailbox: &str, size: usize, timeout: Duration) -> Stall {
        let payload = plain(size);
        let lanes = self.lanes(Some(mailbox)).to(mailbox);
        let here = memory();
        let there = self.peer.used().memory;
        let (mut accepted, mut refused) = (0, 0_u64);
        let mut last = Instant::now();
        let mut peak = here;
        while last.elapsed() < timeout {
            if lanes.try_send(&payload) {
                accepted += 1;
                last = Instant::now();
            } else {
                refused += 1;
                std::thread::sleep(Duration::from_micros(100));
            }
            if accepted % 1024 == 0 {
                peak = peak.max(memory());
            }
        }
        let peak = peak.max(memory());
        let mut waiting = lanes;
        let send = async { tokio::time::timeout(timeout, waiting.send(payload)).await.is_err() };
        let waits = self.runtime.block_on(send);
        let mut other = self.lanes(Some(node::OTHER)).pinger(0);
        let ping = async { tokio::time::timeout(timeout, other.ping(ping(64, 0))).await.is_ok() };
        Stall {
            accepted: accepted * size as u64,
            refused,
            waits,
            other_works: self.runtime.block_on(ping),
            here: peak.saturating_sub(here),
            there: self.peer.used().memory.saturating_sub(there),
        }
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.runtime.block_on(self.node.abort());
    }
}

/// The size in bytes of the messages that saturate a stream.
pub(crate) const STREAM: usize = 64 << 10;

/// The round-trip times of pings, and the bytes per second of the stream beside them.
#[derive(Debug)]
pub(crate) struct Pings {
    pub(crate) times: Vec<Duration>,
    pub(crate) bulk_rate: f64,
}

/// Which channel a ping uses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Beside {
    /// There is no other traffic.
    Idle,
    /// The saturated channel.
    SameChannel,
    /// Another channel.
    OtherChannel,
    /// Another channel, while the bulk traffic is paced to this many bytes per second.
    PacedChannel(f64),
}

impl Beside {
    const fn is_other_channel(self) -> bool {
        matches!(self, Self::OtherChannel | Self::PacedChannel(_))
    }
}

/// The result for a sender whose receiver stalled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stall {
    /// The payload bytes that `try_send` accepted before it kept failing.
    pub(crate) accepted: u64,
    /// How often `try_send` reported a full queue.
    pub(crate) refused: u64,
    /// Whether `send` waited.
    pub(crate) waits: bool,
    /// Whether another channel between the same nodes still worked.
    pub(crate) other_works: bool,
    /// The growth of the resident memory in bytes, at the sender and at the receiver.
    pub(crate) here: u64,
    pub(crate) there: u64,
}

async fn send_until(mut link: impl Link, size: usize, until: Instant) -> u64 {
    let payload = plain(size);
    // Checks the time only after several messages, so that this does not affect the result.
    let step = (4096 / size).max(1);
    let mut sent = 0;
    while Instant::now() < until {
        for _ in 0..step {
            link.send(payload.clone()).await;
        }
        sent += step as u64;
    }
    sent
}

/// Sends `rate` bytes per second. Tokio's timer makes that one burst for each millisecond.
async fn send_paced(mut link: impl Link, rate: f64, until: Instant) -> u64 {
    let payload = plain(STREAM);
    let interval = Duration::from_secs_f64(STREAM as f64 / rate);
    let mut due = Instant::now();
    let mut sent = 0;
    while Instant::now() < until {
        if Instant::now() < due {
            tokio::time::sleep_until(due.into()).await;
        }
        link.send(payload.clone()).await;
        due += interval;
        sent += 1;
    }
    sent
}

async fn ping_until(
    mut pinger: impl Ping,
    size: usize,
    number: usize,
    until: Instant,
) -> Vec<Duration> {
    assert!(number < PINGERS, "the peer knows {PINGERS} pingers");
    let payload = ping(size, number);
    let mut times = Vec::with_capacity(1 << 16);
    let mut start = Instant::now();
    while start < until {
        pinger.ping(payload.clone()).await;
        let end = Instant::now();
        times.push(end - start);
        start = end;
    }
    times
}
