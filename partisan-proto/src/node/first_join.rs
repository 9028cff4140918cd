//! The first join: the time in which a node has contacts, and has not met its cluster yet.
//!
//! Such a node would publish to nobody, and find every cluster name free. So those requests wait in the
//! services until the first join ends.
//!
//! - **It begins** when a node that has never had a session dials a contact or a stored member, or when its
//!   driver [expects contacts](crate::Event::ContactsExpected).
//! - **It ends** when a contact has answered and the first dials of the members have succeeded or failed, or
//!   when every contact has failed. It ends after `connections.handshake_timeout` in any case.
//! - **It happens once.** Retries, later joins and later discoveries do not begin it again.

use super::Node;
use super::parts::Parts;
use crate::interface::{Action, Change, Context, Notification, ReachNews, Timer};
use crate::membership::JoinInfo;
use crate::types::ordered::OrderedSet;
use crate::types::{ChannelId, Duration, Instance, Instant, JoinError, NodeId, Refusal};

/// Failed contacts end the first join only after this long, because a program joins its contacts one by
/// one, and the first may refuse before the second is known.
const CONTACTS_GRACE: Duration = Duration::from_millis(20);

/// The state of the first join. The routes tell the other components whether it is in progress.
#[derive(Debug, Default)]
pub(super) struct FirstJoin {
    began: Option<Instant>,
    is_over: bool,
    /// Whether the driver has contacts that it has not passed to the node yet.
    pub(super) expects_contacts: bool,
    has_dialed_contact: bool,
    /// Whether the node has started with members, from its snapshot or its settings. Each counts as a contact.
    has_known_members: bool,
    /// The stored members that a partial view has dialed, and that may still become neighbors.
    probes: OrderedSet<NodeId>,
    has_answer: bool,
}

impl FirstJoin {
    pub(super) const fn set_expecting(&mut self, is_expecting: bool) {
        self.expects_contacts = is_expecting;
    }

    pub(super) const fn is_over(&self) -> bool {
        self.is_over
    }

    pub(super) fn on_change(&mut self, change: &Change) {
        match change {
            _ if self.is_over => {}
            Change::DialContact { .. } => self.has_dialed_contact = true,
            // Other nodes have joined this one, so it has its cluster.
            Change::PeerUp { .. } if self.began.is_none() => self.is_over = true,
            Change::NeighborUp { .. } => self.has_answer |= self.has_known_members,
            Change::Probe { instance, .. } | Change::ProbeAt { instance, .. } => {
                self.probes.insert(instance.node);
            }
            Change::PeerDown { instance: Instance { node, .. }, .. }
            | Change::ProbeFailed { node, .. }
            | Change::Release { node, .. } => _ = self.probes.remove(node),
            _ => {}
        }
    }
}

impl Node {
    /// Whether the node is in its *first join*: it has contacts, and has not met its cluster yet. Publications,
    /// subscriptions and the reads of groups and cluster names wait meanwhile.
    ///
    /// That wait happens once. It ends when a contact has answered and the first dial of each member has
    /// succeeded or failed, when every contact has failed, and after `connections.handshake_timeout` at the latest.
    #[must_use]
    pub const fn is_joining(&self) -> bool {
        self.routes.is_joining
    }

    /// Whether the node's [first join](Node::is_joining) is over, or will never happen because other nodes have
    /// joined this one. A driver then need not pass
    /// [`Event::ContactsExpected`](crate::Event::ContactsExpected) anymore.
    #[must_use]
    pub const fn has_joined(&self) -> bool {
        self.first_join.is_over
    }
}

impl Parts<'_> {
    /// Begins or ends the first join, after a step whose actions begin at `first_action`.
    pub(super) fn update_first_join(&mut self, cx: &mut Context<'_>, first_action: usize) {
        let Some(began) = self.first_join.began.or_else(|| self.begin_first_join(cx)) else {
            return;
        };
        self.first_join.has_answer |= cx.actions[first_action..].iter().any(|action| {
            matches!(action, Action::Notify(Notification::JoinEnded { result: Ok(_) }))
        });

        let manager = &self.transport.manager;
        let deadline = began + cx.config.connections.handshake_timeout;
        let ends_at = if self.first_join.has_answer {
            let awaits_member = awaited_sessions(cx).any(|node| manager.member(node).is_some());
            if awaits_member { deadline } else { cx.now }
        } else if self.first_join.expects_contacts
            || !self.first_join.probes.is_empty()
            || awaited_sessions(cx).next().is_some()
            || manager.joins().iter().any(may_answer)
        {
            deadline
        } else {
            deadline.min(began + CONTACTS_GRACE)
        };

        if cx.now >= ends_at || cx.me.stopping {
            *self.first_join = FirstJoin { is_over: true, ..FirstJoin::default() };
            cx.timers.cancel(Timer::EndFirstJoin);
            self.set_joining(cx, false);
        } else if cx.timers.due(Timer::EndFirstJoin) != Some(ends_at) {
            cx.timers.set(Timer::EndFirstJoin, ends_at);
        }
    }

    /// Returns the time if the node now has a reason to expect a cluster.
    fn begin_first_join(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        let state = &mut *self.first_join;
        state.has_known_members = !state.probes.is_empty() || awaited_sessions(cx).next().is_some();
        if state.has_known_members || state.has_dialed_contact || state.expects_contacts {
            state.began = Some(cx.now);
            self.set_joining(cx, true);
        }
        self.first_join.began
    }

    fn set_joining(&mut self, cx: &mut Context<'_>, is_joining: bool) {
        cx.routes.is_joining = is_joining;
        if let Some(optional) = self.optional.get_mut() {
            optional.processes.notify_services(cx, ReachNews::Joining(is_joining));
        }
        self.broadcast.wake_senders(cx);
    }
}

/// The nodes whose first dial is in flight.
fn awaited_sessions<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = NodeId> + 'a {
    let lanes = cx.routes.awaited().map(|(lane, _)| lane);
    lanes.filter(|(_, channel, _)| *channel == ChannelId::MEMBERSHIP).map(|(node, ..)| node)
}

/// Whether a contact has not failed yet. Some refusals only say that another connection is imminent.
fn may_answer(join: &JoinInfo) -> bool {
    use Refusal::{AlreadyConnected, Removed, SimultaneousDial, StaleIncarnation};
    matches!(
        join.last_failure,
        None | Some(JoinError::Refused(
            SimultaneousDial | AlreadyConnected | StaleIncarnation(_) | Removed(_)
        ))
    )
}
