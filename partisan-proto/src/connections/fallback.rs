//! Reports the channels that fall back to `default`, so that a mistyped name shows.

use alloc::vec::Vec;

use crate::interface::{Context, Notification};
use crate::types::{ChannelId, NodeId};

/// The channels that have been reported. Each is reported once, however many peers lack it.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks(Vec<ChannelId>);

impl Fallbacks {
    pub(crate) fn on_session(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for id in (0..cx.config.channels.count()).map(ChannelId) {
            if cx.routes.falls_back(node, id)
                && !self.0.contains(&id)
                && let Some(channel) = cx.config.channels.name(id).cloned()
            {
                self.0.push(id);
                cx.notify(Notification::ChannelFallback { node, channel });
            }
        }
    }
}
