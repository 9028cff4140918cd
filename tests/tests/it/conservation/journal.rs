//! What the senders have sent and the receivers have handled, and the rules that relate the two.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

/// A sender or a receiver, with its number or that of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Party {
    Node(usize),
    /// A node that casts a type which the server does not know.
    Stranger(usize),
    Relay(usize),
    Sink(usize),
    Function(usize),
    Key(usize),
    Topic(usize),
    Pattern(usize),
    Broadcasts(usize),
}

/// The content of each message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) from: Party,
    pub(super) number: u32,
}

/// The messages from one sender to one receiver, which are numbered from 0.
#[derive(Debug, Default)]
struct Flow {
    sent: u32,
    /// Those whose sender has got an error.
    failed: BTreeSet<u32>,
    /// The manual does not promise to deliver those below this number.
    first_promised: u32,
    /// The numbers that each incarnation of the receiver has handled, in its order.
    handled: BTreeMap<usize, Vec<u32>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Journal(Arc<Mutex<BTreeMap<(Party, Party), Flow>>>);

impl Journal {
    /// Numbers a message for these receivers, which always get the same ones from this sender.
    pub(super) fn send(&self, from: Party, to: impl IntoIterator<Item = Party>) -> Note {
        let mut number = 0;
        for to in to {
            self.update(from, to, |flow| {
                number = flow.sent;
                flow.sent += 1;
            });
        }
        Note { from, number }
    }

    pub(super) fn on_failed(&self, note: Note, to: Party) {
        self.update(note.from, to, |flow| _ = flow.failed.insert(note.number));
    }

    pub(super) fn on_handled(&self, note: Note, by: Party, incarnation: usize) {
        self.update(note.from, by, |it| {
            it.handled.entry(incarnation).or_default().push(note.number)
        });
    }

    pub(super) fn has_handled(&self, note: Note, by: Party) -> bool {
        let flows = self.0.lock().unwrap();
        flows[&(note.from, by)].handled.values().any(|numbers| numbers.contains(&note.number))
    }

    /// Allows the loss of what was sent to or by this party so far. It must still be in a ledger.
    pub(super) fn excuse(&self, party: Party) {
        let mut flows = self.0.lock().unwrap();
        let concerned = flows.iter_mut().filter(|((from, to), _)| [*from, *to].contains(&party));
        concerned.for_each(|(_, flow)| flow.first_promised = flow.sent);
    }

    /// Returns the number of messages that have vanished, and the promises that are broken.
    pub(super) fn check(&self) -> (u64, Vec<String>) {
        let mut vanished = 0;
        let mut broken = Vec::new();
        for ((from, to), flow) in self.0.lock().unwrap().iter() {
            let mut complain = |text| broken.push(format!("from {from:?} to {to:?}: {text}"));
            let all = || flow.handled.values().flatten();
            let handled: BTreeSet<u32> = all().copied().collect();
            if handled.len() < all().count() {
                complain("a message was handled twice".to_owned());
            }
            let is_ordered = !matches!(to, Party::Broadcasts(_));
            if is_ordered && !flow.handled.values().all(|numbers| numbers.is_sorted()) {
                complain("a message has overtaken another".to_owned());
            }

            let is_missing = |it: &u32| !handled.contains(it) && !flow.failed.contains(it);
            vanished += (0..flow.sent).filter(is_missing).count() as u64;
            if let count @ 1.. = (flow.first_promised..flow.sent).filter(is_missing).count() {
                complain(format!("{count} of {} messages are missing", flow.sent));
            }
        }
        (vanished, broken)
    }

    fn update(&self, from: Party, to: Party, change: impl FnOnce(&mut Flow)) {
        change(self.0.lock().unwrap().entry((from, to)).or_default());
    }
}
