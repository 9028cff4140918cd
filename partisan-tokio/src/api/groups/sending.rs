//! Messages for all processes of a group.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::processes::groups::{Fanout, OFFER_PATIENCE, RECHECK, Recipient, SendOutcome};
use partisan_proto::types::write_whole;
use partisan_proto::wire::Destination;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::{Group, GroupError, not_understood};
use crate::api::pubsub::{Backend, Fake};
use crate::{Input, SendError, SendOptions};

impl Group {
    /// As [`Group::send_with`], on the default channel and without a deadline. Returns to how many
    /// processes the message was sent.
    ///
    /// # Errors
    /// [`GroupError::Request`]; [`GroupError::Send`] if the message does not serialize.
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
    ) -> Result<usize, GroupError> {
        Ok(self.send_with(message, &SendOptions::default()).await?.sent)
    }

    /// Sends a message to every process of the group: one copy to each node, by way of other nodes
    /// where necessary. Like all plain messages it may get lost with a connection.
    ///
    /// A member that does not read holds up the other members of its node, and in the end the sender,
    /// until it leaves or until the deadline of `options`. [`Group::offer`] passes it over instead. If this
    /// is canceled, some nodes may have got the message, and nothing more is sent.
    ///
    /// # Errors
    /// [`GroupError::Request`]; [`GroupError::Send`].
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
        Ok(fanout.into_outcome())
    }

    /// Sends a message to the processes of the group that have room for it, and tells which were
    /// passed over. It waits for the answer of each node, until the deadline of `options` or for 5 s.
    /// It may overtake an earlier [`Group::send`].
    ///
    /// # Errors
    /// As [`Group::send_with`]; [`GroupError::Start`] if the node has no room for one more process.
    pub async fn offer<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<SendOutcome, GroupError> {
        let payload = self.write(message, options)?;
        let began = Instant::now();
        if let Backend::Fake(fake) = &self.pubsub.0 {
            return self.send_to_fake(fake, payload).await;
        }
        let patience = options.time_limit().unwrap_or(OFFER_PATIENCE);
        let mut receipts = self.attach().await?;
        let mut fanout = Fanout::offer(&self.name, receipts.id(), payload);
        self.fan_out(&mut fanout, &options.clone().deadline(patience)).await?;
        let receive = async {
            while fanout.awaits_receipts()
                && let Some(input) = receipts.receive().await
            {
                if let Input::Message(message) = input {
                    fanout.on_message(message.from, &message.payload);
                }
            }
        };
        _ = timeout(patience.saturating_sub(began.elapsed()), receive).await;
        Ok(fanout.into_outcome())
    }

    fn write<T: Serialize + ?Sized>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<Bytes, SendError> {
        self.pubsub.check_fan_out(options.chosen_channel())?;
        write_whole(message).map_err(SendError::Encode)
    }

    async fn send_to_fake(&self, fake: &Fake, payload: Bytes) -> Result<SendOutcome, GroupError> {
        fake.send(&self.name, payload);
        let mut outcome = SendOutcome::default();
        outcome.sent = self.count().await?;
        Ok(outcome)
    }

    async fn fan_out(&self, fanout: &mut Fanout, options: &SendOptions) -> Result<(), GroupError> {
        let node = self.pubsub.node()?;
        let mut waiting = Vec::new();
        let reply = self.ask(fanout.request().into()).await?;
        for recipient in fanout.on_reply(reply).ok_or_else(not_understood)? {
            let destination = Destination::of(&recipient.process.into());
            if node.could_overtake(&destination) {
                Box::pin(node.in_order()).await;
            }
            let options = options.clone().with_destination(destination);
            match node.try_send_bytes(recipient.process.node, fanout.copy(&recipient), &options) {
                Ok(()) => fanout.on_sent(&recipient, true),
                Err(error) if error.is_full() && !fanout.on_full(&recipient) => {}
                Err(_) => waiting.push(recipient),
            }
        }
        if !waiting.is_empty() {
            // All wait at the same time, so that a slow recipient delays no other.
            let sends = waiting.iter().map(|to| self.when_possible(fanout, to, options));
            // On the heap because it is rare, and would be copied with each message.
            let results = Box::pin(join_all(sends)).await;
            for (recipient, is_sent) in waiting.iter().zip(results) {
                is_sent.into_iter().for_each(|is_sent| fanout.on_sent(recipient, is_sent));
            }
        }
        Ok(())
    }

    /// Returns whether the copy was sent. `None` if its recipient has left.
    async fn when_possible(
        &self,
        fanout: &Fanout,
        to: &Recipient,
        options: &SendOptions,
    ) -> Option<bool> {
        let node = self.pubsub.node().ok()?;
        let options = options.clone().relay();
        let mut send = pin!(node.send_bytes_to(to.process, fanout.copy(to).clone(), &options));
        while let Some(question) = fanout.recheck(to) {
            if let Ok(result) = timeout(RECHECK, &mut send).await {
                return Some(result.is_ok());
            }
            if self.ask(question.into()).await.is_ok_and(|reply| Fanout::has_left(&reply)) {
                return None;
            }
        }
        Some(send.await.is_ok())
    }
}
