//! The handlers of a node, by identifier.

use alloc::vec::Vec;

use crate::config::{BroadcastConfig, Config, HandlerOptions, StoreConfig};
use crate::services::groups::{GROUP_HANDLER, NEWS_HANDLER};
use crate::services::keyed::HOST_HANDLER;
use crate::types::{ChannelId, HandlerId, HandlerName};
use crate::wire::ADDRESS_HANDLER;

/// One handler, as configured.
#[derive(Debug)]
pub(super) struct Handler {
    pub(super) id: HandlerId,
    pub(super) channel: ChannelId,
    pub(super) options: HandlerOptions,
    /// Whether each node sends only a few of its messages. Its sender then grows no own tree, whose
    /// heartbeats would cost more than the messages.
    pub(super) is_rare: bool,
}

impl Handler {
    /// Whether the application stores the messages.
    pub(super) fn keeps(&self) -> bool {
        self.options.store == StoreConfig::Application
    }
}

/// The handlers, including those that every node has, sorted by identifier.
#[derive(Debug)]
pub(super) struct Handlers(Vec<Handler>);

impl Handlers {
    pub(super) fn new(config: &Config) -> Self {
        let always = [BroadcastConfig::DEFAULT_HANDLER, GROUP_HANDLER, NEWS_HANDLER];
        let always = always.map(|name| HandlerName::new(name).expect("the constant name is valid"));
        let mut all = config.broadcast.handlers.clone();
        let rare = [ADDRESS_HANDLER, HOST_HANDLER];
        let on_demand = rare.into_iter().filter(|_| config.on_demand.enabled);
        for name in
            always.into_iter().chain(on_demand.filter_map(|name| HandlerName::new(name).ok()))
        {
            all.entry(name).or_default();
        }
        let mut handlers: Vec<_> = all
            .iter()
            .map(|(name, options)| {
                // Validation makes sure that the channel exists. The default is a safe fallback.
                let channel = config.channels.id(options.channel.as_str());
                let channel = channel.unwrap_or(ChannelId::DEFAULT);
                let is_rare = rare.contains(&name.as_str());
                Handler { id: HandlerId::of(name), channel, options: options.clone(), is_rare }
            })
            .collect();
        handlers.sort_by_key(|handler| handler.id);
        Self(handlers)
    }

    pub(super) fn get(&self, id: HandlerId) -> Option<&Handler> {
        let place = self.0.binary_search_by_key(&id, |handler| handler.id).ok()?;
        Some(&self.0[place])
    }

    /// The channel for messages of a handler. Messages of handlers that this node lacks use the
    /// default channel.
    pub(super) fn channel(&self, id: HandlerId) -> ChannelId {
        self.get(id).map_or(ChannelId::DEFAULT, |handler| handler.channel)
    }

    /// The handlers whose messages the application stores.
    pub(super) fn keepers(&self) -> impl Iterator<Item = &Handler> {
        self.0.iter().filter(|handler| handler.keeps())
    }
}
