//! Rules that let a test drop, delay, duplicate or rewrite any frame in the network.
//!
//! To affect only application messages, which also works over real TCP, use
//! [`World::interpose`](crate::World::interpose).

use std::fmt;

use partisan_proto::Instant;
use partisan_proto::messaging::interposition;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;

/// A frame that is about to be sent through the network.
#[derive(Debug)]
pub struct InFlight<'a> {
    /// When the frame was sent.
    pub at: Instant,
    /// The number of the sending node.
    pub from: usize,
    /// The number of the node at the other end.
    pub to: usize,
    /// The identifier of the connection at the sender.
    pub connection: ConnectionId,
    /// The frame.
    pub frame: &'a Frame,
}

/// What happens to a frame. The verdicts are those of an interposer, but rules apply to every
/// frame. TCP itself only delivers or stalls frames, so the other verdicts model a network that is
/// worse than a real one.
pub type Verdict = interposition::Verdict<Box<Frame>>;

/// Decides what happens to a frame.
pub type Rule = Box<dyn FnMut(&InFlight<'_>) -> Verdict>;

/// All rules of a run, in the order in which they were added. The first verdict other than `Pass`
/// counts.
#[derive(Default)]
pub struct Rules(Vec<Rule>);

impl Rules {
    /// Adds a rule after the others.
    pub fn add(&mut self, rule: Rule) {
        self.0.push(rule);
    }

    /// Removes all rules.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Decides what happens to this frame.
    pub(crate) fn judge(&mut self, frame: &InFlight<'_>) -> Verdict {
        let verdicts = self.0.iter_mut().map(|rule| rule(frame));
        verdicts.into_iter().find(|verdict| *verdict != Verdict::Pass).unwrap_or(Verdict::Pass)
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rules({})", self.0.len())
    }
}
