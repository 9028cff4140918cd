//! The process workload: random process operations and reliable messages.

use std::rc::Rc;

use bytes::Bytes;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Actor;
use partisan_proto::types::{Failure, LabelId, LabelName, Reference, Target, Ticket};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, Duration, Instant, ProcessId, Send, SendReliable};

use super::deed::{Aim, Deed, Parcel, Said, answer_to, draw_operation, name};
use super::worker::{Worker, function_name};
use super::{Work, draw_pair};
use crate::check::processes::said::EQUAL;
use crate::draw::{Label, Stream, mix};
use crate::world::World;

/// The labels of causal messages.
const LABELS: [&str; 3] = ["red", "green", "blue"];
/// How many processes each node starts with.
const INITIAL_PROCESSES: u8 = 3;
/// How many of the processes that ever ran on a node the workload remembers.
const MAX_SEEN_PROCESSES: usize = 64;

/// The labels of causal messages, for the configuration.
///
/// # Panics
/// Never: the names are valid.
#[must_use]
pub fn labels() -> Vec<LabelName> {
    LABELS.iter().map(|text| LabelName::new(text).expect("the name is valid")).collect()
}

fn label(number: u8) -> Option<LabelId> {
    labels().get(usize::from(number)).map(LabelId::of)
}

/// Makes the nodes of a world start with processes and run a function.
pub fn prepare(world: &mut World) {
    world.register_function(function_name(), Rc::new(run_function));
    world.set_program(Rc::new(|_, _| (0..INITIAL_PROCESSES).map(initial_process).collect()));
}

fn initial_process(number: u8) -> (Box<dyn Actor>, SpawnOptions) {
    let trap_exit = number != 0;
    let options = SpawnOptions { name: Some(name(number)), trap_exit, ..SpawnOptions::default() };
    (Box::new(Worker::default()), options)
}

/// Replies as the processes do, after a delay that is derived from the request.
fn run_function(question: &Bytes) -> (Duration, Result<Bytes, Failure>) {
    let random = question.iter().fold(0, |random, byte| mix(random ^ u64::from(*byte)));
    (Duration::from_millis(random % 3_000), Ok(answer_to(question)))
}

impl World {
    /// Makes the process that `pick` selects perform an operation. Also spawns a process if the
    /// node has too few.
    pub(crate) fn perform_operation(&mut self, node: usize, pick: usize, deed: Deed<Aim>) {
        if self.hosts()[node].node().is_none() {
            return;
        }
        let running = self.processes(node);
        if running.len() < usize::from(INITIAL_PROCESSES) {
            let options =
                SpawnOptions { trap_exit: pick.is_multiple_of(2), ..SpawnOptions::default() };
            self.spawn_with(node, Box::new(Worker::default()), options);
        }
        if running.is_empty() {
            return;
        }
        self.perform_on(running[pick % running.len()], deed);
    }

    /// Makes a workload process perform an operation.
    pub(crate) fn perform_on(&mut self, process: ProcessId, deed: Deed<Aim>) {
        if let Some(node) = self.number(process.node)
            && let Some(deed) = deed.about(|aim| self.find(&aim))
        {
            self.send_to_process(node, process, &Said::Do(deed));
        }
    }

    /// Sends a message from a node to one of its own processes.
    fn send_to_process(&mut self, node: usize, process: ProcessId, said: &Said) {
        let destination = Destination::of(&Target::Process(process));
        let to = process.node;
        let channel = ChannelId::DEFAULT;
        let payload = said.write();
        let send = Send { to, channel, key: None, destination, relay: false, payload };
        self.command(node, Command::Send(send));
    }

    /// Resolves an operation's target. Returns `None` if there is no such process.
    fn find(&mut self, aim: &Aim) -> Option<Reference> {
        match aim {
            Aim::Name { node, name: number } => {
                let node = self.hosts()[*node].name().id();
                Some(Reference::Name { node, name: name(*number) })
            }
            Aim::Process { node, pick, former } => {
                let running = self.processes(*node);
                let seen_processes = self.seen_processes.entry(*node).or_default();
                for process in &running {
                    if !seen_processes.contains(process) {
                        seen_processes.push_back(*process);
                    }
                }
                while seen_processes.len() > MAX_SEEN_PROCESSES {
                    seen_processes.pop_front();
                }

                // Choose among the exited processes too if the operation asks for it, or none runs.
                let candidates = if *former || running.is_empty() {
                    &*seen_processes.make_contiguous()
                } else {
                    &running
                };
                (!candidates.is_empty())
                    .then(|| Reference::Process(candidates[pick % candidates.len()]))
            }
        }
    }

