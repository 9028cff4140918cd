//! What every machine gets with an input: the node's context, the handlers, the counters and the
//! random number generator. It contains no machine's state.

use core::ops::{Deref, DerefMut};

use super::BroadcastCounters;
use super::handlers::Handlers;
use crate::interface::{BroadcastTimer, Context, Timer};
use crate::types::log::Scope;
use crate::types::{Duration, NodeId, NodeName, Random};
use crate::wire::{ControlMessage, Custom, PlumtreeMessage};

/// What an [`Env`] adds to the node's context.
#[derive(Debug)]
pub(crate) struct Resources {
    pub(crate) handlers: Handlers,
    pub(crate) counters: BroadcastCounters,
    random: Random,
}

/// The node's [`Context`], with the [`Resources`] of broadcasts.
pub(crate) struct Env<'a> {
    context: Context<'a>,
    pub(crate) handlers: &'a Handlers,
    pub(crate) counters: &'a mut BroadcastCounters,
    pub(crate) random: &'a mut Random,
}

impl Resources {
    pub(crate) fn new(cx: &Context<'_>, random: Random) -> Self {
        Self { handlers: Handlers::new(cx.config), counters: BroadcastCounters::default(), random }
    }

    pub(crate) fn env<'a>(&'a mut self, context: Context<'a>) -> Env<'a> {
        let Self { handlers, counters, random } = self;
        Env { context, handlers, counters, random }
    }
}

impl Env<'_> {
    pub(crate) fn send_plumtree(&mut self, node: NodeId, message: PlumtreeMessage) {
        self.send(node, ControlMessage::Plumtree(message));
    }

    /// Sends a value whose bounded lists keep it below the size limit.
    pub(crate) fn send_custom_message(&mut self, node: NodeId, value: &impl Custom) {
        if let Ok(message) = ControlMessage::custom(value) {
            self.send(node, message);
        }
    }

    pub(crate) fn schedule(&mut self, timer: BroadcastTimer, after: Duration) {
        self.set_timer(Timer::Broadcast(timer), after);
    }
}

impl Scope for Env<'_> {
    fn local_node(&self) -> NodeId {
        self.context.local_node()
    }

    fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.context.name_of(node)
    }
}

impl<'a> Deref for Env<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Self::Target {
        &self.context
    }
}

impl DerefMut for Env<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.context
    }
}
