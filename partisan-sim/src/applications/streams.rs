//! The workload for streams ([`streams`](partisan_proto::processes::streams) in `partisan-proto`):
//! processes that stream data to an acceptor on each node, and checks of the guarantees.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use partisan_proto::interface::Lane;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, MAX_PIECE, OutgoingStream, Piece, Progress, Receipt, StreamWindow,
    WINDOW, opening_header,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{Failure, ReplyTo, Target, read_whole, write_whole};
use partisan_proto::{Duration, ExitReason, NodeId, ProcessId, ProcessName, Signal};
use serde::{Deserialize, Serialize};

use super::{Application, broken, process, process_name};
use crate::check::{Violation, ViolationKind};
use crate::world::World;

/// How long a sender waits for its stream to be accepted.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long both sides may take to detect the end of a stream after all faults have healed.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(120);

/// Streams under test.
#[derive(Debug, Default)]
pub struct Trial(Ledger);

/// The outcomes of all streams, shared by the processes of all nodes.
#[derive(Clone, Debug, Default)]
struct Ledger(Arc<Mutex<OrderedMap<u64, Record>>>);

/// The outcome of one stream.
#[derive(Debug, Default)]
struct Record {
    sender: Option<ProcessId>,
    receiver: Option<ProcessId>,
    /// How the stream ended for its sender.
    sent: Option<Progress>,
    /// Whether the receiver got all bytes, once the stream has ended for it.
    received: Option<bool>,
    /// The offset of the first corrupted byte.
    wrong: Option<u64>,
}

impl Ledger {
    fn update<T>(&self, stream: u64, change: impl FnOnce(&mut Record) -> T) -> T {
        let mut records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(records.entry(stream).or_default())
    }

    fn find<T>(&self, wanted: impl Fn(u64, &Record) -> Option<T>) -> Option<T> {
        let records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        records.iter().find_map(|(stream, record)| wanted(*stream, record))
    }

    fn len(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }
}

/// The header of a stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct StreamParams {
    stream: u64,
    length: u64,
    /// How long the receiver takes for each piece.
    pause: Duration,
}

impl StreamParams {
    /// Consecutive streams cycle through a narrow, the default and a wide window.
    fn window(&self) -> StreamWindow {
        let pieces = [1, WINDOW, 4 * WINDOW][(self.stream % 3) as usize];
        StreamWindow::new(pieces * MAX_PIECE).expect("within the limits")
    }

    /// The size of a chunk in bytes, chosen so that the longest streams exceed their window.
    fn chunk_size(&self) -> u64 {
        (40_000 / self.window().pieces() as u64).min(5_000)
    }
}

/// The byte of a stream at this offset.
const fn byte(stream: u64, offset: u64) -> u8 {
    (stream ^ offset ^ (offset >> 8)) as u8
}

