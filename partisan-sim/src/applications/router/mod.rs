//! A pub/sub router, modeled on Bondy.
//!
//! Each node has a router, which serves the local processes and tracks the topics that other
//! routers subscribe to. An event is sent once to each node with a subscriber. All events of a
//! publishing session use the same lane, which the session's ordering key selects. This spreads the
//! sessions over several connections, and keeps each session in FIFO order.
//!
//! **Guarantees,** under all node and connection failures:
//! 1. A subscriber receives only events of its topics, each at most once and unchanged.
//! 2. The events of one session arrive in the order in which they were published, across all
//!    topics.
//! 3. There is no gap between two events that arrived, unless a connection between the two nodes
//!    was lost in the meantime, or a mailbox was full.
//! 4. An acknowledged subscription eventually reaches every connected node. Events that are
//!    published there afterward arrive.
//!
//! **Limits:** An event does not reach nodes that are not directly connected to the publisher's
//! node, as with partial views. It may be lost when a connection breaks. There is no order between
//! sessions. Subscriptions and sessions do not survive their node.

mod listener;
mod server;
mod trial;

pub use listener::{Heard, Listener, MAX_HEARD};
pub use server::{
    Event, MAX_SESSIONS, MAX_SUBSCRIPTIONS, MAX_TOPIC, Router, RouterCall, RouterCast,
    RouterRefusal, RouterReply, Session, Topic,
};
pub use trial::Trial;

use partisan_proto::{ChannelId, ChannelName, ChannelOptions, Channels, Config, ProcessName};

/// The name of the router on each node.
pub const NAME: &str = "router";
/// The channel of events.
pub const CHANNEL: &str = "events";
/// The number of lanes of this channel.
pub const LANES: u8 = 4;

/// The name of the router.
#[must_use]
pub fn server_name() -> ProcessName {
    super::process_name(NAME)
}

/// Adds the channel of events to the configuration of the nodes. If the maximum number of channels
/// is reached, events use the default channel.
///
/// # Panics
/// Never: the name is valid.
pub fn configure(config: &mut Config) {
    let events = ChannelName::new(CHANNEL).expect("a short plain name is good");
    let others = config.channels.iter().map(|(_, name, options)| (name.clone(), options));
    let others = others.filter(|(name, _)| *name != events);
    let all = others.chain([(events.clone(), ChannelOptions::lanes(LANES))]);
    if let Ok(channels) = Channels::new(all) {
        config.channels = channels;
    }
}

/// The channel of events, or the default channel if it is not configured.
#[must_use]
pub fn channel(config: &Config) -> ChannelId {
    config.channels.id(CHANNEL).unwrap_or(ChannelId::DEFAULT)
}
