//! Fixtures for the unit tests of the machines. The local node is node 0.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::passive::KnownNode;
use super::peers::{Peer, Peers, State};
use crate::config::{Config, HyParViewConfig};
pub(super) use crate::interface::testing::{id, instance, spec};
use crate::interface::{Action, Environment};
use crate::types::{Epoch, Random};
use crate::wire::{ControlMessage, Frame, HyParViewMessage};

/// An environment with routes to the nodes 1 to 3.
pub(super) fn environment() -> Environment {
    let mut env = Environment::numbered(0, &Config::default());
    (1..=3).for_each(|number| env.connect(number));
    env
}

pub(super) fn random() -> Random {
    Random::fork(&[0; 32], "test")
}

pub(super) fn known(number: usize) -> KnownNode {
    KnownNode { node: id(number), incarnation: instance(number).incarnation, spec: spec(number) }
}

/// The nodes 1, 2 and so on, in these states.
pub(super) fn peers(config: &HyParViewConfig, states: &[State]) -> Peers {
    let mut peers = Peers::new(Arc::new(config.clone()));
    for (number, state) in (1..).zip(states) {
        peers.insert(Peer::new(instance(number), spec(number), Epoch(1), *state));
    }
    peers
}

/// Takes the messages that were sent, each with the number of its receiver.
pub(super) fn take_sent(env: &mut Environment) -> Vec<(usize, HyParViewMessage)> {
    let sent = |action| match action {
        Action::Send { connection, frame: Frame::Control(ControlMessage::HyParView(message)) } => {
            Some((connection.as_u64() as usize / 2, message))
        }
        _ => None,
    };
    env.actions.drain(..).filter_map(sent).collect()
}
