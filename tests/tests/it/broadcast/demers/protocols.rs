//! The epidemic protocols, implemented as one sans-IO process on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{Duration, NodeId, ProcessName, Signal};

/// A rumor, identified by a number.
pub(super) type Rumor = u8;

/// The interval between comparisons of anti-entropy, and between retransmissions of acknowledged
/// mail.
pub(super) const PERIOD: Duration = Duration::from_secs(2);
/// How many nodes anti-entropy and rumor mongering contact at a time.
pub(super) const FANOUT: usize = 2;

/// How rumors spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// A node with a new rumor sends it to all other nodes, once.
    DirectMail,
    /// Direct mail that is retransmitted until all nodes have acknowledged it.
    AckedMail,
    /// Each node regularly compares its rumors with a few other nodes.
    AntiEntropy,
    /// A node that receives a new rumor sends it to a few nodes, which may already have it.
    RumorMongering,
    /// Rumor mongering, with anti-entropy for rumors that die out.
    RumorWithAntiEntropy,
}

impl Protocol {
    const fn uses_anti_entropy(self) -> bool {
        matches!(self, Self::AntiEntropy | Self::RumorWithAntiEntropy)
    }

    const fn uses_rumor_mongering(self) -> bool {
        matches!(self, Self::RumorMongering | Self::RumorWithAntiEntropy)
    }
}

// The first byte of a message. The rumors follow.
const NEW: u8 = 0;
const PUSH: u8 = 1;
const ACK: u8 = 2;
/// Carries all rumors of the sender. The receiver replies with those that the sender lacks.
const DIGEST: u8 = 3;

/// The registered name of the process on each node.
pub(super) fn name() -> ProcessName {
    ProcessName::new("rumours").expect("a valid name")
}

/// The message that gives a new rumor to a node's process.
pub(super) fn new(rumor: Rumor) -> Bytes {
    Bytes::from(vec![NEW, rumor])
}

/// The rumors that a node has, shared with the test.
pub(super) type Rumors = Arc<Mutex<BTreeSet<Rumor>>>;

/// The process of a node.
#[derive(Debug)]
pub(super) struct Gossiper {
    protocol: Protocol,
    /// All nodes, including this one: a random choice may select it, as in the original.
    all: Vec<NodeId>,
    known_rumors: Rumors,
    /// The nodes that have not acknowledged a rumor yet.
    unacked: BTreeMap<Rumor, BTreeSet<NodeId>>,
    random: u64,
}

impl Gossiper {
    pub(super) fn new(
        protocol: Protocol,
        all: Vec<NodeId>,
        known_rumors: Rumors,
        seed: u64,
    ) -> Self {
        // Consecutive seeds must lead to different choices.
        let random = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        Self { protocol, all, known_rumors, unacked: BTreeMap::new(), random }
    }

    fn random_node(&mut self) -> NodeId {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.all[(self.random >> 33) as usize % self.all.len()]
    }

    /// Chooses different random nodes, perhaps including this one.
    fn random_nodes(&mut self) -> BTreeSet<NodeId> {
        let mut drawn = BTreeSet::new();
        while drawn.len() < FANOUT.min(self.all.len()) {
            drawn.insert(self.random_node());
        }
        drawn
    }

    fn send_rumors(cx: &mut ActorContext<'_>, to: NodeId, what: u8, rumors: &[Rumor]) {
        if to != cx.me().node {
            cx.send(&Target::Name(to, name()), [&[what], rumors].concat().into());
        }
    }

    /// Records a rumor. If it is new, spreads it according to the protocol.
    fn on_rumor(&mut self, cx: &mut ActorContext<'_>, rumor: Rumor, is_origin: bool) {
        if !self.known_rumors.lock().expect("not poisoned").insert(rumor) {
            return;
        }

        if self.protocol.uses_rumor_mongering() {
            for to in self.random_nodes() {
                Self::send_rumors(cx, to, PUSH, &[rumor]);
            }
        } else if is_origin && !self.protocol.uses_anti_entropy() {
            let me = cx.me().node;
            let others: BTreeSet<NodeId> = self.all.iter().copied().filter(|n| *n != me).collect();
            for to in &others {
                Self::send_rumors(cx, *to, PUSH, &[rumor]);
            }
            if self.protocol == Protocol::AckedMail {
                self.unacked.insert(rumor, others);
            }
        }
    }

    fn on_digest(&mut self, cx: &mut ActorContext<'_>, from: NodeId, theirs: &[Rumor]) {
        for rumor in theirs {
            self.on_rumor(cx, *rumor, false);
        }

        let known_rumors = self.known_rumors.lock().expect("not poisoned").clone();
        let lacking: Vec<Rumor> =
            known_rumors.into_iter().filter(|one| !theirs.contains(one)).collect();
        if !lacking.is_empty() {
            Self::send_rumors(cx, from, PUSH, &lacking);
        }
    }

    /// Handles the periodic timer: retransmits unacknowledged rumors and runs anti-entropy.
    fn on_timer(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me();
        cx.send_after(PERIOD, me, Bytes::new());

        for (rumor, unacked) in &self.unacked {
            unacked.iter().for_each(|to| Self::send_rumors(cx, *to, PUSH, &[*rumor]));
        }

        if self.protocol.uses_anti_entropy() {
            let known_rumors: Vec<Rumor> =
                self.known_rumors.lock().expect("not poisoned").iter().copied().collect();
            for to in self.random_nodes() {
                Self::send_rumors(cx, to, DIGEST, &known_rumors);
            }
        }
    }
}

impl Actor for Gossiper {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me();
        cx.send_after(PERIOD, me, Bytes::new());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let (from, payload) = match input {
            Input::Message { from, payload, .. } => (from, payload),
            Input::Signal(Signal::Timer { .. }) => return self.on_timer(cx),
            _ => return,
        };
        let Some((what, rumors)) = payload.split_first() else {
            return;
        };

        match *what {
            NEW => rumors.iter().for_each(|one| self.on_rumor(cx, *one, true)),
            PUSH => {
                rumors.iter().for_each(|one| self.on_rumor(cx, *one, false));
                if self.protocol == Protocol::AckedMail {
                    Self::send_rumors(cx, from, ACK, rumors);
                }
            }
            ACK => {
                for rumor in rumors {
                    if let Some(unacked) = self.unacked.get_mut(rumor) {
                        unacked.remove(&from);
                    }
                }
            }
            _ => self.on_digest(cx, from, rumors),
        }
    }
}
