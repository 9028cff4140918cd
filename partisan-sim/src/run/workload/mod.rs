//! The workload: the operations of the simulated applications, such as joins, sends, broadcasts,
//! leaves and removals.

pub mod deed;
pub(crate) mod processes;
mod relays;
mod sends;
mod worker;

pub(crate) use relays::draw_relays;
pub(crate) use sends::Sends;

pub(crate) use crate::check::payloads::{Notice, Stamp};

use partisan_proto::{ChannelId, Command, Duration, Instant};

use self::deed::{Aim, Deed};
use crate::draw::{Label, Stream};
use crate::world::store::KEYS;
use crate::world::{Operation, World};

/// One operation of an application.
#[doc(alias = "workload operation")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// A node joins another.
    Join {
        /// The joining node.
        node: usize,
        /// The node that it joins through.
        contact: usize,
    },
    /// A node leaves.
    Leave {
        /// The node.
        node: usize,
    },
    /// A node removes another.
    Remove {
        /// The node that removes.
        by: usize,
        /// The node that is removed.
        node: usize,
    },
    /// A node closes its connections to another.
    Disconnect {
        /// The node that disconnects.
        by: usize,
        /// The node that it disconnects from.
        node: usize,
    },
    /// A node sends another a few messages at once.
    Send {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The channel.
        channel: ChannelId,
        /// The ordering key that selects the lane.
        key: Option<u64>,
        /// Whether other nodes may relay the messages.
        relay: bool,
        /// The number of messages.
        count: u32,
    },
    /// A node injects a partition.
    InjectPartition {
        /// The node.
        node: usize,
        /// How many hops the partition spreads.
        ttl: u8,
    },
    /// A node resolves the injected partitions that are active on another node.
    ResolvePartitions {
        /// The node that resolves them.
        by: usize,
        /// The node on which they are active.
        of: usize,
    },
    /// A node broadcasts several messages at once.
    Broadcast {
        /// The node.
        node: usize,
        /// The number of messages.
        count: u32,
    },
    /// The application on a node writes to its [store](crate::world::store) and broadcasts the
    /// entry.
    Write {
        /// The node.
        node: usize,
        /// The key of the store.
        key: u8,
    },
    /// A process performs an operation.
    Deed {
        /// The node of the process.
        node: usize,
        /// Selects one of the running processes of the node.
        process: usize,
        /// The operation. It is boxed because it is larger than the other variants, and a plan may
        /// have millions of sends.
        deed: Box<Deed<Aim>>,
    },
    /// A simulated user of the [application](crate::showcase::applications) performs an operation.
    Use {
        /// The node.
        node: usize,
        /// A random number that selects the operation.
        dice: u64,
    },
    /// A node sends another a few reliable messages. If there are more than two and they have no
    /// label, it also sends two with identical payloads.
    #[doc(alias = "reliable messages")]
    Parcels {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The channel.
        channel: ChannelId,
        /// The ordering key that selects the lane.
        key: Option<u64>,
        /// The number of the label, if the messages are causally ordered.
        label: Option<u8>,
        /// The time until they expire in tenths of a second, if it is not the configured one.
        expires: Option<u8>,
        /// The number of messages.
        count: u8,
    },
    /// A node sends another one long message.
    SendLong {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The minimum length in bytes.
        length: u32,
    },
}

const _: () = assert!(size_of::<Work>() <= 40);

impl Work {
    /// Performs the operation, if its node is live.
    pub fn perform(self, world: &mut World) {
        match self {
            Self::Join { node, contact } => _ = world.join(node, contact),
            Self::Leave { node } => _ = world.leave(node),
            Self::Remove { by, node } => _ = world.remove(by, node),
            Self::Disconnect { by, node } => {
                let node = world.hosts()[node].name().id();
                world.command(by, Command::Disconnect(node));
            }
            Self::SendLong { from, to, length } => {
                let key = None;
                let relay = false;
                let stamp = Stamp::next(world, (from, to), (ChannelId::DEFAULT, key, relay));
                world.send(from, to, ChannelId::DEFAULT, key, stamp.write_long(length as usize));
            }
            Self::Send { from, to, channel, key, relay, count } => {
                for _ in 0..count {
                    let stamp = Stamp::next(world, (from, to), (channel, key, relay));
                    match relay {
                        true => world.relay(from, to, channel, key, stamp.write()),
                        false => world.send(from, to, channel, key, stamp.write()),
                    };
                }
            }
            Self::InjectPartition { node, ttl } => {
                world.command(node, Command::InjectPartition { ttl });
            }
            Self::ResolvePartitions { by, of } => {
                for id in world.partitions(of) {
                    world.command(by, Command::ResolvePartition(id));
                }
            }
            Self::Broadcast { node, count } => {
                for _ in 0..count {
                    let notice = Notice { from: node as u32, number: world.next_message() };
                    world.broadcast(node, notice.write());
                }
            }
            Self::Write { node, key } => _ = world.write(node, key),
            Self::Deed { node, process, deed } => world.perform_operation(node, process, *deed),
            Self::Use { node, dice } => world.use_application(node, dice),
            Self::Parcels { from, to, channel, key, label, expires, count } => {
                let expires = expires.map(|after| Duration::from_millis(100 * u64::from(after)));
                for _ in 0..count {
                    world.send_parcel((from, to), (channel, key), label, expires);
                }
                // Identical payloads test that distinct messages are not mistaken for duplicates.
                if count > 2 && label.is_none() {
                    world.send_identical_pair((from, to), (channel, key), expires);
                }
            }
        }
    }
}

