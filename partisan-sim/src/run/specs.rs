//! Heterogeneous nodes: random lane counts and advertised addresses for each node. Also shortens
//! the lifetime of tombstones.

use std::sync::Arc;

use partisan_proto::config::ManagerConfig;
use partisan_proto::{Address, ChannelName, ChannelOptions, Channels, Config, Duration};

use super::{Scenario, managers};
use crate::draw::{Label, Stream};
use crate::network::address;
use crate::run::fault::FaultClass;
use crate::world::World;

/// The maximum number of lanes of a channel.
const MAX_LANES: usize = 4;
/// The maximum number of addresses that a node advertises besides its own.
const MAX_EXTRA_ADDRESSES: usize = 3;
/// A host number that no node has.
const UNUSED_HOST: usize = 0x00ff_ffff;

/// Returns the configuration of one node, and sets the addresses that it advertises.
///
/// At most one node advertises no address, because two such nodes could never connect.
/// A server always advertises its address, because clients could not find it otherwise.
pub(super) fn config(
    scenario: &Scenario,
    world: &mut World,
    config: &Arc<Config>,
    number: usize,
) -> Arc<Config> {
    // Stream 0 is the same for all nodes, so they agree on the choices for the whole cluster.
    let mut stream = Stream::new(scenario.seed, Label::Specs, 0);
    if !scenario.faults.contains(&FaultClass::Spec) || stream.one_in(4) {
        return config.clone();
    }
    let unadvertised_node = (!stream.one_in(3)).then(|| stream.below(scenario.nodes));

    let mut stream = Stream::new(scenario.seed, Label::Specs, 1 + number as u64);
    let is_server = matches!(scenario.manager, ManagerConfig::ClientServer(_))
        && number < managers::servers(scenario.nodes);
    if unadvertised_node == Some(number) && !is_server {
        let no_address = None;
        world.tell_addresses(number, no_address);
    } else {
        let count = stream.below(MAX_EXTRA_ADDRESSES + 1);
        let extra_addresses =
            (0..count).map(|_| unreachable_address(&mut stream, number)).collect();
        world.tell_addresses(number, Some(extra_addresses));
    }

    // Each node chooses its own number of lanes for each channel.
    let lanes = |(_, name, options): (_, &ChannelName, ChannelOptions)| {
        let parallelism = match name.as_str() {
            Channels::MEMBERSHIP => 1,
            _ => 1 + stream.below(MAX_LANES) as u8,
        };
        (name.clone(), ChannelOptions { parallelism, ..options })
    };
    let channels = Channels::new(config.channels.iter().map(lanes).collect::<Vec<_>>());
    let channels = channels.expect("the numbers of lanes are valid");
    Arc::new(Config { channels, ..Config::clone(config) })
}

/// Generates an address that refuses dials, or one that silently drops them.
fn unreachable_address(stream: &mut Stream, number: usize) -> Address {
    match stream.one_in(4) {
        true => Address { port: 1 + stream.below(9) as u16, ..address(UNUSED_HOST) },
        false => Address { port: 1 + stream.below(9) as u16, ..address(number) },
    }
}

/// Makes nodes evict removed and unreachable members before an absence fault ends, but not within
/// the longest pause or partition.
pub(super) fn shorten_tombstones(manager: &mut ManagerConfig) {
    let spread = Duration::from_secs(5);
    let memory = Duration::from_secs(22);
    match manager {
        ManagerConfig::Pluggable(config) => {
            config.removal_spread = spread;
            config.removal_memory = memory;
            config.forget_after = memory;
        }
        ManagerConfig::ClientServer(config) => {
            config.removal_spread = spread;
            config.removal_memory = memory;
        }
        ManagerConfig::HyParView(config) => Arc::make_mut(config).removal_memory = memory,
        _ => {}
    }
}
