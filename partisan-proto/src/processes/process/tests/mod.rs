//! Tests of processes on complete nodes, with a minimal manager and a minimal network.

mod aliases;
mod broadcasts;
mod early_mail;
mod goodbyes;
mod links;
mod membership;
mod monitors;
mod names;
mod nodes;
mod order;
mod random;
mod timers;

use alloc::vec::Vec;
use alloc::{format, vec};

use super::*;
use crate::Answer;
use crate::config::Config;
use crate::connections::tests::net::{Net, TestManager, channels, node_id};
use crate::interface::{Command, Event};
use crate::processes::testing::{name, why};
use crate::types::{ChannelId, Duration};

/// The channel with two lanes.
pub(crate) const WIDE: ChannelId = ChannelId(2);

/// Creates nodes that stay connected with each other. Each runs the processes 1 and 2.
pub(crate) fn cluster(count: usize) -> Net {
    let config = Config { channels: channels(&[("wide", 2)]), ..Config::default() };
    cluster_with(count, &config)
}

pub(crate) fn cluster_with(count: usize, config: &Config) -> Net {
    let mut net = Net::mesh(count, config);
    for (index, serial) in (0..count).flat_map(|index| [(index, 1), (index, 2)]) {
        spawn(&mut net, index, serial, SpawnOptions::default());
    }
    net.replies.clear();
    net
}

pub(crate) fn spawn(net: &mut Net, index: usize, serial: u64, options: SpawnOptions) {
    net.command(index, Command::Spawn { process: Serial(serial), options });
}

pub(crate) fn act(net: &mut Net, index: usize, serial: u64, act: ProcessAct) {
    net.handle(index, Event::Process { process: Serial(serial), act: act.into() });
}

pub(crate) fn pid(index: usize, serial: u64) -> ProcessId {
    let birth = Incarnation(1);
    ProcessId { node: node_id(index), birth, serial: Serial(serial) }
}

pub(crate) fn end(net: &mut Net, index: usize, serial: u64, reason: ExitReason) {
    act(net, index, serial, ProcessAct::Ended(reason));
}

pub(crate) fn monitor(net: &mut Net, index: usize, number: u64, target: impl Into<Target>) {
    let target = target.into();
    let lane = Lane::default();
    act(net, index, 1, ProcessAct::Monitor { number, target, lane, tag: 0, alias: None });
}

/// Takes the monitor notices that process 1 of a node received since the last call of this
/// function.
pub(crate) fn downs(net: &mut Net, index: usize) -> Vec<(u64, ExitReason)> {
    let received = signals(net, index, 1).into_iter();
    let down = received.map(|signal| match signal {
        Signal::Down { number, reason, .. } => (number, reason),
        other => panic!("{other:?}"),
    });
    down.collect()
}

/// Takes the signals that a process received since the last call of this function.
pub(crate) fn signals(net: &mut Net, index: usize, serial: u64) -> Vec<Signal> {
    let received =
        net.signals.extract_if(.., |received| received.0 == index && received.1 == Serial(serial));
    received.map(|(.., signal)| signal).collect()
}

/// Checks that no node keeps a monitor, link, subscription or call.
pub(crate) fn assert_clean(net: &Net) {
    for node in net.nodes.iter().flatten() {
        let counts = node.process_counts();
        let left = (counts.monitors, counts.watchers, counts.links, counts.subscriptions);
        assert_eq!(left, (0, 0, 0, 0), "{:?}", node.instance());
        assert_eq!(node.calls(), (0, 0), "{:?}", node.instance());
    }
}

fn last_reply(net: &mut Net) -> Result<Answer, CommandError> {
    net.replies.pop().map(|(_, result)| result).unwrap()
}
