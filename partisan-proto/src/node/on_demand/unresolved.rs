//! Queues the casts of a decoded reference whose channel number is monotonic on this node.
//!
//! Only the session reveals whether the peer numbers that channel alike, or whether the casts fall
//! back to `default`. So all of them are kept while the queue has capacity. Beyond that, the newest
//! replaces the older ones, because a monotonic channel never applies backpressure.

use super::{Entry, Parts, Waiting};
use crate::connections::Need;
use crate::interface::{Answer, Context, Send};
use crate::types::{ChannelId, CommandError, NodeId};

impl Waiting {
    /// Removes the messages that have the channel, ordering key and destination of `newest`.
    pub(in crate::node) fn supersede(&mut self, newest: &Send) {
        let place = (newest.channel, newest.key, &newest.destination);
        let mut count = 0;
        for entry in self.take(newest.to) {
            match entry {
                Entry::Message(it) if (it.channel, it.key, &it.destination) == place => count += 1,
                Entry::Superseded(channel, earlier) if channel == newest.channel => {
                    count += earlier
                }
                entry => self.push(newest.to, entry),
            }
        }

        if count > 0 {
            self.push(newest.to, Entry::Superseded(newest.channel, count));
        }
    }
}

impl Parts<'_> {
    /// Accepts such a cast for a node whose session is not open.
    pub(in crate::node) fn send_unresolved(
        &mut self,
        cx: &mut Context<'_>,
        send: Send,
    ) -> Result<Answer, CommandError> {
        let monotonic = self.presumed_monotonic(cx, send.to, send.channel);
        let parts = self.optional.get_or_create(cx);
        if let Some(channel) = monotonic.filter(|_| parts.waiting.is_full(send.to)) {
            parts.waiting.supersede(&send);
            // Other traffic has filled the queue.
            if parts.waiting.is_full(send.to) {
                let send = Send { channel, ..send };
                return parts.deliveries.send_newest(cx, &mut self.transport, send);
            }
        }
        self.send_later(cx, send, Need::Required)
    }

    /// Moves the queued casts to their monotonic channels, which keep the newest even if the dial
    /// has failed. Call this while senders are still paused, so that only the newest is sent.
    pub(super) fn release_monotonic(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(parts) = self.optional.get_mut() else { return };
        for entry in parts.waiting.take(node) {
            let monotonic = match entry {
                Entry::Message(Send { channel, .. }) | Entry::Superseded(channel, _) => {
                    self.presumed_monotonic(cx, node, channel)
                }
                _ => None,
            };

            let parts = self.optional.get_or_create(cx);
            let is_done = match (&entry, monotonic) {
                (Entry::Message(send), Some(channel)) => {
                    let send = Send { channel, ..send.clone() };
                    parts.deliveries.send_newest(cx, &mut self.transport, send).is_ok()
                }
                // The channel would have dropped the superseded casts too.
                (_, Some(_)) => true,
                (_, None) => false,
            };
            if !is_done {
                parts.waiting.push(node, entry);
            }
        }
    }

    /// The monotonic channel that a foreign one stands for, by what is known about `node`.
    pub(in crate::node) fn presumed_monotonic(
        &self,
        cx: &Context<'_>,
        node: NodeId,
        channel: ChannelId,
    ) -> Option<ChannelId> {
        channel.foreign_number()?;
        let local = channel.resolve(self.transport.connections.presumed_common_channels(cx, node));
        cx.config.channels.is_monotonic(local).then_some(local)
    }
}
