//! Checks that up and down notifications strictly alternate, for each node and each channel.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{Epoch, MAX_CHANNELS};
use partisan_proto::{Action, ChannelId, Incarnation, NodeId, Notification};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Up and down strictly alternate. A channel is up only while its node is up. A node goes down with
/// the incarnation and the session with which it came up.
#[derive(Debug, Default)]
pub(crate) struct Alternation {
    /// The state by observer and peer. An entry exists while the peer or one of its channels is up.
    up: OrderedMap<(usize, NodeId), Up>,
}

/// Which session and channels of a peer are up.
#[derive(Debug, Default)]
struct Up {
    session: Option<(Incarnation, Epoch)>,
    /// One bit for each channel.
    channels: u64,
}

const _: () = assert!(MAX_CHANNELS <= u64::BITS as usize);

impl Alternation {
    /// Applies a notification. Returns an error if it breaks the alternation.
    fn apply(&mut self, node: usize, notification: &Notification) -> Result<(), String> {
        let peer = match notification {
            Notification::NodeUp { instance, .. } | Notification::NodeDown { instance, .. } => {
                instance.node
            }
            Notification::ChannelUp { node: peer, .. }
            | Notification::ChannelDown { node: peer, .. } => *peer,
            _ => return Ok(()),
        };
        let up = self.up.entry((node, peer)).or_default();
        let result = up.apply(peer, notification);
        if up.session.is_none() && up.channels == 0 {
            self.up.remove(&(node, peer));
        }
        result
    }

    /// Returns a channel that is up although its node is down.
    fn orphan(&self, node: usize, peer: NodeId) -> Option<ChannelId> {
        let up = self.up.get(&(node, peer)).filter(|up| up.session.is_none())?;
        Some(ChannelId(up.channels.trailing_zeros() as u8))
    }
}

impl Up {
    fn apply(&mut self, peer: NodeId, notification: &Notification) -> Result<(), String> {
        match notification {
            Notification::NodeUp { instance, epoch, .. } => {
                match self.session.replace((instance.incarnation, *epoch)) {
                    None => Ok(()),
                    Some(before) => Err(format!("{instance:?} is up, but already was: {before:?}")),
                }
            }
            Notification::NodeDown { instance, epoch, .. } => match self.session.take() {
                Some(before) if before == (instance.incarnation, *epoch) => Ok(()),
                Some(before) => {
                    Err(format!("{instance:?} in {epoch:?} is down, but {before:?} was up"))
                }
                None => Err(format!("{instance:?} is down, but was not up")),
            },
            Notification::ChannelUp { channel, .. } if self.has(*channel) => {
                Err(format!("{channel:?} to {peer} is up, but already was"))
            }
            Notification::ChannelDown { channel, .. } if !self.has(*channel) => {
                Err(format!("{channel:?} to {peer} is down, but was not up"))
            }
            Notification::ChannelUp { channel, .. } | Notification::ChannelDown { channel, .. } => {
                // The arms above have ruled out a repeated state, so toggling the bit is correct.
                self.channels ^= 1 << channel.0;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    const fn has(&self, channel: ChannelId) -> bool {
        self.channels >> channel.0 & 1 == 1
    }
}

impl Checker for Alternation {
    fn on_step(&mut self, step: &Step<'_>, _: &World, found: &mut Vec<Violation>) {
        let mut report = |text| {
            let kind = ViolationKind::Alternation;
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        let notifications = || {
            step.actions.iter().filter_map(|action| match action {
                Action::Notify(notification) => Some(notification),
                _ => None,
            })
        };

        for notification in notifications() {
            if let Err(text) = self.apply(step.node, notification) {
                report(text);
            }
        }

        // Channels without a node are checked only after the whole step has been applied.
        for notification in notifications() {
            let peer = match notification {
                Notification::NodeDown { instance, .. } => instance.node,
                Notification::ChannelUp { node, .. } => *node,
                _ => continue,
            };
            if let Some(channel) = self.orphan(step.node, peer) {
                report(format!("{channel:?} to {peer} is up, but the node is down"));
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.up.retain(|(observer, _), _| *observer != node);
    }
}
