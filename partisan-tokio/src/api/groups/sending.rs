//! Sending a message to all members of a group.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::driver::services::Recipient;
use partisan_proto::internals::services::{Fanout, OFFER_PATIENCE, RECHECK};
use partisan_proto::processes::groups::SendOutcome;
use partisan_proto::types::{CallError, write_checked};
use partisan_proto::wire::Destination;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::{Group, GroupError, not_understood};
use crate::api::pubsub::{Backend, Fake};
use crate::calls::RequestError;
use crate::process::Input;
use crate::{Node, NodeId, SendError, SendOptions};

impl Group {
    /// Like [`Group::send_with`], on the default channel and without a deadline. Returns the number
    /// of processes that the message was sent to.
    ///
    /// # Errors
    /// [`GroupError::Request`]; [`GroupError::Send`] if the message does not serialize, or is too large
    /// for a member's node. The members on other nodes may still get it then.
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
    ) -> Result<usize, GroupError> {
        Ok(self.send_with(message, &SendOptions::default()).await?.sent)
    }

    /// Sends a message to every process of the group. Each node gets one copy. Like any plain
    /// message, it waits for a session on demand, and may be lost if a connection fails. If no
    /// session can open, it is relayed, and a relay drops what exceeds its send queue.
    ///
    /// A member with a full mailbox blocks the other members on its node, and eventually applies
    /// backpressure to the sender, until it leaves or the deadline in `options` expires.
    /// [`Group::offer`] skips such a member instead.
    ///
    /// A node has forwarders for up to 16,384 groups with two or more local members. Each member of
    /// a further group is sent its own copy.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, some nodes may already have the
    /// message, and no more copies are sent.
    ///
    /// # Errors
    /// As [`Group::send`].
    pub async fn send_with<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<SendOutcome, GroupError> {
        let payload = self.write(message, options)?;
        if let Backend::Fake(fake) = &self.pubsub.0 {
            return self.send_to_fake(fake, payload).await;
        }
        let mut fanout = Fanout::send(&self.name, payload);
        self.fan_out(&mut fanout, options).await?;
        Ok(fanout.into_outcome().map_err(SendError::from)?)
    }

    /// Sends a message to the members whose mailboxes have capacity, and reports which members were
    /// skipped. It waits for each node's receipt until the deadline in `options`, or 5 s if there
    /// is none. The message may overtake an earlier [`Group::send`].
    /// Collecting the receipts costs a round trip.
    ///
    /// # Errors
    /// As [`Group::send_with`]; [`GroupError::Start`] if the node is at its process limit.
    pub async fn offer<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<SendOutcome, GroupError> {
        let payload = self.write(message, options)?;
        if let Backend::Fake(fake) = &self.pubsub.0 {
            return self.send_to_fake(fake, payload).await;
        }
        let first_join = &self.pubsub.node()?.driver.first_join;
        if first_join.must_wait() && options.timeout().is_none() {
            first_join.wait().await;
        }

        let began = Instant::now();
        let ack_timeout = options.timeout().unwrap_or(OFFER_PATIENCE);
        let mut ack_inbox = self.attach().await?;
        let mut fanout = Fanout::offer(&self.name, ack_inbox.id(), payload);
        self.fan_out(&mut fanout, &options.clone().deadline(ack_timeout)).await?;

        let receive = async {
            while fanout.awaits_receipts()
                && let Some(input) = ack_inbox.receive().await
            {
                if let Input::Message(message) = input {
                    fanout.on_message(message.from, &message.payload);
                }
            }
        };
        // A timeout is not an error: the outcome reflects the acknowledgments received so far.
        _ = timeout(ack_timeout.saturating_sub(began.elapsed()), receive).await;
        Ok(fanout.into_outcome().map_err(SendError::from)?)
    }

    fn write<T: Serialize + ?Sized>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<Bytes, SendError> {
        self.pubsub.check_fan_out(options.channel_id())?;
        write_checked(message).map_err(SendError::Encode)
    }

    async fn send_to_fake(&self, fake: &Fake, payload: Bytes) -> Result<SendOutcome, GroupError> {
        fake.send(&self.name, payload);
        let mut outcome = SendOutcome::default();
        outcome.sent = self.count().await?;
        Ok(outcome)
    }

    async fn fan_out(&self, fanout: &mut Fanout, options: &SendOptions) -> Result<(), GroupError> {
        let node = self.pubsub.node()?;
        // Yield to the servers now and then, in case the caller sends in a loop that never waits.
        node.budget.spend().await;
        let has_joined = !node.driver.first_join.must_wait();
        let recipients = match node.read_groups(|it| fanout.read_from(it)).filter(|_| has_joined) {
            Some(recipients) => recipients,
            None => Box::pin(self.ask_for_recipients(node, fanout, options.timeout())).await?,
        };

        let mut waiting = Vec::new();
        for recipient in recipients {
            let destination = Destination::of(&recipient.process.into());
            if node.could_overtake(&destination) {
                Box::pin(node.in_order()).await;
            }
            let options = options.clone().with_destination(destination).relay();
            match node.try_send_bytes(recipient.process.node, fanout.copy(&recipient), &options) {
                Ok(()) => fanout.on_sent(&recipient, true),
                // The queue is full, and the fanout skips this recipient instead of waiting.
                Err(error) if error.is_full() && !fanout.on_full(&recipient) => {}
                Err(_) => waiting.push(recipient),
            }
        }

        if !waiting.is_empty() {
            // Wait concurrently, so that a slow recipient does not delay the others.
            let sends = waiting.iter().map(|to| self.send_when_possible(fanout, to, options));
            // Boxed because this path is rare, and would enlarge the future of every send.
            let results = Box::pin(join_all(sends)).await;
            for (recipient, result) in waiting.iter().zip(results) {
                // `None` means that the recipient left the group, so there is nothing to record.
                let Some(result) = result else { continue };
                fanout.on_sent(recipient, result.is_ok());
                if let Err(SendError::Command(error)) = &result {
                    fanout.on_error(error);
                }
            }
        }
        Ok(())
    }

    /// Waits for the first join until the deadline, and then for the server.
    async fn ask_for_recipients(
        &self,
        node: &Node,
        fanout: &mut Fanout,
        deadline: Option<Duration>,
    ) -> Result<Vec<Recipient>, GroupError> {
        if node.driver.first_join.must_wait()
            && let Some(deadline) = deadline
            && timeout(deadline, node.driver.first_join.wait()).await.is_err()
        {
            return Err(RequestError::from(CallError::Timeout).into());
        }
        let reply = self.ask(fanout.request().into()).await?;
        fanout.on_reply(reply).ok_or_else(not_understood)
    }

    /// Sends one copy under backpressure. Returns `None` if the recipient
    /// left the group in the meantime.
    async fn send_when_possible(
        &self,
        fanout: &Fanout,
        to: &Recipient,
        options: &SendOptions,
    ) -> Option<Result<(), SendError>> {
        let node = self.pubsub.node().ok()?;
        let mut options = options.clone().relay();

        // The wait for a session counts against the deadline.
        let began = Instant::now();
        await_session(node, fanout, to.process.node, options.timeout()).await;
        if let Some(timeout) = options.timeout() {
            options = options.deadline(timeout.saturating_sub(began.elapsed()));
        }

        let mut send = pin!(node.send_bytes_to(to.process, fanout.copy(to).clone(), &options));
        // While the send is blocked, check periodically whether the recipient has left.
        while let Some(query) = fanout.recheck(to) {
            if let Ok(result) = timeout(RECHECK, &mut send).await {
                return Some(result);
            }
            if self.ask(query.into()).await.is_ok_and(|reply| Fanout::has_left(&reply)) {
                return None;
            }
        }
        Some(send.await)
    }
}

/// Requests a session on demand if there is none, and waits for as long as the fanout says.
async fn await_session(node: &Node, fanout: &Fanout, to: NodeId, deadline: Option<Duration>) {
    let began = Instant::now();
    while to != node.id() {
        // Subscribe first, so that a change right after reading the routes is not missed.
        let mut version = node.driver.version.subscribe();
        let wait = {
            let routes = &node.driver.published.load().routes;
            if routes.awaits_session(to) {
                node.driver.prefer_session(to);
            }
            fanout.wait_for_session(to, routes, deadline)
        };
        let Some(left) = wait.and_then(|wait| wait.checked_sub(began.elapsed())) else { return };
        if !matches!(timeout(left, version.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}
