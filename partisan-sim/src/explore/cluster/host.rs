//! The driver of one node in an explored cluster.
//!
//! A [`Node`] cannot be cloned, but it is a pure function of its input events. A host therefore
//! stores the event history, and replays it to rebuild the node for each step. The explorer
//! memoizes steps, so each distinct step is computed only once.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::driver::process_host::{HostEvent, HostOptions, ProcessHost};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::{CloseReason, ConnectionId, OpenError, Tag};
use partisan_proto::wire::StableHasher;
use partisan_proto::{
    Action, Address, Config, Event, Incarnation, Instant, Node, NodeOptions, NodeSpec, Outbox,
};

use super::packet::{Link, Packet, decode};
use super::record::Record;
use super::task::{self, Task};
use crate::draw::node_seed;
use crate::explore::Output;
use crate::network::address;
use crate::run::CustomOverlay;
use crate::world::node_name;

/// The parameters with which a node starts and restarts.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) config: Arc<Config>,
    pub(super) tags: Vec<Tag>,
    pub(super) nodes: usize,
    pub(super) overlay: Option<CustomOverlay>,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct End {
    peer: usize,
    link: Link,
    id: ConnectionId,
    is_open: bool,
}

/// A node's inputs since it started, as a linked list with the newest first.
#[derive(Debug)]
struct History {
    before: Option<Rc<Self>>,
    now: Instant,
    cause: Cause,
}

/// Why a node takes a step.
#[derive(Clone, Debug)]
enum Cause {
    Start,
    Event(Event),
    Task(Task),
}

/// A node with its processes. Each step runs the processes until they are idle, so the node's
/// state alone identifies the result.
struct Running {
    node: Node,
    processes: ProcessHost,
    outbox: Outbox,
}

impl Running {
    /// Handles a cause and runs the processes until they are idle. Passes each action to `observe`.
    fn step(&mut self, now: Instant, cause: Cause, mut observe: impl FnMut(&Action)) {
        let Self { node, processes, outbox } = self;
        let event = match cause {
            Cause::Start => {
                task::spawn(processes);
                None
            }
            Cause::Event(event) => Some(event),
            Cause::Task(task) => task.begin(now, processes),
        };
        if let Some(event) = event {
            processes.handle(node, now, event, outbox);
        }

        loop {
            for action in outbox.actions.drain(..) {
                observe(&action);
                processes.on_action(node, action);
            }
            match processes.poll(now, node) {
                Some(HostEvent::Node(event)) => processes.handle(node, now, event, outbox),
                Some(HostEvent::Ready(process)) => processes.run(now, process),
                Some(HostEvent::Readable(_)) => while processes.receive(task::CLIENT).is_some() {},
                Some(_) => {}
                None => return,
            }
        }
    }
}

/// A node with its driver.
#[derive(Clone, Debug)]
pub struct Host {
    history: Option<Rc<History>>,
    /// A hash of the node's entire state.
    state_hash: u64,
    /// How many times the node has started.
    starts: u32,
    /// The persisted snapshot as of the node's last start, and the current one.
    disk: [Option<Bytes>; 2],
    ends: Vec<End>,
    dialed: u32,
    accepted: u64,
    wake: Option<Instant>,
    pub(super) record: Record,
}

impl Host {
    /// The fields that determine equality. The history is represented by the node's hash.
    fn key(&self) -> impl Hash + Eq + '_ {
        let Self { state_hash, starts, disk, ends, dialed, accepted, wake, record, .. } = self;
        let is_up = self.history.is_some();
        (is_up, state_hash, starts, (disk, ends, dialed, accepted), wake, record)
    }
}

impl PartialEq for Host {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Host {}

impl Hash for Host {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl Host {
    pub(super) fn start(setup: &Setup, out: &mut Output<Packet>) -> Self {
        let mut host = Self {
            history: None,
            state_hash: 0,
            starts: 0,
            disk: [None, None],
            ends: Vec::new(),
            dialed: 0,
            accepted: 0,
            wake: None,
            record: Record::default(),
        };
        host.restart(setup, out);
        host
    }

    pub(super) fn restart(&mut self, setup: &Setup, out: &mut Output<Packet>) {
        self.starts += 1;
        // The snapshot that was persisted last becomes the one that this start loads.
        self.disk[0] = self.disk[1].clone();
        self.history = None;
        let running = self.create(setup, out.me(), out.now());
        self.step(setup, running, Cause::Start, out);
    }

