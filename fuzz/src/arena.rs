//! Two nodes and a network that a script controls. The script also forges events.

use std::collections::VecDeque;
use std::sync::Arc;

use arbitrary::Arbitrary;
use partisan_proto::types::{CloseReason, ConnectionId, OpenError, Ticket};
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Command, Config, Contact, Duration, Event, Instant};

use crate::settings::{Settings, hide_default};
use crate::watch::{Watched, address, config, manager, tags};

const MAX_STEPS: usize = 300;
const MAX_WAKES: usize = 10_000;

/// A script, as the fuzzer generates it.
#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    secret: bool,
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
}

impl Script {
    fn config(&self) -> Config {
        let mut config = Config::clone(&config(self.secret));
        config.processes.hold_until_started = self.steps.iter().any(Step::is_of_startup);
        config
    }
}

#[derive(Debug, Arbitrary)]
enum Step {
    /// Time passes, in milliseconds. The nodes are woken when they ask for it.
    Wait(u16),
    /// The clock jumps by this many days, as after a suspend. `u16::MAX` jumps to
    /// `Instant::FAR_FUTURE`.
    Sleep(u16),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    /// One node joins through the other.
    Join(bool),
    /// One end of a link gets the first frame in its queue.
    Deliver(u8),
    /// A dial fails.
    FailDial(u8),
    /// A link breaks.
    Cut(u8),
    /// A node receives a forged event.
    Forge(bool, #[arbitrary(with = crate::events::decode)] Event),
}

impl Step {
    /// Whether the step has an effect only on a node that holds messages during its startup.
    const fn is_of_startup(&self) -> bool {
        use Event::{FunctionRegistered, MailboxOpened, StartupFinished};
        matches!(
            self,
            Self::Forge(_, MailboxOpened { .. } | FunctionRegistered { .. } | StartupFinished)
        )
    }
}

/// The final states and all actions of both nodes. Two runs of a script must have equal outcomes.
#[derive(Debug, PartialEq)]
pub(crate) struct Outcome {
    fingerprints: [u64; 2],
    actions: Vec<(usize, Action)>,
}

/// Runs the script. Panics if a node violates an invariant.
pub(crate) fn run(script: &Script) -> Outcome {
    let config = Arc::new(script.config());
    let start = |name, port| Watched::start_as(name, port, config.clone(), Vec::new());
    play(script, [start("a", 1), start("b", 2)])
}

/// As [`run`], with the manager that `number` selects.
pub(crate) fn run_managed(number: u8, script: &Script) -> Outcome {
    let (manager, roles) = manager(number);
    let config = Arc::new(Config { manager, ..script.config() });
    let start = |which: usize, name, port| {
        Watched::start_as(name, port, config.clone(), tags(roles[which]))
    };
    play(script, [start(0, "a", 1), start(1, "b", 2)])
}

/// As [`run`], with settings from the fuzzer.
pub(crate) fn run_with(settings: &Settings, script: &Script) -> Outcome {
    play_with(script, settings.start(), settings.hides_default())
}

pub(crate) fn play(script: &Script, nodes: [(Watched, Vec<Action>); 2]) -> Outcome {
    play_with(script, nodes, false)
}

fn play_with(script: &Script, nodes: [(Watched, Vec<Action>); 2], hides_default: bool) -> Outcome {
    let mut arena = Arena::new(nodes);
    arena.hides_default = hides_default;
    for step in script.steps.iter().take(MAX_STEPS) {
        arena.step(step);
    }
    arena.end()
}

#[derive(Debug)]
enum Item {
    Frame(Frame),
    Closed,
}

/// One direction of a link, with the frames in flight to one node.
#[derive(Debug)]
struct Lane {
    to: usize,
    connection: ConnectionId,
    from: (usize, ConnectionId),
    queue: VecDeque<Item>,
}

/// The two nodes, and the frames in flight between them.
pub(crate) struct Arena {
    now: Instant,
    pub(crate) nodes: [Watched; 2],
    dials: VecDeque<(usize, ConnectionId)>,
    lanes: Vec<Lane>,
    /// Whether to rewrite handshakes so that each node's peer seems to lack the default channel.
    hides_default: bool,
    /// All actions so far, each with the node that it came from.
    pub(crate) actions: Vec<(usize, Action)>,
}

impl Arena {
    pub(crate) fn new([(a, first), (b, second)]: [(Watched, Vec<Action>); 2]) -> Self {
        let mut arena = Self {
            now: Instant::ZERO,
            nodes: [a, b],
            dials: VecDeque::new(),
            lanes: Vec::new(),
            hides_default: false,
            actions: Vec::new(),
        };
        arena.perform(0, first);
        arena.perform(1, second);
        arena
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Wait(milliseconds) => self.wait(Duration::from_millis((*milliseconds).into())),
            Step::Sleep(u16::MAX) => self.sleep(Instant::FAR_FUTURE),
            Step::Sleep(days) => {
                let span = Duration::from_secs(86_400 * u64::from(*days));
                self.sleep(self.now + span);
            }
            Step::Run(times) => (0..*times).for_each(|_| self.proceed()),
            Step::Join(which) => self.join(*which),
            Step::Deliver(which) => self.deliver(*which),
            Step::FailDial(which) => self.fail_dial(*which),
            Step::Cut(which) => self.cut(*which),
            Step::Forge(which, event) => self.handle(usize::from(*which), event.clone()),
        }
    }

