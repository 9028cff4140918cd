//! The handlers of a node, by identifier.

use alloc::vec::Vec;

use super::control::is_control;
use crate::config::{BroadcastConfig, Config, HandlerOptions, StoreConfig};
use crate::interface::declaration;
use crate::types::{ChannelId, HandlerId, HandlerName};
use crate::wire::ADDRESS_HANDLER;

/// One handler, as configured.
#[derive(Debug)]
pub(crate) struct Handler {
    pub(super) id: HandlerId,
    pub(super) channel: ChannelId,
    pub(super) options: HandlerOptions,
    /// See [`Handlers::is_library`].
    pub(super) is_library: bool,
}

impl Handler {
    /// Whether the application stores the messages.
    pub(super) fn has_store(&self) -> bool {
        self.options.store == StoreConfig::Application
    }
}

/// The configured and built-in handlers, sorted by identifier.
#[derive(Debug)]
pub(crate) struct Handlers {
    all: Vec<Handler>,
    /// The handlers of sessions on demand, even if this node only forwards their messages.
    rare: Vec<HandlerId>,
}

impl Handlers {
    pub(super) fn new(config: &Config) -> Self {
        let built_in = declaration::handlers().chain([BroadcastConfig::DEFAULT_HANDLER]);
        let rare = || declaration::on_demand_handlers().chain([ADDRESS_HANDLER]);
        let mut all = config.broadcast.handlers.clone();
        for name in built_in.chain(rare().filter(|_| config.on_demand.enabled)) {
            all.entry(HandlerName::new(name).expect("the constant name is valid")).or_default();
        }

        let rare: Vec<_> = rare().map(HandlerId::of_library).collect();
        let mut handlers: Vec<_> = all
            .iter()
            .map(|(name, options)| {
                // Validation makes sure that the channel exists. The default is a safe fallback.
                let channel = config.channels.id(options.channel.as_str());
                let channel = channel.unwrap_or(ChannelId::DEFAULT);
                let id = HandlerId::of(name);
                let is_library = is_control(id) || rare.contains(&id);
                Handler { id, channel, options: options.clone(), is_library }
            })
            .collect();
        handlers.sort_by_key(|handler| handler.id);
        Self { all: handlers, rare }
    }

    /// Whether the library itself uses a handler. Each node sends only a few such messages. So they
    /// never wait, and create no per-sender tree, whose heartbeats would cost more than they do.
    pub(super) fn is_library(&self, id: HandlerId) -> bool {
        is_control(id) || self.rare.contains(&id)
    }

    pub(super) fn get(&self, id: HandlerId) -> Option<&Handler> {
        let index = self.all.binary_search_by_key(&id, |handler| handler.id).ok()?;
        Some(&self.all[index])
    }

    /// Whether this node has a handler, and the application stores its messages.
    pub(super) fn has_store(&self, id: HandlerId) -> bool {
        self.get(id).is_some_and(Handler::has_store)
    }

    /// Whether this node has a handler, and delivers its messages to subscribers.
    pub(super) fn delivers(&self, id: HandlerId) -> bool {
        self.get(id).is_some_and(|handler| !handler.has_store())
    }

    /// The channel for messages of a handler. Messages of handlers that this node lacks use the
    /// default channel.
    pub(super) fn channel(&self, id: HandlerId) -> ChannelId {
        self.get(id).map_or(ChannelId::DEFAULT, |handler| handler.channel)
    }

    /// The handlers whose messages the application stores.
    pub(super) fn with_stores(&self) -> impl Iterator<Item = &Handler> {
        self.all.iter().filter(|handler| handler.has_store())
    }
}
