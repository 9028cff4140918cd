//! The sender's side of a message to all members of a group.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{GroupServer, MemberReply, MemberRequest, Recipient, SendOutcome};
use crate::interface::Routes;
use crate::types::{CommandError, Duration, NodeId, ProcessId, ProcessName};

/// How long a sender waits for the receipts of an offer, unless it has a deadline of its own.
#[doc(alias = "offer timeout")]
pub const OFFER_PATIENCE: Duration = Duration::from_secs(5);

/// The sender's side of one message for a group; for drivers and actors.
///
/// 1. Ask the group server of this node [`Fanout::request`], and pass its reply to
///    [`Fanout::on_reply`].
/// 2. Send each recipient its [`Fanout::copy`], relayed where necessary, and call
///    [`Fanout::on_sent`], and [`Fanout::on_error`] if it has failed. If there is no room, [`Fanout::on_full`] decides. If there is no session,
///    report [`Event::SessionPreferred`](crate::Event::SessionPreferred), and wait for as long as
///    [`Fanout::wait_for_session`] says.
/// 3. While [`Fanout::awaits_receipts`], pass messages to [`Fanout::on_message`], until the
///    deadline.
#[derive(Clone, Debug)]
#[doc(alias = "multicast")]
#[doc(hidden)]
pub struct Fanout {
    group: ProcessName,
    payload: Bytes,
    /// The encoded offer for the group servers of the members' nodes. `None` for a message with
    /// backpressure.
    offer: Option<Bytes>,
    /// The nodes that were sent an offer and owe a receipt.
    awaited: Vec<NodeId>,
    outcome: SendOutcome,
    /// Why a recipient can never get this message.
    refusal: Option<CommandError>,
}

impl Fanout {
    /// Starts a message with backpressure: it waits for room in each member's mailbox.
    #[must_use]
    pub fn send(group: &ProcessName, payload: Bytes) -> Self {
        let group = group.clone();
        let outcome = SendOutcome::default();
        Self { group, payload, offer: None, awaited: Vec::new(), outcome, refusal: None }
    }

    /// Starts an *offer*: a message that skips members with a full mailbox. Each node sends a
    /// receipt to `reply_to`. Receipts do not identify their offer, so that process must have only
    /// one offer in flight.
    #[must_use]
    pub fn offer(group: &ProcessName, reply_to: ProcessId, payload: Bytes) -> Self {
        let offer = Some(SendOutcome::offer(group, reply_to, &payload));
        Self { offer, ..Self::send(group, payload) }
    }

    /// Reads the recipients from the state of the server, for a driver that keeps it behind a lock. Returns `None`
    /// if they need a request.
    #[must_use]
    pub fn read_from(&self, server: &GroupServer) -> Option<Vec<Recipient>> {
        server.read_recipients(&self.group, self.offer.is_some())
    }

    /// The request for the recipients.
    #[must_use]
    pub fn request(&self) -> MemberRequest {
        MemberRequest::Reachable { group: self.group.clone(), is_offer: self.offer.is_some() }
    }

    /// Returns the recipients. `None` for the reply to another request.
    pub fn on_reply(&mut self, reply: MemberReply) -> Option<Vec<Recipient>> {
        let MemberReply::Reachable { recipients, silent } = reply else { return None };
        self.outcome.unconfirmed.extend(silent);
        Some(recipients)
    }

    /// The payload for a recipient.
    #[must_use]
    pub fn copy(&self, recipient: &Recipient) -> &Bytes {
        match &self.offer {
            Some(offer) if !recipient.is_member => offer,
            _ => &self.payload,
        }
    }

    /// How long a copy for another node waits for a session on demand, counted from the start of a
    /// send with this timeout. `None` if it should be sent or relayed now. Ask again whenever the
    /// routes change.
    ///
    /// Relays apply no backpressure, so they would drop most of a burst that is sent during the
    /// dial. An offer does not wait, because its receipts reveal a loss.
    #[must_use]
    pub fn wait_for_session(
        &self,
        to: NodeId,
        routes: &Routes,
        timeout: Option<Duration>,
    ) -> Option<Duration> {
        // Half of the time remains for the relay. The dial has a timeout of its own.
        let wait = timeout.map_or(Duration::MAX, |timeout| timeout / 2);
        (self.offer.is_none() && routes.expects_session(to)).then_some(wait)
    }

    /// Handles a full queue. Returns `true` if the copy must wait for room, and `false` if its
    /// recipient is skipped.
    pub fn on_full(&mut self, recipient: &Recipient) -> bool {
        let is_skipped = self.offer.is_some() && recipient.is_member;
        if is_skipped {
            self.outcome.passed_over.push(recipient.process);
        }
        !is_skipped
    }

    /// The request that checks whether a blocking member has left. Make it once per
    /// `RECHECK` while the copy waits. `None` if the recipient is not itself a
    /// member.
    #[must_use]
    pub fn recheck(&self, recipient: &Recipient) -> Option<MemberRequest> {
        recipient.is_member.then(|| MemberRequest::IsMember(self.group.clone(), recipient.process))
    }

    /// Whether the reply to [`Fanout::recheck`] says that the recipient has left. Drop its copy
    /// then.
    #[must_use]
    pub const fn has_left(reply: &MemberReply) -> bool {
        matches!(reply, MemberReply::Count(0))
    }

    /// Records the result for one recipient. `is_sent` is false after a failure or a timeout.
    pub fn on_sent(&mut self, recipient: &Recipient, is_sent: bool) {
        let needs_receipt = self.offer.is_some() && !recipient.is_member;
        self.outcome.on_sent(recipient, is_sent && !needs_receipt);
        if is_sent && needs_receipt {
            self.awaited.push(recipient.process.node);
        }
    }

    /// Records the error of a copy. If no retry could succeed, it becomes the result of the whole send.
    pub fn on_error(&mut self, error: &CommandError) {
        if error.is_permanent() {
            self.refusal.get_or_insert_with(|| error.clone());
        }
    }

    /// Handles a receipt. Returns `false` for any other message.
    pub fn on_message(&mut self, from: NodeId, payload: &[u8]) -> bool {
        let is_receipt = self.outcome.on_message(from, payload);
        if is_receipt {
            self.awaited.retain(|node| *node != from);
        }
        is_receipt
    }

    /// Whether a node that was sent an offer has not answered yet.
    #[must_use]
    pub const fn awaits_receipts(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the delivery report.
    ///
    /// # Errors
    /// A member's node does not accept a message of this size, or on this channel.
    pub fn into_outcome(self) -> Result<SendOutcome, CommandError> {
        self.refusal.map_or(Ok(self.outcome), Err)
    }
}