    /// Stops both nodes.
    pub(crate) fn end(mut self) -> Outcome {
        let fingerprints = self.nodes.each_ref().map(|node| node.node.fingerprint());
        for node in &mut self.nodes {
            node.stop(self.now);
        }
        Outcome { fingerprints, actions: self.actions }
    }

    /// One node joins through the other.
    pub(crate) fn join(&mut self, which: bool) {
        let node = usize::from(which);
        let command = Command::Join(Contact::at(address(2 - node as u16)));
        let ticket = Ticket(0);
        self.handle(node, Event::Command { ticket, command });
    }

    pub(crate) fn handle(&mut self, node: usize, event: Event) {
        let actions = self.nodes[node].handle(self.now, event);
        self.perform(node, actions);
    }

    fn perform(&mut self, node: usize, actions: Vec<Action>) {
        for action in &actions {
            match action {
                Action::Open { connection, .. } => self.dials.push_back((node, *connection)),
                Action::Send { connection, frame } => {
                    let mut frame = frame.clone();
                    if self.hides_default {
                        hide_default(&mut frame);
                    }
                    self.send((node, *connection), Item::Frame(frame));
                }
                Action::Close { connection, .. } => self.send((node, *connection), Item::Closed),
                _ => {}
            }
        }
        self.actions.extend(actions.into_iter().map(|action| (node, action)));
    }

    fn send(&mut self, from: (usize, ConnectionId), item: Item) {
        let lane = self.lanes.iter_mut().find(|lane| lane.from == from);
        if let Some(lane) = lane {
            lane.queue.push_back(item);
        }
    }

    /// Advances the time, and wakes the nodes when they have asked for it.
    pub(crate) fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        for _ in 0..MAX_WAKES {
            let wake = |node: usize| self.nodes[node].wake_at().map(|at| (at, node));
            let next = [wake(0), wake(1)].into_iter().flatten().min();
            let due = |(at, _): &(Instant, usize)| *at <= end && *at != Instant::FAR_FUTURE;
            let Some((at, node)) = next.filter(due) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.handle(node, Event::Wake);
        }
        panic!("a node asks to be woken too often");
    }

    fn sleep(&mut self, until: Instant) {
        self.now = until;
        for node in 0..self.nodes.len() {
            self.handle(node, Event::Wake);
        }
    }

    /// Handles all pending frames and dials, and those that follow from them.
    pub(crate) fn settle(&mut self) {
        for _ in 0..MAX_WAKES {
            if self.dials.is_empty() && self.lanes.iter().all(|lane| lane.queue.is_empty()) {
                return;
            }
            self.proceed();
        }
        panic!("the nodes answer each other without end");
    }

    /// Delivers the next pending frame or, if there is none, completes the next dial.
    pub(crate) fn proceed(&mut self) {
        let busy = self.lanes.iter().position(|lane| !lane.queue.is_empty());
        match busy {
            Some(lane) => self.deliver_at(lane),
            None => self.answer_dial(),
        }
    }

    pub(crate) fn deliver(&mut self, which: u8) {
        if !self.lanes.is_empty() {
            self.deliver_at(usize::from(which) % self.lanes.len());
        }
    }

    fn deliver_at(&mut self, lane: usize) {
        let lane = &mut self.lanes[lane];
        let node = lane.to;
        let connection = lane.connection;
        let event = match lane.queue.pop_front() {
            Some(Item::Frame(frame)) => Event::Received { connection, frame },
            Some(Item::Closed) => {
                let reason = CloseReason::ClosedByPeer;
                Event::Closed { connection, reason }
            }
            None => return,
        };
        // Frames that arrive at a closed connection are lost.
        if self.nodes[node].is_open(connection) {
            self.handle(node, event);
        }
    }

    fn answer_dial(&mut self) {
        let Some((node, connection)) = self.dials.pop_front() else {
            return;
        };
        if !self.nodes[node].is_opening(connection) {
            return;
        }
        let other = 1 - node;
        let accepted = self.nodes[other].fresh_connection();
        for (from, to) in
            [((node, connection), (other, accepted)), ((other, accepted), (node, connection))]
        {
            self.lanes.push(Lane { to: to.0, connection: to.1, from, queue: VecDeque::new() });
        }
        self.handle(other, Event::Accepted { connection: accepted });
        self.handle(node, Event::Opened { connection });
    }

    fn fail_dial(&mut self, which: u8) {
        if self.dials.is_empty() {
            return;
        }
        let place = usize::from(which) % self.dials.len();
        if let Some((node, connection)) = self.dials.remove(place)
            && self.nodes[node].is_opening(connection)
        {
            let error = OpenError::Refused;
            self.handle(node, Event::OpenFailed { connection, error });
        }
    }

    pub(crate) fn cut(&mut self, which: u8) {
        if self.lanes.is_empty() {
            return;
        }
        let lane = self.lanes.swap_remove(usize::from(which) % self.lanes.len());
        self.lanes.retain(|other| other.from != (lane.to, lane.connection));
        let reason = CloseReason::Broken;
        for (node, connection) in [lane.from, (lane.to, lane.connection)] {
            if self.nodes[node].is_open(connection) {
                self.handle(node, Event::Closed { connection, reason });
            }
        }
    }
}
