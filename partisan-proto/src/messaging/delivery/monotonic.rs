//! Sends and receives on monotonic channels. [`Newest`](super::newest::Newest) stores the latest
//! message for each *place*: a combination of channel, ordering key and destination.

use alloc::boxed::Box;

use bytes::Bytes;

use super::Deliveries;
use super::newest::place_of;
use super::outgoing::Outgoing;
use super::receivers::is_permanently_missing;
use super::reused_numbers::hash_content;
use super::sending::want_session;
use crate::interface::oversize::fit;
use crate::interface::{Action, Answer, Context, Delivery, Lane, Routes, Send, Transport};
use crate::types::ordered::OrderedSet;
use crate::types::{ChannelId, CommandError, Instance, LossCause, NodeId};
use crate::wire::{Frame, NewestHeader};

/// More than the header of any value, with the longest destination.
const MAX_HEADER_BYTES: usize = 512;

impl Deliveries {
    /// Sends a message of the application on a monotonic channel.
    pub(crate) fn send_newest(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        send: Send,
    ) -> Result<Answer, CommandError> {
        let Send { to, channel, key, relay, .. } = send;
        match cx.routes.check(to) {
            // Messages wait for known nodes that are not connected.
            Ok(_) | Err(CommandError::Disconnected(_) | CommandError::NotYetConnected(_)) => {}
            Err(_) if cx.routes.awaits_session(to) => {}
            Err(error) => return Err(cx.routes.explain(error)),
        }
        if relay {
            return Err(CommandError::NotSupported(
                "relays of messages of monotonic channels; use another channel",
            ));
        }

        self.check_size(cx.routes, &send)?;

        let limit = cx.config.delivery.max_places;
        let lane = Lane { channel, key };
        let can_add_place = self.places < limit || self.competing_places(cx.routes, to) < limit;
        let outgoing = self.outgoing.entry(to).or_insert_with(|| Outgoing::after(self.used));
        let places_before = outgoing.newest.len();
        let stored = outgoing.newest.put(lane, send.destination, send.payload, can_add_place);
        self.places += outgoing.newest.len() - places_before;
        let (place, superseded) = stored.ok_or(CommandError::TooManyPlaces { limit })?;
        outgoing.newest_at = cx.now;
        cx.losses.record(LossCause::Superseded, superseded.into());

        want_session(cx, to);
        self.flush_newest(cx, transport, to, &[place], &mut OrderedSet::new());
        self.set_timer(cx, to);
        Ok(Answer::Done)
    }

    /// Refuses a value that a connected peer would not accept, before it can replace an earlier one.
    fn check_size(&self, routes: &Routes, send: &Send) -> Result<(), CommandError> {
        let at_most = MAX_HEADER_BYTES + send.payload.len();
        if routes.session(send.to).is_none_or(|peer| at_most <= peer.max_frame as usize) {
            return Ok(());
        }
        let Send { to, channel, key, destination, payload, .. } = send.clone();
        let place = place_of(Lane { channel, key }, &destination);
        let number = self.outgoing.get(&to).map_or(self.used, |it| it.newest.last()) + 1;
        let header = Box::new(NewestHeader { place, number, destination });
        routes.fits(to, fit(routes, to, Frame::Newest { header, payload }).payload_frame_len())
    }

    /// The places that count toward the limit for a value to `to`. Those of nodes that are down
    /// may stay for hours, so they count only against such nodes.
    fn competing_places(&self, routes: &Routes, to: NodeId) -> usize {
        let is_healthy = |node: NodeId| {
            let has_failed = self.outgoing.get(&node).is_some_and(|it| it.unreachable.is_some());
            routes.session(node).is_some()
                || (!has_failed && (routes.is_connecting(node) || routes.awaits_session(node)))
        };
        if !is_healthy(to) {
            return self.places;
        }
        self.outgoing
            .iter()
            .filter(|(node, _)| is_healthy(**node))
            .map(|(_, it)| it.newest.len())
            .sum()
    }

