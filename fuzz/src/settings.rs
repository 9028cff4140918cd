//! Settings and specs of two nodes, with any values that a configuration accepts.

use std::sync::Arc;

use arbitrary::Arbitrary;
use bytes::BytesMut;
use partisan_proto::config::{KeepAliveConfig, ManagerConfig};
use partisan_proto::wire::{ControlMessage, Decoded, Frame, decode, encode};
use partisan_proto::{
    Action, Address, ChannelName, ChannelOptions, Channels, Config, Duration, Incarnation,
};

use crate::watch::{Watched, address, config, manager, tags};

/// The maximum number of lanes per channel. It exceeds a node's connection limit.
const MAX_LANES: u8 = 64;
/// The maximum number of addresses in a spec.
const MAX_ADDRESSES: u16 = 8;
/// The names of the optional channels.
const CHANNELS: [&str; 3] = ["alpha", "bulk", "zeta"];

/// The settings of both nodes.
#[derive(Debug, Arbitrary)]
pub(crate) struct Settings {
    manager: u8,
    /// Whether to rewrite handshakes so that each node's peer seems to lack the default channel.
    hides_default: bool,
    nodes: [NodeSettings; 2],
}

/// The settings of one node.
#[derive(Debug, Arbitrary)]
struct NodeSettings {
    /// The lanes of the default channel and of the others; 0 if the node does not have the channel.
    lanes: [u8; 4],
    monotonic: bool,
    fallback: bool,
    on_demand: bool,
    addresses: u8,
    incarnation: u8,
    /// In milliseconds: the idle timeout, the ping timeout, the retention of removals, and the
    /// retention of dead members.
    spans: [u16; 4],
}

impl Settings {
    /// Whether each node's peer should seem to lack the default channel.
    pub(crate) const fn hides_default(&self) -> bool {
        self.hides_default
    }

    /// Starts both nodes, and returns their first actions.
    pub(crate) fn start(&self) -> [(Watched, Vec<Action>); 2] {
        let (manager, roles) = match self.manager {
            0..=63 => (config(false).manager.clone(), [""; 2]),
            number => manager(number),
        };
        [("a", 0), ("b", 1)].map(|(name, which)| {
            let settings = &self.nodes[which];
            let incarnation = Incarnation(1 + u64::from(settings.incarnation));
            let config = settings.config(manager.clone());
            Watched::start_at(
                name,
                settings.addresses(which as u16),
                incarnation,
                config,
                tags(roles[which]),
            )
        })
    }
}

impl NodeSettings {
    fn addresses(&self, which: u16) -> Vec<Address> {
        let count = u16::from(self.addresses) % (MAX_ADDRESSES + 1);
        (0..count).map(|number| address(1 + which + 2 * number)).collect()
    }

    fn channels(&self) -> Channels {
        let names = [Channels::DEFAULT].into_iter().chain(CHANNELS);
        let channels = names.zip(self.lanes).filter(|(_, lanes)| *lanes > 0);
        let channels = channels.map(|(name, lanes)| {
            let plain = ChannelOptions::lanes(1 + lanes % MAX_LANES);
            let options = ChannelOptions { monotonic: self.monotonic, ..plain };
            (ChannelName::new(name).expect("a good name"), options)
        });
        Channels::new(channels).expect("good channels")
    }

    fn config(&self, mut manager: ManagerConfig) -> Arc<Config> {
        let [idle, ping, removals, dead] =
            self.spans.map(|span| Duration::from_millis(1 + u64::from(span)));
        match &mut manager {
            ManagerConfig::Pluggable(config) => {
                (config.removal_spread, config.removal_memory) = (removals, removals * 2);
                config.forget_after = dead;
            }
            ManagerConfig::ClientServer(config) => {
                (config.removal_spread, config.removal_memory) = (removals, removals * 2);
            }
            ManagerConfig::HyParView(config) => Arc::make_mut(config).removal_memory = removals,
            _ => {}
        }
        let mut config =
            Config { channels: self.channels(), manager, ..Config::clone(&config(false)) };
        config.connections.keep_alive = KeepAliveConfig {
            idle_timeout: idle,
            ping_timeout: ping,
            ..KeepAliveConfig::default()
        };
        config.connections.channel_fallback = self.fallback;
        config.on_demand.enabled = self.on_demand;
        Arc::new(config)
    }
}

/// Changes the name of the default channel in a spec that a node sends.
pub(crate) fn hide_default(frame: &mut Frame) {
    const NAME: &[u8] = b"\x07default";
    if !matches!(frame, Frame::Control(ControlMessage::Confirm(_) | ControlMessage::Accept(_))) {
        return;
    }
    let mut bytes = Vec::new();
    encode(frame, &mut bytes);
    if let Some(place) = bytes.windows(NAME.len()).position(|found| found == NAME) {
        bytes[place + NAME.len() - 1] = b's';
    }
    if let Ok(Decoded::Frame(changed)) = decode(&mut BytesMut::from(&bytes[..]), 1 << 20) {
        *frame = changed;
    }
}