impl World {
    /// Schedules workload operations.
    pub fn plan_work(&mut self, mut work: Vec<(Instant, Work)>) {
        work.sort_by_key(|(at, _)| *at);
        self.plan_in_order(work.into_iter());
    }

    /// Schedules workload operations that are already sorted by time.
    pub(crate) fn plan_in_order(
        &mut self,
        work: impl ExactSizeIterator<Item = (Instant, Work)> + 'static,
    ) {
        let operation = |work: Work| -> Operation { Box::new(|world| work.perform(world)) };
        self.schedule_work(work.map(move |(at, work)| (at, operation(work))));
    }
}

/// How a cluster is formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bootstrap {
    /// All nodes join node 0, one after the other.
    Contact,
    /// Each node joins the previous one, one after the other.
    Chain,
    /// Each node joins a random earlier one, one after the other.
    Random,
    /// All nodes join node 0 at the same time.
    AtOnce,
}

impl Bootstrap {
    /// All ways to form a cluster.
    pub const ALL: [Self; 4] = [Self::Contact, Self::Chain, Self::Random, Self::AtOnce];

    /// Schedules the joins, at intervals of `pause`.
    #[must_use]
    pub fn plan(self, seed: u64, nodes: usize, pause: Duration) -> Vec<(Instant, Work)> {
        let mut stream = Stream::new(seed, Label::Bootstrap, 0);
        let join = |node: usize| {
            let random = stream.below(node);
            let (contact, at) = match self {
                Self::Contact => (0, pause * node as u32),
                Self::Chain => (node - 1, pause * node as u32),
                Self::Random => (random, pause * node as u32),
                Self::AtOnce => (0, Duration::ZERO),
            };
            (Instant::ZERO + at, Work::Join { node, contact })
        };
        (1..nodes).map(join).collect()
    }
}

/// The workload besides the bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Load {
    /// No work.
    None,
    /// Messages from node to node.
    Traffic,
    /// Messages and broadcasts. Sometimes also leaves, removals, joins, disconnections and injected
    /// partitions.
    Churn,
    /// Relayed messages and injected partitions only.
    Relay,
    /// Broadcasts: series from one node, from several or from all nodes, and writes to a replicated
    /// store.
    Broadcast,
    /// Processes that spawn, end, monitor, link, signal and call each other, and reliable messages
    /// with and without causal order. Sometimes also changes of the membership.
    Processes,
    /// Users of a replicated key-value store.
    Kv,
    /// Users of a publish-and-subscribe router.
    Router,
    /// Users of a directory of virtual actors.
    Actors,
    /// Users of a chat room.
    Chat,
    /// Processes that join and leave groups.
    Groups,
    /// Users of caches in front of a database.
    Cache,
    /// Processes that send streams of bytes.
    Streams,
    /// Processes that compete for leases.
    Leases,
}

impl Load {
    /// Whether nodes broadcast.
    #[must_use]
    pub const fn broadcasts(self) -> bool {
        matches!(self, Self::Churn | Self::Broadcast)
    }

    /// Whether nodes join, leave and are removed during the run.
    fn changes(self) -> bool {
        matches!(self, Self::Churn | Self::Processes) || self.application().is_some()
    }

    /// Whether nodes send messages from inbox to inbox.
    const fn sends(self) -> bool {
        matches!(self, Self::Traffic | Self::Churn)
    }
}

