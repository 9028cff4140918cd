//! Three overlays on a transport that drops, duplicates, reorders, corrupts and forges messages.

use std::collections::{BTreeSet, VecDeque};

use arbitrary::Arbitrary;
use partisan_proto::overlay::{Output, Overlay, OverlayOptions};
use partisan_proto::types::MessageId;
use partisan_proto::wire::{Frame, encode};
use partisan_proto::{Command, Duration, Incarnation, Instant, NodeId, NodeName, Notification};

use crate::watch::{config, manager, tags};

const NAMES: [&str; 3] = ["a", "b", "c"];
const MAX_STEPS: usize = 150;
/// The length of the header that precedes the frame in a message.
const HEADER: usize = 9;

#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    manager: u8,
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
}

/// One fuzzer step. A `u8` usually selects a node. Faults apply to the oldest message in flight.
#[derive(Debug, Arbitrary)]
enum Step {
    /// In units of 50 ms.
    Wait(u8),
    /// This many messages arrive.
    Run(u8),
    Join(u8, u8),
    Broadcast(u8),
    Command(u8, Command),
    Congest(u8, u8, bool),
    /// A link fails, and only the first node is notified.
    LinkDown(u8, u8),
    Restart(u8),
    Lose,
    Repeat,
    Delay,
    Damage(u16, u8),
    /// Replaces the frame in the message.
    Forge(Frame),
}

struct Watched {
    overlay: Overlay,
    neighbors: BTreeSet<NodeId>,
    delivered: BTreeSet<MessageId>,
}

struct Run {
    now: Instant,
    manager: u8,
    starts: u8,
    nodes: Vec<Watched>,
    in_flight: VecDeque<(usize, usize, Vec<u8>)>,
    outputs: Vec<Output>,
}

/// Returns all outputs.
pub(crate) fn run(script: &Script) -> Vec<Output> {
    let mut run = Run {
        now: Instant::ZERO,
        manager: script.manager,
        starts: 0,
        nodes: Vec::new(),
        in_flight: VecDeque::new(),
        outputs: Vec::new(),
    };
    run.nodes = (0..NAMES.len()).map(|node| run.start(node)).collect();
    let joins = [Step::Join(1, 0), Step::Join(2, 0), Step::Run(u8::MAX)];
    joins.iter().chain(script.steps.iter().take(MAX_STEPS)).for_each(|next| run.apply(next));
    for node in 0..NAMES.len() {
        run.call(node, |overlay, now| _ = overlay.command(now, Command::Stop));
        assert_eq!(run.nodes[node].overlay.wake_at(), None, "a timer outlives the overlay");
    }
    run.outputs
}

fn index(pick: u8) -> usize {
    usize::from(pick) % NAMES.len()
}

fn name(node: usize) -> NodeName {
    NodeName::new(NAMES[node]).expect("a good name")
}

impl Run {
    fn start(&mut self, node: usize) -> Watched {
        self.starts += 1;
        let incarnation = Incarnation(self.starts.into());
        let mut options = OverlayOptions::new(name(node), incarnation, [self.starts; 32]);
        options.config.manager = config(false).manager.clone();
        options.config.connections.keep_alive.enabled = self.manager & 16 != 0;
        if self.manager >= 32 {
            let (manager, roles) = manager(self.manager);
            (options.config.manager, options.tags) = (manager, tags(roles[node.min(1)]));
        }
        let overlay = Overlay::start(self.now, options).expect("good options");
        Watched { overlay, neighbors: BTreeSet::new(), delivered: BTreeSet::new() }
    }

    fn apply(&mut self, next: &Step) {
        match *next {
            Step::Wait(span) => {
                self.now += Duration::from_millis(50) * span.into();
                (0..NAMES.len()).for_each(|node| self.call(node, Overlay::on_wake));
            }
            Step::Run(count) => (0..count).for_each(|_| self.deliver()),
            Step::Join(node, peer) => {
                self.call(index(node), |overlay, now| _ = overlay.join(now, name(index(peer))));
            }
            Step::Broadcast(node) => {
                self.call(index(node), |overlay, now| _ = overlay.broadcast(now, "news"))
            }
            Step::Command(node, ref command) => {
                self.call(index(node), |overlay, now| _ = overlay.command(now, command.clone()));
            }
            Step::Congest(node, peer, is_on) => {
                self.nodes[index(node)].overlay.set_congested(&name(index(peer)), is_on);
            }
            Step::LinkDown(node, peer) => {
                self.call(index(node), |overlay, now| {
                    overlay.on_link_down(now, &name(index(peer)))
                });
            }
            Step::Restart(node) => self.nodes[index(node)] = self.start(index(node)),

            // The remaining steps are faults of the oldest message in flight.
            Step::Lose => _ = self.in_flight.pop_front(),
            Step::Repeat => self.in_flight.extend(self.in_flight.front().cloned()),
            Step::Delay => self.in_flight.rotate_left(self.in_flight.len().min(1)),
            Step::Damage(place, byte) => {
                if let Some((.., message)) = self.in_flight.front_mut() {
                    let place = usize::from(place) % message.len();
                    message[place] = byte;
                }
            }
            Step::Forge(ref frame) => {
                if let Some((.., message)) = self.in_flight.front_mut() {
                    message.truncate(HEADER);
                    encode(frame, message);
                }
            }
        }
    }

    fn deliver(&mut self) {
        if let Some((from, to, message)) = self.in_flight.pop_front() {
            self.call(to, |it, now| _ = it.on_message(now, &name(from), &message));
        }
    }

    /// Calls an overlay, and performs and checks its outputs.
    fn call(&mut self, node: usize, call: impl FnOnce(&mut Overlay, Instant)) {
        let Watched { overlay, neighbors, delivered } = &mut self.nodes[node];
        call(overlay, self.now);
        while let Some(output) = overlay.poll_output() {
            let find = |peer: &NodeName| NAMES.iter().position(|name| *name == peer.as_str());
            match &output {
                Output::Connect(peer) if find(peer).is_some() => overlay.on_link_up(self.now, peer),
                Output::Connect(peer) => overlay.on_link_down(self.now, peer),
                Output::Send(peer, message) => {
                    let to = find(peer).expect("its link never came up");
                    self.in_flight.push_back((node, to, message.clone()));
                }
                Output::Deliver(message) => assert!(delivered.insert(message.id), "twice"),
                Output::Notify(Notification::NeighborUp { instance }) => {
                    assert!(neighbors.insert(instance.node), "up twice");
                }
                Output::Notify(Notification::NeighborDown { node }) => {
                    assert!(neighbors.remove(node), "down twice");
                }
                _ => {}
            }
            self.outputs.push(output);
        }
        assert!(overlay.neighbors().iter().map(|it| it.node).eq(neighbors.iter().copied()));
    }
}
