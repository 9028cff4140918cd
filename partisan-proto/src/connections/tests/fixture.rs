//! The surroundings of one machine under test, without a `Node`.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::net::address;
use crate::config::Config;
use crate::connections::session::NewSession;
use crate::connections::table::Origin;
use crate::interface::testing::{instance, spec};
use crate::interface::{Action, DialError, Environment, Notification};
use crate::types::{Channels, ConnectionId, Epoch, NodeSpec, OpenError};
use crate::wire::{BASELINE_FEATURES, Frame};

pub(crate) const TIMED_OUT: DialError = DialError::Open(OpenError::TimedOut);

pub(crate) fn environment() -> Environment {
    Environment::numbered(0, &Config::default())
}

/// The spec of a node that has an address.
pub(crate) fn dialable(number: usize) -> Arc<NodeSpec> {
    let name = spec(number).name().clone();
    Arc::new(NodeSpec::new(name, vec![address(number)], &Channels::default(), vec![]).unwrap())
}

/// A session in the overlay that node `number` has dialed.
pub(crate) fn accepted_session(number: usize) -> NewSession {
    NewSession {
        connection: ConnectionId::accepted(number as u64),
        origin: Origin::Accepted,
        dialed: None,
        instance: instance(number),
        spec: dialable(number),
        epoch: Epoch(1),
        secret: 0,
        features: BASELINE_FEATURES,
        max_frame: 1 << 20,
        is_on_demand: false,
        is_for_leases: false,
    }
}

/// Clears the actions, and returns the frames among them.
pub(crate) fn take_frames(env: &mut Environment) -> Vec<Frame> {
    let frame = |action| match action {
        Action::Send { frame, .. } => Some(frame),
        _ => None,
    };
    env.actions.drain(..).filter_map(frame).collect()
}

/// Clears the actions, and returns the notifications among them.
pub(crate) fn take_notifications(env: &mut Environment) -> Vec<Notification> {
    let notification = |action| match action {
        Action::Notify(notification) => Some(notification),
        _ => None,
    };
    env.actions.drain(..).filter_map(notification).collect()
}
