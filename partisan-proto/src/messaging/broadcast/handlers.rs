//! The handlers of a node, by identifier.

use alloc::vec::Vec;

use crate::config::{BroadcastConfig, Config, HandlerOptions, StoreConfig};
use crate::interface::declaration;
use crate::types::{ChannelId, HandlerId, HandlerName};
use crate::wire::ADDRESS_HANDLER;

/// One handler, as configured.
#[derive(Debug)]
pub(super) struct Handler {
    pub(super) id: HandlerId,
    pub(super) channel: ChannelId,
    pub(super) options: HandlerOptions,
    /// Whether each node sends only a few messages of this handler. They do not create a per-sender
    /// tree, because its heartbeats would cost more than the messages.
    pub(super) is_rare: bool,
}

impl Handler {
    /// Whether the application stores the messages.
    pub(super) fn has_store(&self) -> bool {
        self.options.store == StoreConfig::Application
    }
}

/// The configured and built-in handlers, sorted by identifier.
#[derive(Debug)]
pub(super) struct Handlers(Vec<Handler>);

impl Handlers {
    pub(super) fn new(config: &Config) -> Self {
        let built_in = declaration::handlers().chain([BroadcastConfig::DEFAULT_HANDLER]);
        let rare = || declaration::on_demand_handlers().chain([ADDRESS_HANDLER]);
        let mut all = config.broadcast.handlers.clone();
        for name in built_in.chain(rare().filter(|_| config.on_demand.enabled)) {
            all.entry(HandlerName::new(name).expect("the constant name is valid")).or_default();
        }
        let mut handlers: Vec<_> = all
            .iter()
            .map(|(name, options)| {
                // Validation makes sure that the channel exists. The default is a safe fallback.
                let channel = config.channels.id(options.channel.as_str());
                let channel = channel.unwrap_or(ChannelId::DEFAULT);
                let is_rare = rare().any(|rare| rare == name.as_str());
                Handler { id: HandlerId::of(name), channel, options: options.clone(), is_rare }
            })
            .collect();
        handlers.sort_by_key(|handler| handler.id);
        Self(handlers)
    }

    pub(super) fn get(&self, id: HandlerId) -> Option<&Handler> {
        let index = self.0.binary_search_by_key(&id, |handler| handler.id).ok()?;
        Some(&self.0[index])
    }

    /// The channel for messages of a handler. Messages of handlers that this node lacks use the
    /// default channel.
    pub(super) fn channel(&self, id: HandlerId) -> ChannelId {
        self.get(id).map_or(ChannelId::DEFAULT, |handler| handler.channel)
    }

    /// The handlers whose messages the application stores.
    pub(super) fn with_stores(&self) -> impl Iterator<Item = &Handler> {
        self.0.iter().filter(|handler| handler.has_store())
    }
}