    /// Sends a reliable message from a live node to another.
    ///
    /// Among messages without a label, those with an odd key request FIFO order, and one in three
    /// is sent twice with the same ID to exercise deduplication.
    #[doc(alias = "send_reliable")]
    pub(crate) fn send_parcel(
        &mut self,
        (from, to): (usize, usize),
        (channel, key): (ChannelId, Option<u64>),
        label_number: Option<u8>,
        expires: Option<Duration>,
    ) -> Ticket {
        let number = self.next_message();
        let life = self.hosts()[from].starts();
        let label = label_number;
        // A message without a label is ordered if its key is odd.
        let odd_key = key.filter(|key| label.is_none() && !key.is_multiple_of(2));
        let order = odd_key.map(|key| (channel.0, key));
        let parcel = Parcel { from: from as u32, life, to: to as u32, label, order, number };
        let payload = Said::Parcel(parcel).write();

        let to = self.hosts()[to].name().id();
        let destination = Destination::Inbox;
        let label = label_number.and_then(self::label);
        // Half of the messages without a causal label may be relayed.
        let relay = label.is_none() && number.is_multiple_of(2);
        let ordered = order.is_some();
        let is_sent_twice = label.is_none() && number.is_multiple_of(3);
        let id = is_sent_twice.then_some(number.into());
        let send = SendReliable {
            channel,
            key,
            destination,
            expires,
            relay,
            label,
            ordered,
            id,
            ..SendReliable::new(to, payload)
        };

        if is_sent_twice {
            self.command(from, Command::SendReliable(Box::new(send.clone())));
        }
        self.command(from, Command::SendReliable(Box::new(send)))
    }

    /// Sends two identical reliable messages. Both must be delivered.
    pub(super) fn send_identical_pair(
        &mut self,
        (from, to): (usize, usize),
        (channel, key): (ChannelId, Option<u64>),
        expires: Option<Duration>,
    ) {
        let to = self.hosts()[to].name().id();
        let send = SendReliable { channel, key, expires, ..SendReliable::new(to, EQUAL) };
        for _ in 0..2 {
            self.command(from, Command::SendReliable(Box::new(send.clone())));
        }
    }
}

/// Generates the process operations and the reliable messages.
pub(super) fn draw_processes(
    plan: &mut Vec<(Instant, Work)>,
    seed: u64,
    (nodes, channels): (usize, u8),
    span: Duration,
) {
    let mut stream = Stream::new(seed, Label::Work, 3);
    let seconds = (span.as_secs() as usize).clamp(1, 100);
    for _ in 0..nodes * seconds * 2 {
        let at = Instant::ZERO + stream.span(Duration::ZERO, span);
        let node = stream.below(nodes);
        let process = stream.below(64);
        let deed = draw_operation(&mut stream, nodes, channels);
        plan.push((at, Work::Deed { node, process, deed: Box::new(deed) }));
    }

    // The message rate is random too, so that causal messages have many or few dependencies.
    let max = 1 + stream.below(3);
    for _ in 0..nodes * seconds * max / 2 {
        let at = Instant::ZERO + stream.span(Duration::ZERO, span);
        let (from, to) = draw_pair(&mut stream, nodes);
        // Channel 0 is skipped, because it is the membership channel.
        let channel = ChannelId(1 + stream.below(usize::from(channels) - 1) as u8);
        let key = (!stream.one_in(3)).then(|| stream.below(4) as u64);
        let label = (!stream.one_in(3)).then(|| stream.below(LABELS.len()) as u8);
        // Some messages expire before any reply can arrive, some while a fault lasts.
        let expires = stream.one_in(4).then(|| stream.below(100) as u8);
        let count = 1 + stream.below(3) as u8;
        plan.push((at, Work::Parcels { from, to, channel, key, label, expires, count }));
    }
}