/// The name of the acceptor on each node.
fn acceptor_name() -> ProcessName {
    process_name("depot")
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        let ledger = self.0.clone();
        world.set_program(Rc::new(move |_, _| {
            vec![process(acceptor_name(), Acceptor(ledger.clone()))]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        // Different digits of `random` select the receiver, the length and the receiver's speed.
        let to = (random % world.hosts().len() as u64) as usize;
        let random = random / 64;
        let id = world.hosts()[to].name().id();
        let length = [0, 1, 3_000, 60_000][random as usize % 4] + random / 4 % 1_000;
        let pause = Duration::from_millis([0, 0, 10, 500][random as usize / 16 % 4]);
        // One sender in five exits halfway, without closing its stream.
        let exit_offset = (random / 64).is_multiple_of(5).then_some(length / 2);
        self.begin(world, (node, id), (length, pause), exit_offset);
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        self.await_completion(world);
        let live: Vec<usize> = world.live().collect();
        for (from, to) in live.iter().flat_map(|from| live.iter().map(|to| (*from, *to))) {
            if world.violations().is_empty() {
                self.check_reachable(world, from, to);
            }
        }
    }
}

impl Trial {
    /// Checks that a stream between two connected nodes succeeds. It retries, because overlays may
    /// disconnect neighbors even without faults.
    fn check_reachable(&self, world: &mut World, from: usize, to: usize) {
        let mut end = None;
        for _ in 0..5 {
            if !world.is_connected(from, to) || !world.is_connected(to, from) {
                return;
            }

            let id = world.hosts()[to].name().id();
            let length = 50_000;
            let pause = Duration::ZERO;
            let exit_offset = None;
            let stream = self.begin(world, (from, id), (length, pause), exit_offset);
            self.await_completion(world);
            end = self.0.update(stream, |record| record.sent.clone());
            if end == Some(Progress::Confirmed) {
                return;
            }
        }
        broken(world, from, format!("streams to node {to} fail; the last one ended with {end:?}"));
    }

    /// Starts a process that sends a stream. Returns the number of the stream.
    fn begin(
        &self,
        world: &mut World,
        (node, to): (usize, NodeId),
        (length, pause): (u64, Duration),
        exit_offset: Option<u64>,
    ) -> u64 {
        let params = StreamParams { stream: self.0.len(), length, pause };
        let ledger = self.0.clone();
        let sender = Sender {
            params,
            to: (to, acceptor_name()).into(),
            sent: 0,
            exit_offset,
            stream: None,
            ledger,
        };
        let sender = world.spawn(node, sender);
        self.0.update(params.stream, |record| record.sender = sender);
        params.stream
    }

    /// Waits until every live sender and receiver knows the outcome of its stream. Reports a
    /// violation on timeout, on corrupted data, or if an incomplete stream was confirmed.
    fn await_completion(&self, world: &mut World) {
        // Finds a live process that does not know the outcome yet, and returns its node.
        let find_pending = |world: &World| {
            let node_if_alive = |process: Option<ProcessId>| {
                let process = process?;
                let node = world.number(process.node)?;
                world.processes(node).contains(&process).then_some(node)
            };
            self.0.find(|stream, record| {
                let sender = node_if_alive(record.sender).filter(|_| record.sent.is_none());
                let receiver = node_if_alive(record.receiver).filter(|_| record.received.is_none());
                sender.or(receiver).map(|node| (node, format!("stream {stream}: {record:?}")))
            })
        };

        // Let newly spawned processes start.
        world.run_for(Duration::from_secs(1));
        let end = world.now() + COMPLETION_TIMEOUT;
        while let Some((node, text)) = find_pending(world) {
            if world.now() >= end {
                let kind = ViolationKind::Undelivered;
                return world.report(Violation::new(kind, world.now(), Some(node), text));
            }
            world.run_for(Duration::from_secs(1));
        }

        let violation = self.0.find(|stream, record| {
            let confirmed = record.sent == Some(Progress::Confirmed);
            let is_violation =
                record.wrong.is_some() || (confirmed && record.received != Some(true));
            is_violation.then(|| format!("stream {stream}: {record:?}"))
        });
        if let Some(text) = violation {
            broken(world, 0, text);
        }
    }
}

/// Sends one stream.
#[derive(Debug)]
struct Sender {
    params: StreamParams,
    to: Target,
    sent: u64,
    /// The offset at which this process exits without closing the stream.
    exit_offset: Option<u64>,
    stream: Option<OutgoingStream>,
    ledger: Ledger,
}

impl Sender {
    /// Sends chunks until the stream's window is full.
    fn fill(&mut self, cx: &mut ActorContext<'_>) {
        while let Some(stream) = &mut self.stream
            && stream.room() > 0
        {
            if self.exit_offset.is_some_and(|offset| self.sent >= offset) {
                return cx.end(ExitReason::Normal);
            }
            let end = self.params.length.min(self.sent + self.params.chunk_size());
            let data: Vec<u8> =
                (self.sent..end).map(|offset| byte(self.params.stream, offset)).collect();
            let mut chunk = Piece::default();
            self.sent += chunk.add(&data) as u64;
            if stream.send(cx, chunk).is_err() {
                return;
            }
        }
    }
}

impl Actor for Sender {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let header = write_whole(&self.params).expect("plain numbers can be written");
        let to = self.to.clone();
        self.stream =
            Some(OutgoingStream::open(cx, to, &header, Lane::default(), Some(CALL_TIMEOUT)));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let (Some(stream), Input::Signal(signal)) = (&mut self.stream, input) else { return };
        match stream.handle(cx, &signal) {
            Some(Progress::Continues) => self.fill(cx),
            Some(end) => {
                self.ledger.update(self.params.stream, |record| record.sent = Some(end));
                cx.end(ExitReason::Normal);
            }
            None => {}
        }
    }
}

/// Starts a receiver for each stream.
#[derive(Debug)]
struct Acceptor(Ledger);

impl Actor for Acceptor {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Input::Request { reply_to, payload } = input else { return };
        match opening_header(&payload).map(|header| read_whole::<StreamParams>(&header)) {
            Some(Ok(params)) => {
                let ledger = self.0.clone();
                let in_progress = VecDeque::new();
                let receiver = Receiver {
                    params,
                    opening: reply_to,
                    received: 0,
                    stream: None,
                    in_progress,
                    ledger,
                };
                cx.spawn(Box::new(receiver));
            }
            _ => cx.reply(reply_to, Err(Failure::NotUnderstood)),
        }
    }
}

/// Receives one stream.
#[derive(Debug)]
struct Receiver {
    params: StreamParams,
    opening: ReplyTo,
    received: u64,
    stream: Option<IncomingStream>,
    /// The receipts of the pieces still being processed, each with whether it ends the stream.
    in_progress: VecDeque<(Receipt, bool)>,
    ledger: Ledger,
}

impl Receiver {
    /// Compares the next bytes with the expected ones, and records the first wrong offset.
    fn check(&mut self, bytes: &Bytes) {
        for got in bytes {
            if *got != byte(self.params.stream, self.received) {
                let offset = self.received;
                self.ledger
                    .update(self.params.stream, |record| *record.wrong.get_or_insert(offset));
            }
            self.received += 1;
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, input: &Input) {
        if let Input::Signal(Signal::Timer { .. }) = input
            && let Some((receipt, is_last)) = self.in_progress.pop_front()
        {
            receipt.give(cx);
            if is_last {
                self.end(cx, self.received == self.params.length);
            }
        }
    }

    fn end(&self, cx: &mut ActorContext<'_>, is_complete: bool) {
        self.ledger.update(self.params.stream, |record| record.received = Some(is_complete));
        cx.end(ExitReason::Normal);
    }
}

impl Actor for Receiver {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.stream = Some(IncomingStream::accept_with(cx, self.opening, self.params.window()));
        self.ledger.update(self.params.stream, |record| record.receiver = Some(cx.me()));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Some(stream) = &mut self.stream else { return };
        let (receipt, is_last) = match stream.handle(cx, &input) {
            Some(Arrival::Piece(bytes, receipt)) => {
                self.check(&bytes);
                (receipt, false)
            }
            Some(Arrival::End(receipt)) => (receipt, true),
            Some(Arrival::Lost(_)) => {
                let is_complete = false;
                return self.end(cx, is_complete);
            }
            Some(Arrival::Refused) => return,
            None => return self.on_timer(cx, &input),
        };
        self.in_progress.push_back((receipt, is_last));
        // Simulate processing time: `on_timer` acknowledges the chunk after the delay.
        cx.send_after(self.params.pause, cx.me(), Bytes::new());
    }
}