/// Generates the workload, except the [`Sends`], for a run with `nodes` nodes and `channels`
/// channels that lasts for `span`.
#[must_use]
pub(crate) fn draw_work(
    seed: u64,
    nodes: usize,
    channels: u8,
    span: Duration,
    load: Load,
) -> Vec<(Instant, Work)> {
    let mut plan = Vec::new();
    if matches!(load, Load::None | Load::Relay) || nodes < 2 {
        return plan;
    }

    if load.broadcasts() {
        draw_broadcasts(&mut plan, seed, nodes, span, load);
    }
    if load.application().is_some() {
        let mut stream = Stream::new(seed, Label::Work, 0);
        // On average one user operation per node and second, and at most 100 per node.
        for _ in 0..nodes * (span.as_secs() as usize).clamp(1, 100) {
            let at = Instant::ZERO + stream.span(Duration::ZERO, span);
            plan.push((at, Work::Use { node: stream.below(nodes), dice: stream.next_u64() }));
        }
    }
    if load == Load::Processes {
        processes::draw_processes(&mut plan, seed, (nodes, channels), span);
    }

    let mut stream = Stream::new(seed, Label::Work, 1);
    // Two of three runs also change the membership, up to about once every 5 s.
    if load.changes() && !stream.one_in(3) {
        for _ in 0..1 + stream.below(1 + (span.as_secs() / 5) as usize) {
            let at = Instant::ZERO + stream.span(Duration::ZERO, span);
            plan.push((at, draw_change(&mut stream, nodes)));
        }
    }

    plan.sort_by_key(|(at, _)| *at);
    plan
}

/// Generates bursts of broadcasts. The senders are one node, some nodes or all nodes.
fn draw_broadcasts(
    plan: &mut Vec<(Instant, Work)>,
    seed: u64,
    nodes: usize,
    span: Duration,
    load: Load,
) {
    let mut stream = Stream::new(seed, Label::Work, 2);
    let roots = match stream.below(3) {
        0 => 1,
        1 => 1 + nodes / 3,
        _ => nodes,
    };
    let first = stream.below(nodes);

    let max_bursts = if load == Load::Broadcast { 10 } else { 4 };
    for _ in 0..1 + stream.below(max_bursts) {
        let begin = stream.span(Duration::ZERO, span);
        let pause = stream.span(Duration::from_millis(1), Duration::from_secs(3));
        for number in 0..1 + stream.below(20) as u32 {
            let at = Instant::ZERO + begin + pause * number;
            // Broadcasts after the end of the run are left out.
            if at < Instant::ZERO + span {
                let node = (first + stream.below(roots)) % nodes;
                plan.push((at, draw_broadcast(&mut stream, node)));
            }
        }
    }
}

fn draw_broadcast(stream: &mut Stream, node: usize) -> Work {
    match stream.one_in(3) {
        true => Work::Write { node, key: stream.below(usize::from(KEYS)) as u8 },
        false => {
            // A count of 12 gives enough consecutive messages to be announced as one range.
            let count = [1, 2, 3, 12][stream.below(4)];
            Work::Broadcast { node, count }
        }
    }
}

fn draw_pair(stream: &mut Stream, nodes: usize) -> (usize, usize) {
    let node = stream.below(nodes);
    (node, (node + 1 + stream.below(nodes - 1)) % nodes)
}

fn draw_change(stream: &mut Stream, nodes: usize) -> Work {
    let (node, other) = draw_pair(stream, nodes);
    match stream.below(8) {
        0 | 1 => Work::Leave { node },
        2 | 3 => Work::Remove { by: other, node },
        4 => Work::Disconnect { by: other, node },
        _ => Work::Join { node, contact: other },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_workloads_include_membership_changes() {
        for load in [Load::Kv, Load::Router, Load::Actors, Load::Chat] {
            let drawn = |wanted: fn(&Work) -> bool| {
                let plan = |seed| draw_work(seed, 5, 2, Duration::from_secs(60), load);
                (0..20).flat_map(plan).any(|(_, work)| wanted(&work))
            };
            assert!(drawn(|work| matches!(work, Work::Use { .. })), "{load:?}");
            assert!(drawn(|work| matches!(work, Work::Leave { .. })), "{load:?}");
            assert!(drawn(|work| matches!(work, Work::Remove { .. })), "{load:?}");
            assert!(drawn(|work| matches!(work, Work::Join { .. })), "{load:?}");
        }
    }

    #[test]
    fn broadcasts_are_drawn_from_one_from_some_and_from_all_nodes() {
        let span = Duration::from_secs(60);
        let roots = |seed| {
            let work = draw_work(seed, 9, 2, span, Load::Broadcast);
            let node = |work: &Work| match work {
                Work::Broadcast { node, .. } | Work::Write { node, .. } => *node,
                other => panic!("{other:?}"),
            };
            let nodes = work.iter().map(|(_, work)| node(work));
            nodes.collect::<std::collections::BTreeSet<_>>().len()
        };

        let counts: Vec<_> = (0..60).map(roots).collect();
        let some = |min, max| counts.iter().any(|count| (min..=max).contains(count));
        assert!(some(1, 1) && some(3, 4) && some(8, 9), "{counts:?}");
    }
}
