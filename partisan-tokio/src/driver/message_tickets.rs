//! Tracks the pending commands that send a message, until the core replies to them.

use partisan_proto::types::Ticket;
use partisan_proto::{Answer, CommandError};
use slab::Slab;

use super::event_loop::Reply;
use crate::driver::reliable::{Charge, Completed, OutcomeSender};
use crate::types::error::SendError;

/// The first ticket for a message. Other tickets count up from 1 and never reach this range.
const FIRST_MESSAGE_TICKET: u64 = 1 << 63;

/// Maps the ticket of each pending message to the waiter for its result.
///
/// Tens of thousands may be pending, and a hash table would cost two cache misses for each. So a
/// ticket encodes an index into a slab, and is reused after its reply.
#[derive(Debug)]
pub(crate) struct MessageTickets<T>(Slab<T>);

impl<T> MessageTickets<T> {
    pub(crate) const fn new() -> Self {
        Self(Slab::new())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, waiting: T) -> Ticket {
        Ticket(FIRST_MESSAGE_TICKET + self.0.insert(waiting) as u64)
    }

    /// `None` for the tickets of other commands.
    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        self.0.try_remove(usize::try_from(ticket.0.checked_sub(FIRST_MESSAGE_TICKET)?).ok()?)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Where the result of a command goes.
#[derive(Debug)]
pub(crate) enum ReplySink {
    Command(Reply),
    Delivery(OutcomeSender, Charge),
}

impl ReplySink {
    pub(crate) fn answer(self, result: Result<Answer, CommandError>, completed: &mut Completed) {
        match self {
            // The caller may have stopped waiting.
            Self::Command(reply) => drop(reply.send(result)),
            Self::Delivery(outcome, charge) => {
                completed.add(charge);
                outcome.send(result.map(drop).map_err(SendError::from));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_finds_only_its_own_message() {
        let mut open = MessageTickets::new();
        let [first, second] = ["first", "second"].map(|name| open.insert(name));

        assert_eq!(open.remove(Ticket(1)), None, "the ticket of another command");
        assert_eq!([open.remove(first), open.remove(first)], [Some("first"), None]);

        let third = open.insert("third");
        assert_eq!([open.remove(third), open.remove(second)], [Some("third"), Some("second")]);
        assert!(open.is_empty());
    }
}
