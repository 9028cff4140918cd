//! Reliable and causal messages between two nodes, compared with a simple model that consists of
//! sets and counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arbitrary::Arbitrary;
use partisan_proto::types::{LabelId, LabelName, Ticket};
use partisan_proto::{Action, Answer, ChannelId, Command, Config, Duration, Event, SendReliable};

use crate::arena::{Arena, Outcome};
use crate::watch::{Watched, config};

const MAX_STEPS: usize = 300;

/// A script, as the fuzzer generates it.
#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
}

#[derive(Debug, Arbitrary)]
enum Step {
    /// Time passes, in milliseconds.
    Wait(u16),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    /// One end of a link gets the first frame in its queue.
    Deliver(u8),
    /// A link breaks, and the frames on it are lost.
    Cut(u8),
    /// A node sends the other one a message. The fields are the sender, the channel, the key, and
    /// whether the message is causal.
    Send(bool, bool, Option<u8>, bool),
}

/// A sent message and its delivery state.
#[derive(Debug)]
struct Sent {
    from: usize,
    causal: bool,
    delivered: bool,
    answered: bool,
    failed: bool,
}

struct Harness {
    arena: Arena,
    sent: Vec<Sent>,
    tickets: BTreeMap<(usize, Ticket), usize>,
    last_ticket: [u64; 2],
}

/// Runs the script. Panics if a node violates an invariant.
pub(crate) fn run(script: &Script) -> Outcome {
    let mut config = Config::clone(&config(false));
    config.delivery.labels = vec![label()];
    let config = Arc::new(config);
    let start = |name, port| Watched::start_as(name, port, config.clone(), Vec::new());
    let arena = Arena::new([start("a", 1), start("b", 2)]);
    let mut harness =
        Harness { arena, sent: Vec::new(), tickets: BTreeMap::new(), last_ticket: [0; 2] };
    // The join is the first command of node 0, and so has ticket 1.
    harness.arena.join(false);
    harness.last_ticket[0] += 1;
    (0..80).for_each(|_| harness.arena.proceed());
    for step in script.steps.iter().take(MAX_STEPS) {
        harness.apply(step);
    }
    // By now every message must be acknowledged or have failed.
    for _ in 0..400 {
        harness.run_checked(|arena| {
            arena.wait(Duration::from_secs(1));
            (0..50).for_each(|_| arena.proceed());
        });
    }
    let open: BTreeSet<_> = harness.tickets.keys().collect();
    assert!(open.is_empty(), "commands without an answer: {open:?}");
    harness.arena.end()
}

fn label() -> LabelName {
    LabelName::new("red").expect("a good name")
}

impl Harness {
    fn apply(&mut self, step: &Step) {
        match step {
            Step::Wait(milliseconds) => {
                let span = Duration::from_millis((*milliseconds).into());
                self.run_checked(|arena| arena.wait(span));
            }
            Step::Run(times) => {
                self.run_checked(|arena| (0..*times).for_each(|_| arena.proceed()));
            }
            Step::Deliver(which) => self.run_checked(|arena| arena.deliver(*which)),
            Step::Cut(which) => self.run_checked(|arena| arena.cut(*which)),
            Step::Send(which, bulk, key, causal) => {
                self.send(usize::from(*which), *bulk, *key, *causal);
            }
        }
    }

    fn send(&mut self, from: usize, bulk: bool, key: Option<u8>, causal: bool) {
        let number = self.sent.len();
        let to = self.arena.nodes[1 - from].node.instance().node;
        let payload = number.to_be_bytes().to_vec();
        let send = SendReliable {
            channel: ChannelId(1 + u8::from(bulk)),
            key: key.map(u64::from),
            // There is no third node to relay through, so the message queues as without `relay`.
            relay: !causal,
            label: causal.then(|| LabelId::of(&label())),
            ordered: !causal && key.is_some_and(|key| !key.is_multiple_of(2)),
            id: key.is_none().then_some(number as u128),
            ..SendReliable::new(to, payload)
        };
        self.sent.push(Sent { from, causal, delivered: false, answered: false, failed: false });
        self.last_ticket[from] += 1;
        self.tickets.insert((from, Ticket(self.last_ticket[from])), number);
        let ticket = Ticket(0);
        let command = Command::SendReliable(send.into());
        self.run_checked(|arena| arena.handle(from, Event::Command { ticket, command }));
    }

    /// Runs `happen` on the arena, and checks the resulting actions.
    fn run_checked(&mut self, happen: impl FnOnce(&mut Arena)) {
        let before = self.arena.actions.len();
        happen(&mut self.arena);
        for index in before..self.arena.actions.len() {
            let (node, action) = &self.arena.actions[index];
            match action {
                Action::Deliver(delivery) => {
                    let bytes = delivery.payload[..].try_into().expect("a number was sent");
                    let node = *node;
                    let number = usize::from_be_bytes(bytes);
                    self.delivered(node, number);
                }
                Action::Reply { ticket, result } => {
                    let acknowledged = *result == Ok(Answer::Acknowledged);
                    if let Some(number) = self.tickets.remove(&(*node, *ticket)) {
                        let sent = &mut self.sent[number];
                        assert!(!sent.answered, "{number} is answered twice");
                        assert!(sent.delivered || !acknowledged, "{number} was not delivered");
                        (sent.answered, sent.failed) = (true, !acknowledged);
                    }
                }
                _ => {}
            }
        }
    }

    fn delivered(&mut self, node: usize, number: usize) {
        let sent = &self.sent[number];
        assert!(
            !sent.delivered && sent.from != node,
            "{number} is delivered twice, or to its sender"
        );
        if sent.causal {
            // Only earlier messages from the same sender must be delivered first, because the
            // other node's messages have a different receiver.
            let before = self.sent[..number].iter().enumerate();
            let missing = before.filter(|(_, other)| {
                let open = !other.delivered && !other.failed;
                other.causal && other.from == sent.from && open
            });
            let missing: Vec<usize> = missing.map(|(number, _)| number).collect();
            assert!(missing.is_empty(), "{number} is delivered before {missing:?}");
        }
        self.sent[number].delivered = true;
    }
}