    pub(super) fn crash(&mut self, out: &mut Output<Packet>) {
        for end in self.ends.drain(..) {
            out.send_on(end.link.number(), end.peer, Packet::Closed(end.link));
        }
        self.history = None;
        self.state_hash = 0;
        self.wake = None;
        self.record = Record { crashes: self.record.crashes + 1, ..Record::default() };
    }

    /// Delivers a packet to the node.
    pub(super) fn receive(
        &mut self,
        setup: &Setup,
        from: usize,
        packet: Packet,
        out: &mut Output<Packet>,
    ) {
        let cause = match packet {
            Packet::Do(task) => Some(Cause::Task(task)),
            packet => self.event(from, packet, out).map(Cause::Event),
        };
        if let Some(cause) = cause {
            let running = self.replay(setup, out.me());
            self.step(setup, running, cause, out);
        }
    }

    /// Plays the operating system: turns a packet into a connection event, if it causes one.
    fn event(&mut self, from: usize, packet: Packet, out: &mut Output<Packet>) -> Option<Event> {
        let closed = |connection, reason| Event::Closed { connection, reason };

        Some(match packet {
            Packet::Do(_) => return None,
            Packet::Wake => Event::Wake,
            Packet::Dial(link) => {
                let connection = ConnectionId::accepted(self.accepted);
                self.accepted += 1;
                let link = link.other_end();
                self.ends.push(End { peer: from, link, id: connection, is_open: true });
                out.send_on(link.number(), from, Packet::Accepted(link));
                Event::Accepted { connection }
            }
            Packet::LostDial(link) => {
                let link = link.other_end();
                out.send_on(link.number(), from, Packet::Unanswered(link));
                return None;
            }
            Packet::Accepted(link) => {
                let end = self.end(from, link)?;
                end.is_open = true;
                Event::Opened { connection: end.id }
            }
            Packet::Frame(link, bytes) => {
                let connection = self.end(from, link)?.id;
                Event::Received { connection, frame: decode(&bytes) }
            }
            Packet::Refused(link) => {
                let connection = self.take_end(from, link)?.id;
                Event::OpenFailed { connection, error: OpenError::Refused }
            }
            Packet::Unanswered(link) => {
                let connection = self.take_end(from, link)?.id;
                Event::OpenFailed { connection, error: OpenError::TimedOut }
            }
            Packet::Closed(link) => {
                closed(self.take_end(from, link)?.id, CloseReason::ClosedByPeer)
            }
            Packet::Broken(link) => closed(self.take_end(from, link)?.id, CloseReason::Broken),
            Packet::Lost(link) => {
                let End { link, id: connection, is_open, .. } = self.take_end(from, link)?;
                out.send_on(link.number(), from, Packet::Broken(link));
                // The peer's acceptance was lost, so the dial appears to time out.
                if !is_open {
                    return Some(Event::OpenFailed { connection, error: OpenError::TimedOut });
                }
                closed(connection, CloseReason::Broken)
            }
        })
    }

    /// Finds the local end of a connection, given the peer's `link` for it.
    fn end(&mut self, peer: usize, link: Link) -> Option<&mut End> {
        let link = link.other_end();
        self.ends.iter_mut().find(|end| (end.peer, end.link) == (peer, link))
    }

    fn take_end(&mut self, peer: usize, link: Link) -> Option<End> {
        let end = *self.end(peer, link)?;
        self.ends.retain(|other| *other != end);
        Some(end)
    }

    /// Steps the node and performs its actions, including any events that they cause locally.
    fn step(
        &mut self,
        setup: &Setup,
        mut running: Running,
        cause: Cause,
        out: &mut Output<Packet>,
    ) {
        let mut next = Some(cause);
        let mut events = VecDeque::new();
        while let Some(cause) = next {
            let before = self.history.take();
            let now = out.now();
            self.history = Some(Rc::new(History { before, now, cause: cause.clone() }));
            running
                .step(now, cause, |action| self.perform(setup, action.clone(), &mut events, out));
            next = events.pop_front().map(Cause::Event);
        }

        self.state_hash = state_hash(&running.node);
        self.record.update_views(&running.node, setup.nodes, out);

        let wake = running.outbox.wake_at.map(|(at, _)| at);
        // Replace the pending wake-up timer with the one that the node now requests.
        if wake != self.wake {
            out.cancel(Packet::Wake);
            self.wake = wake;
        }
        if let Some(at) = wake {
            out.cancel(Packet::Wake);
            out.after(at.since(out.now()), Packet::Wake);
        }
    }

