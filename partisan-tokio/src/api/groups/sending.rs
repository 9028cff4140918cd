//! Messages for all processes of a group.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::processes::groups::{MemberReply, MemberRequest, Recipient, SendOutcome};
use partisan_proto::types::write_whole;
use partisan_proto::wire::Destination;
use serde::Serialize;

use super::{Group, GroupError, not_understood};
use crate::{Input, SendError, SendOptions};

/// How long [`Group::offer`] waits for the answers of nodes, unless it has a deadline.
const OFFER_PATIENCE: Duration = Duration::from_secs(5);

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
    /// until the deadline of `options`. [`Group::offer`] passes it over instead.
    ///
    /// # Errors
    /// [`GroupError::Request`]; [`GroupError::Send`].
    pub async fn send_with<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<SendOutcome, GroupError> {
        let payload = self.write(message, options)?;
        let recipients = self.recipients(MemberRequest::Recipients(self.name.clone())).await?;
        let (node, mut outcome, mut copies) =
            (self.server.node(), SendOutcome::default(), Vec::new());
        for recipient in recipients {
            let destination = Destination::of(&recipient.process.into());
            let may_go = !node.could_overtake(&destination);
            let options = options.clone().with_destination(destination);
            match may_go && node.try_send_bytes(recipient.process.node, &payload, &options).is_ok()
            {
                true => outcome.on_sent(&recipient, true),
                false => copies.push((recipient, payload.clone())),
            }
        }
        if copies.is_empty() {
            return Ok(outcome);
        }
        // On the heap because it is rare, and would be copied with each message.
        for (recipient, is_sent) in Box::pin(self.send_copies(copies, options)).await {
            outcome.on_sent(&recipient, is_sent);
        }
        Ok(outcome)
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
        let (node, payload) = (self.server.node(), self.write(message, options)?);
        let (began, patience) =
            (tokio::time::Instant::now(), options.time_limit().unwrap_or(OFFER_PATIENCE));
        let mut receipts = self.attach().await?;
        let offer = SendOutcome::offer(&self.name, receipts.id(), &payload);
        let (mut outcome, mut copies) = (SendOutcome::default(), Vec::new());
        for recipient in self.recipients(MemberRequest::OfferRecipients(self.name.clone())).await? {
            if !recipient.is_member {
                copies.push((recipient, offer.clone()));
                continue;
            }
            let member = recipient.process;
            let options = options.clone().with_destination(Destination::of(&member.into()));
            match node.try_send_bytes(member.node, &payload, &options) {
                Ok(()) => outcome.on_sent(&recipient, true),
                Err(error) if error.is_full() => outcome.passed_over.push(member),
                Err(_) => copies.push((recipient, payload.clone())),
            }
        }
        let mut awaited = 0_usize;
        for (recipient, is_sent) in
            self.send_copies(copies, &options.clone().deadline(patience)).await
        {
            // An offer is unconfirmed until its receipt comes.
            outcome.on_sent(&recipient, is_sent && recipient.is_member);
            awaited += usize::from(is_sent && !recipient.is_member);
        }
        let receive = async {
            while awaited > 0
                && let Some(input) = receipts.receive().await
            {
                if let Input::Message(message) = input {
                    awaited -= usize::from(outcome.on_message(message.from, &message.payload));
                }
            }
        };
        _ = tokio::time::timeout(patience.saturating_sub(began.elapsed()), receive).await;
        Ok(outcome)
    }

    async fn recipients(&self, request: MemberRequest) -> Result<Vec<Recipient>, GroupError> {
        match self.ask(request).await? {
            MemberReply::Recipients(recipients) => Ok(recipients),
            _ => Err(not_understood()),
        }
    }

    fn write<T: Serialize + ?Sized>(
        &self,
        message: &T,
        options: &SendOptions,
    ) -> Result<Bytes, SendError> {
        self.server.node().check_fan_out(options.chosen_channel())?;
        write_whole(message).map_err(SendError::Encode)
    }

    /// Sends all copies at the same time, so that a slow recipient delays no other. Returns whether
    /// each was sent.
    async fn send_copies(
        &self,
        copies: Vec<(Recipient, Bytes)>,
        options: &SendOptions,
    ) -> Vec<(Recipient, bool)> {
        let (node, options, mut sends) = (self.server.node(), &options.clone().relay(), Vec::new());
        for (recipient, payload) in copies {
            sends.push(async move {
                (recipient, node.send_bytes_to(recipient.process, payload, options).await.is_ok())
            });
        }
        join_all(sends).await
    }
}
