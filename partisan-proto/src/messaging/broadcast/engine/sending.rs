//! This node's own broadcasts: the paper's `Broadcast`.

use alloc::sync::Arc;

use super::Engine;
use super::gossip::deliver;
use crate::config::Config;
use crate::interface::oversize::drop_trailer;
use crate::interface::{Broadcast, Routes};
use crate::messaging::broadcast::burst::{Burst, Pace};
use crate::messaging::broadcast::control::{is_control, make_direct, rebuilds_tree};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::flow::{Admission, TICK};
use crate::messaging::broadcast::handlers::{Handler, Handlers};
use crate::messaging::broadcast::run::{Run, message_count, unbatched, with_next_hop};
use crate::types::{CommandError, Instance, Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, MAX_KEY};

impl Engine {
    /// Broadcasts a message of the application.
    pub(crate) fn send(
        &mut self,
        cx: &mut Env<'_>,
        Broadcast { handler, key, payload }: Broadcast,
    ) -> Result<MessageId, CommandError> {
        let found = cx.handlers.get(handler).ok_or(CommandError::UnknownHandler(handler))?;
        let stored = found.has_store();
        if key.len() > MAX_KEY {
            return Err(CommandError::KeyTooLong { bytes: key.len(), limit: MAX_KEY });
        }

        let own = self.trees.has_ready_tree(cx.now, cx.me.instance) && !is_control(handler);
        let id = self.log.next_id(cx.me.instance);
        let mut message = BroadcastMessage { id, hops: 0, own, stored, handler, key, payload };
        let check_size = |message: &BroadcastMessage| {
            check_size(message, found.options.max_payload, cx.config.connections.max_frame)
        };
        if let Err(error) = check_size(&message) {
            message.payload = drop_trailer(&message.payload).ok_or(error)?;
            check_size(&message)?;
        }
        if let Some(node) = self.bottleneck(cx.now, id.origin, cx.config, cx.routes, found) {
            self.flow.start_ticking(cx);
            return Err(self.admission.refuse(cx, handler, node));
        }

        let max_frame_len = message.frame_len() + MAX_KEY;
        let lanes = &*self.flow.lanes_mut();
        let first_hop = 1;
        let has_lane =
            |node| lanes.select(cx, node, (id, handler), first_hop, max_frame_len).is_ok();
        let peers = make_direct(cx, &mut message, has_lane);
        let message = Arc::new(message);
        if !peers.is_empty() {
            let onward = [with_next_hop(&message)];
            peers.into_iter().for_each(|node| _ = self.flow.push_now(cx, node, &onward));
        }
        self.originate(cx, &[message]);
        Ok(id)
    }

    /// Broadcasts the messages of a burst, as one run.
    pub(crate) fn send_burst(&mut self, cx: &mut Env<'_>, burst: Burst) {
        if burst.is_empty() {
            return;
        }
        let first = self.log.next_id(cx.me.instance);
        let batch = burst.into_batch(first, self.trees.has_ready_tree(cx.now, cx.me.instance));
        if cx.routes.has_broadcast_batches && batch.message_count() > 1 {
            self.originate(cx, &[Arc::new(batch)]);
        } else {
            self.originate(cx, &unbatched(&batch));
        }
    }

    /// Broadcasts a run that has this node's next sequence numbers.
    fn originate(&mut self, cx: &mut Env<'_>, run: &Run) {
        let me = cx.me.instance;
        let handler = run[0].target_handler();
        cx.counters.sent += message_count(run) as u64;
        self.streak.on_sent(cx.now, handler, message_count(run));
        let overflow = self.log.record(cx, run);
        self.on_overflow(cx, me, overflow);

        // A handler with a store gets no local delivery.
        let is_delivered = !run[0].stored
            && cx.handlers.get(handler).is_some_and(|it| it.options.deliver_to_sender);
        if is_delivered {
            deliver(cx, run);
        }
        let weight = self.forward(cx, run, None, &[]);
        if is_delivered {
            self.consumers.on_delivered(cx, run, weight, cx.config.broadcast.cache.memory());
        }

        if !is_control(handler) {
            self.trees.on_sent(cx, handler);
        } else if self.trees.shared().damage(me).is_some_and(|it| rebuilds_tree(&run[0], it)) {
            self.trees.ensure_root(cx);
        }
    }

    /// Decides how the next broadcasts should be sent: singly, in a burst, or after a wait.
    pub(crate) fn pace(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
        handlers: &Handlers,
    ) -> Pace {
        let Some(handler) = self.streak.bursting(now).and_then(|id| handlers.get(id)) else {
            return Pace::Single;
        };
        if let Some(node) = self.bottleneck(now, me, config, routes, handler) {
            return Pace::Wait { node, until: now + TICK };
        }

        // A burst is sent as one unit, for one handler. That rules out a handler with a store,
        // which validates each message, and control broadcasts, which are routed individually.
        if handler.has_store() || is_control(handler.id) {
            return Pace::Single;
        }
        // Beyond its credit, a burst would be followed by a long pause.
        let local = self.consumers.credit(me, Some(handler.id), config.broadcast.cache.memory());
        let credit = Admission::credit(&self.flow, me, config).min(local.unwrap_or(u64::MAX));
        Pace::Burst(Burst::new(config, handler, self.log.next_id(me), credit))
    }

    /// The node for which a broadcast would have to wait, if any.
    fn bottleneck(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
        handler: &Handler,
    ) -> Option<NodeId> {
        if self.consumers.credit(me, Some(handler.id), config.broadcast.cache.memory()) == Some(0) {
            return Some(me.node);
        }
        if routes.is_joining && !handler.is_library && self.fills_half_of_cache(me, config) {
            return Some(me.node);
        }
        if !handler.is_library
            && let Some(node) =
                self.trees.awaited_neighbor(now, me, |node| self.flow.round_trip(node))
            && self.admission.is_bursting(&self.flow, me)
        {
            return Some(node);
        }

        let (_, tree) = self.trees.resolve(self.trees.has_ready_tree(now, me), me);
        self.admission
            .bottleneck(&self.flow, me, config, routes, handler, |node| tree.is_eager(node))
    }

    /// A joining node's future neighbors get its messages from the cache, so none of them may be evicted.
    fn fills_half_of_cache(&self, me: Instance, config: &Config) -> bool {
        let limits = &config.broadcast.cache;
        let cache = self.log.cache();
        let first = MessageId { origin: me, sequence: 1 };
        cache.last_of(me) > limits.messages as u64 / 2
            || cache.weight_from(first) > limits.bytes as u64 / 2
    }

    /// The bottleneck of each handler whose senders were refused.
    pub(super) fn bottlenecks_of_waiting(
        &self,
        cx: &Env<'_>,
    ) -> impl Iterator<Item = Option<NodeId>> {
        let handlers = self.admission.waiting().iter().filter_map(|id| cx.handlers.get(*id));
        handlers
            .map(|handler| self.bottleneck(cx.now, cx.me.instance, cx.config, cx.routes, handler))
    }
}

fn check_size(
    message: &BroadcastMessage,
    max_payload: u32,
    max_frame: u32,
) -> Result<(), CommandError> {
    let bytes = message.payload.len();
    if bytes > max_payload as usize {
        return Err(CommandError::BroadcastTooLarge { bytes, most: max_payload as usize });
    }
    let bytes = message.frame_len();
    if bytes > max_frame as usize {
        return Err(CommandError::PayloadTooLarge { bytes, most: max_frame as usize });
    }
    Ok(())
}