    fn perform(
        &mut self,
        setup: &Setup,
        action: Action,
        events: &mut VecDeque<Event>,
        out: &mut Output<Packet>,
    ) {
        match action {
            Action::Open { connection, addresses, .. } => {
                let is_at = |node: &usize| addresses.contains(&address_of(*node));
                let Some(peer) = (0..setup.nodes).find(is_at) else {
                    let error = OpenError::Refused;
                    return events.push_back(Event::OpenFailed { connection, error });
                };

                let link = Link::dialed(self.dialed);
                self.dialed += 1;
                self.ends.push(End { peer, link, id: connection, is_open: false });
                out.send_on(link.number(), peer, Packet::Dial(link));
            }
            Action::Send { connection, frame } => {
                match self.ends.iter().find(|end| end.id == connection) {
                    Some(end) => {
                        let packet = Packet::frame(end.link, &frame);
                        out.send_on(end.link.number(), end.peer, packet);
                    }
                    None => out.fail(format!("sends on {connection:?}, which is not open")),
                }
            }
            Action::Close { connection, .. } => {
                if let Some(place) = self.ends.iter().position(|end| end.id == connection) {
                    let end = self.ends.remove(place);
                    out.send_on(end.link.number(), end.peer, Packet::Closed(end.link));
                }
            }
            Action::Persist(bytes) => self.disk[1] = Some(bytes),
            other => self.record.on_action(other, out),
        }
    }

    /// Rebuilds the node by replaying its history.
    pub(super) fn rebuild_node(&self, setup: &Setup, me: usize) -> Node {
        self.replay(setup, me).node
    }

    /// Rebuilds the running node by replaying its history.
    fn replay(&self, setup: &Setup, me: usize) -> Running {
        let mut history = Vec::new();
        let mut latest = self.history.as_ref();
        while let Some(one) = latest {
            history.push(one);
            latest = one.before.as_ref();
        }

        let start = history.last().expect("a node that runs has started");
        let mut running = self.create(setup, me, start.now);
        for one in history.into_iter().rev() {
            running.step(one.now, one.cause.clone(), |_| {});
        }
        running
    }

    /// Starts the node, from its stored snapshot if there is one.
    fn create(&self, setup: &Setup, me: usize, now: Instant) -> Running {
        let snapshot = self.disk[0].as_ref().and_then(|bytes| Snapshot::decode(bytes).ok());
        let stored = snapshot.as_ref().map(|snapshot| snapshot.incarnation.next());
        let config = &setup.config;
        let tags = setup.tags.clone();
        let spec = NodeSpec::new(node_name(me), vec![address_of(me)], &config.channels, tags);
        let mut options = NodeOptions {
            spec: spec.expect("one address is within the limit"),
            incarnation: stored.unwrap_or_else(|| Incarnation(self.starts.into())),
            seed: node_seed(0, me, self.starts),
            snapshot,
            manager: None,
        };
        let manager = setup.overlay.map(|overlay| (overlay.create)(&options));
        options.manager = manager.transpose().expect("the custom manager starts");

        let mut outbox = Outbox::default();
        let node = Node::start(now, options, config.clone(), &mut outbox);
        let node = node.expect("the configuration is valid");
        let options = HostOptions { returns_unclaimed: true, ..HostOptions::default() };
        Running { processes: ProcessHost::new(now, &node, options), node, outbox }
    }
}

fn address_of(node: usize) -> Address {
    address(node)
}

/// Hashes the entire state of a node, by way of its `Debug` output.
fn state_hash(node: &Node) -> u64 {
    struct Text(StableHasher);
    impl Write for Text {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.write(text.as_bytes());
            Ok(())
        }
    }
    let mut text = Text(StableHasher::default());
    write!(text, "{node:?}").expect("a hasher takes everything");
    text.0.finish()
}