    /// Transmits the pending messages of these places, as far as their windows allow. Skips the
    /// lanes in `congested`, and adds any others that it finds.
    pub(super) fn flush_newest(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        to: NodeId,
        places: &[u64],
        congested: &mut OrderedSet<Lane>,
    ) {
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return };
        let window = cx.config.delivery.monotonic_window;

        for &place in places {
            let Some((lane, frame)) = outgoing.newest.frame(place, window) else { continue };
            // Skip the place while its lane or its destination mailbox applies backpressure.
            if congested.contains(&lane) || cx.routes.holds(to, &frame) {
                continue;
            }

            match transport.transmit(cx, to, lane, frame) {
                Ok(connection) => outgoing.newest.sent(place, connection, cx.now),
                Err(error) if error.is_permanent() => {
                    outgoing.newest.remove(place);
                    self.places -= 1;
                    cx.losses.record(LossCause::Expired, 1);
                }
                // Any other error is temporary, so the message stays unsent for a later flush.
                Err(_) => _ = congested.insert(lane),
            }
        }
    }

    /// Queues the pending message of each place before the connections close. Windows and
    /// backpressure no longer apply, because no acknowledgment would arrive in time, and each place
    /// adds only one message.
    pub(super) fn send_last_values(&mut self, cx: &mut Context<'_>) {
        let window = usize::MAX;
        for (to, Outgoing { newest, .. }) in self.outgoing.iter() {
            for (lane, frame) in
                newest.unsent().into_iter().filter_map(|it| newest.frame(it, window))
            {
                let bytes = frame.payload_frame_len();
                match cx.routes.lane(*to, lane.channel, lane.key, bytes, |_| 0) {
                    Ok(connection) => cx.send_on(connection, frame),
                    Err(_) => cx.losses.record(LossCause::Expired, 1),
                }
            }
        }
    }

    /// Handles a message of a monotonic channel.
    pub(crate) fn receive_newest(
        &mut self,
        cx: &mut Context<'_>,
        (from, channel): (Instance, ChannelId),
        header: NewestHeader,
        payload: Bytes,
    ) {
        let limit = cx.config.delivery.max_places;
        let content_hash = hash_content(&header.destination, &payload);
        let may_get_receiver =
            !is_permanently_missing(&header.destination) && !cx.has_receiver(&header.destination);
        let Some(incoming) = self.incoming_of(cx, from) else { return };

        // A node that has just started may still register the name, so withhold the acknowledgement
        // to force a retransmission. Do so only for a limited time, because monotonic messages
        // never expire within a session.
        if may_get_receiver && incoming.began_since(cx.now, cx.config.delivery.expire_after) {
            return self.counters.refused += 1;
        }

        if incoming.record_newest(&header, content_hash, cx.now, limit) {
            self.counters.delivered += 1;
            let from = from.node;
            let relayed = false;
            let destination = header.destination;
            cx.act(Action::Deliver(Delivery { from, channel, relayed, destination, payload }));
        } else {
            self.counters.duplicates += 1;
        }
        self.acknowledge_soon(cx, from.node);
    }

    /// Drops the messages for a node that has left, was removed, or has been unreachable for too
    /// long.
    pub(super) fn drop_monotonic_if_gone(&mut self, cx: &Context<'_>, to: NodeId) {
        if let Err(CommandError::UnknownNode(_)) = cx.routes.reachable(to)
            && let Some(outgoing) = self.outgoing.get_mut(&to)
            && match outgoing.unreachable {
                // A session on demand has failed: keep the messages until they expire.
                Some(_) => outgoing.newest_at + cx.config.delivery.expire_after <= cx.now,
                // Otherwise keep them only while such a session may still open.
                None => !cx.routes.awaits_session(to),
            }
        {
            let dropped = outgoing.newest.forget();
            self.places -= dropped;
            cx.losses.record(LossCause::Expired, dropped as u64);
        }
    }
}
