//! The full mesh: every node is connected to every other, and all agree on a set of members
//! (`partisan_pluggable_peer_service_manager` with `partisan_full_membership_strategy`).
//!
//! Each node holds a replica of the [`MemberSet`] CRDT and dials every member in it. A node gossips
//! its whole set to all members periodically and after each change, and the receivers merge it. To
//! leave, a node removes itself from the set, gossips the result and starts over with a new token.
//!
//! Unlike an Erlang node, this node rate-limits the gossip that incoming gossip triggers
//! ([`MAX_ROUNDS`], [`MAX_CORRECTIONS`]), so a peer that never converges causes no gossip storm.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use rand_core::Rng;

use crate::erlang::interface::CommandError;
use crate::erlang::members::{MemberSet, MembershipError, Token};
use crate::erlang::message::{self, MANAGER, gossip_sender};
use crate::erlang::notification::Notification;
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Instant, NodeName, Random};

use super::{Change, Context, Membership};
use crate::erlang::node::peers::Outgoing;

/// The channel that every Erlang node has in addition to the default channel.
const MEMBERSHIP_CHANNEL: &str = "partisan_membership";
/// The maximum number of immediate gossip rounds per interval. Further changes spread with the next
/// periodic gossip.
const MAX_ROUNDS: u32 = 64;
/// How often per interval the node sends its state to a peer whose state is stale.
const MAX_CORRECTIONS: u32 = 3;
/// How long after leaving the node answers the first dial of each former member with a leave
/// notice, if that member could not be notified directly. Erlang members redial every second.
const LEAVE_NOTICE_PERIOD: Duration = Duration::from_secs(30);
/// The same period for a member that was notified. Its dial may race with the notification, and
/// Erlang nodes merge the state of any node that they dial. A later dial counts as a new join.
const NOTIFIED_LEAVE_NOTICE_PERIOD: Duration = Duration::from_secs(3);

/// The full-mesh membership manager.
#[derive(Debug)]
pub(in crate::erlang::node) struct FullMesh {
    me: Arc<NodeSpec>,
    members: MemberSet,
    /// The cached gossip frame for the current membership, encoded on first use.
    gossip: Option<Bytes>,
    /// Set for a while after this node has left a cluster.
    leave_notice: Option<LeaveNotice>,
    /// The number of immediate gossip rounds left in this interval.
    rounds_left: u32,
    /// How many stale states each peer has sent in this interval.
    corrections: OrderedMap<NodeName, u32>,
}

/// Informs former members that still dial this node that it has left.
#[derive(Debug)]
struct LeaveNotice {
    /// The former membership, without this node.
    members: MemberSet,
    /// For each former member, the deadline until which its first dial receives `members`.
    until: OrderedMap<NodeName, Instant>,
}

impl FullMesh {
    /// Creates a membership that contains only this node.
    pub(in crate::erlang::node) fn new(me: Arc<NodeSpec>, random: &mut Random) -> Self {
        Self {
            members: MemberSet::singleton(Arc::clone(&me), new_token(random)),
            me,
            gossip: None,
            leave_notice: None,
            rounds_left: 0,
            corrections: OrderedMap::new(),
        }
    }

    /// Returns the gossip frame for the current membership.
    fn gossip(&mut self, cx: &Context<'_>) -> Option<Bytes> {
        if self.gossip.is_none() {
            let content = Term::tuple([self.me.term().clone(), self.members.to_term()]);
            let content = Term::tuple([Term::atom("membership_strategy"), content]);
            let message = message::forward(&message::name(MANAGER), content).ok()?;
            self.gossip = cx.frame(&message);
        }
        self.gossip.clone()
    }

    /// Gossips to all connected members. The others get the state in their next handshake.
    fn gossip_to_all(&mut self, cx: &mut Context<'_>) {
        if let Some(gossip) = self.gossip(cx) {
            cx.change(Change::SendToAll(gossip));
        }
    }

    /// Whether a node may still believe that this one is in its cluster.
    fn is_former_member(&self, now: Instant, name: &NodeName) -> bool {
        let until =
            self.leave_notice.as_ref().and_then(|leave_notice| leave_notice.until.get(name));
        until.is_some_and(|until| *until > now)
    }

    /// Merges a peer's state, and gossips any change to all members immediately. A peer with a
    /// stale state gets a correction. Corrections are limited, because a peer that sorts the set
    /// differently would never converge.
    fn merge(
        &mut self,
        cx: &mut Context<'_>,
        sender: &NodeName,
        theirs: &MemberSet,
    ) -> Result<(), MembershipError> {
        if self.members == *theirs || self.is_former_member(cx.now, sender) {
            return Ok(());
        }

        let changed = self.members.merge(theirs)?;
        // Remove the spec of an earlier incarnation at another address, as no other node will.
        let me = Arc::clone(&self.me);
        let had_stale_spec = self.members.remove(|spec| spec.name() == me.name() && *spec != *me);

        if !self.members.is_member(&me) {
            if let Some(advice) = self.other_channels(sender) {
                cx.notify(advice);
            }
            cx.notify(Notification::Removed);
            self.depart(cx, CloseReason::Removed);
        } else if changed || had_stale_spec {
            self.on_members_changed(cx);
            if self.rounds_left > 0 {
                self.rounds_left -= 1;
                self.gossip_to_all(cx);
            }
        } else if cx.peers.contains_key(sender) {
            self.send_correction(cx, sender);
        }
        Ok(())
    }

    /// Builds advice if the Erlang nodes' channels differ from ours. Prefers the sender's channels.
    fn other_channels(&self, sender: &NodeName) -> Option<Notification> {
        let members = self.members.members().map(|spec| (spec.name().clone(), spec.channels()));
        let erlang = members.filter(|(_, all)| all.iter().any(|it| it.name == MEMBERSHIP_CHANNEL));
        let (node, channels) = erlang.min_by_key(|(name, _)| name != sender)?;
        (channels != self.me.channels()).then_some(Notification::OtherChannels { node, channels })
    }

    /// Sends the current state to a peer whose state is stale, subject to [`MAX_CORRECTIONS`].
    fn send_correction(&mut self, cx: &mut Context<'_>, sender: &NodeName) {
        let corrections = self.corrections.entry(sender.clone()).or_default();
        *corrections += 1;
        match *corrections {
            ..=MAX_CORRECTIONS => {
                if let Some(gossip) = self.gossip(cx) {
                    cx.change(Change::Send(sender.clone(), gossip));
                }
            }
            // Report only the first stale state beyond the limit.
            corrections if corrections == MAX_CORRECTIONS + 1 => {
                cx.notify(Notification::GossipStorm(sender.clone()));
            }
            _ => {}
        }
    }

    /// Dials new members, disconnects former ones, and notifies the application.
    fn on_members_changed(&mut self, cx: &mut Context<'_>) {
        self.gossip = None;
        let mut present: OrderedMap<NodeName, Vec<Arc<NodeSpec>>> = OrderedMap::new();
        for spec in self.members.members().filter(|spec| spec.name() != self.me.name()) {
            present.entry(spec.name().clone()).or_default().push(Arc::clone(spec));
        }

        let is_gone = |name: &&NodeName| cx.is_wanted_peer(name) && !present.contains_key(*name);
        let gone: Vec<NodeName> = cx.peers.keys().filter(is_gone).cloned().collect();
        for name in gone {
            cx.notify(Notification::MemberLeft(name.clone()));
            cx.change(Change::Disconnect(name, CloseReason::Left));
        }

        for (name, specs) in present {
            if let Some(spec) = specs.first().filter(|_| !cx.is_wanted_peer(&name)) {
                cx.notify(Notification::MemberJoined(Arc::clone(spec)));
            }
            let addresses = specs.iter().flat_map(|spec| spec.addresses()).copied().collect();
            cx.change(Change::Connect(name, addresses));
        }
    }

    /// Continues alone. Closes all connections, because peers keep theirs open after a leave.
    fn depart(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        let singleton = MemberSet::singleton(Arc::clone(&self.me), new_token(cx.random));
        let members = core::mem::replace(&mut self.members, singleton);
        let until = |name: &NodeName| {
            let peer = cx.peers.get(name);
            let is_notified = peer.is_some_and(|peer| matches!(peer.outgoing, Outgoing::Ready(_)));
            cx.now + if is_notified { NOTIFIED_LEAVE_NOTICE_PERIOD } else { LEAVE_NOTICE_PERIOD }
        };
        let until = members.members().map(|spec| (spec.name().clone(), until(spec.name())));
        let until = until.collect();
        self.leave_notice = Some(LeaveNotice { members, until });
        self.on_members_changed(cx);
        cx.change(Change::DisconnectAll(reason));
    }
}

impl Membership for FullMesh {
    fn members(&self) -> Vec<&Arc<NodeSpec>> {
        self.members.members().collect()
    }

    fn is_member(&self, name: &NodeName) -> bool {
        self.members.members().any(|spec| spec.name() == name)
    }

    fn is_partial(&self) -> bool {
        false
    }

    /// Sends the leave notice once to a former member, and then has the connection closed, because
    /// an Erlang node cannot join a node to which it is still connected.
    fn state_for(&mut self, cx: &mut Context<'_>, name: &NodeName) -> (Term, bool) {
        let is_former_member = self.is_former_member(cx.now, name);
        match &mut self.leave_notice {
            Some(leave_notice) if is_former_member => {
                leave_notice.until.remove(name);
                (leave_notice.members.to_term(), true)
            }
            _ => (self.members.to_term(), false),
        }
    }

    fn on_state(
        &mut self,
        cx: &mut Context<'_>,
        name: &NodeName,
        state: &Term,
        _: bool,
    ) -> Result<bool, MembershipError> {
        let (theirs, is_rust_peer) = MemberSet::from_term(state)?;
        if let Err(error) = self.merge(cx, name, &theirs) {
            cx.notify(Notification::MembershipRefused { node: Some(name.clone()), error });
        }
        Ok(is_rust_peer)
    }

    /// Handles a peer's gossip: `{membership_strategy, {Spec, State}}`.
    fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<&NodeName>,
        message: &Term,
    ) -> Result<(), MembershipError> {
        let content = match message.as_tuple() {
            Some([tag, content]) if tag.as_atom() == Some("membership_strategy") => content,
            _ => return Err(MembershipError::HyParView),
        };
        let Some([spec, state]) = content.as_tuple() else {
            cx.change(Change::Unknown(from.cloned(), message.clone()));
            return Ok(());
        };
        let (theirs, _) = MemberSet::from_term(state)?;
        match from.cloned().or_else(|| gossip_sender(spec)) {
            Some(sender) => self.merge(cx, &sender, &theirs),
            None => {
                cx.change(Change::Unknown(from.cloned(), message.clone()));
                Ok(())
            }
        }
    }

    /// Does nothing, because members are redialed until they leave or are removed.
    fn on_connection_lost(&mut self, _: &mut Context<'_>, _: &NodeName, _: bool) {}

    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration {
        self.rounds_left = MAX_ROUNDS;
        self.corrections.clear();
        self.leave_notice.take_if(|last| last.until.values().all(|until| *until <= cx.now));
        cx.change(Change::DisconnectIdleNonMembers);
        self.gossip_to_all(cx);
        cx.config.gossip_interval
    }

    /// Discards the leave notice, because the node is joining a cluster again.
    fn on_join_command(&mut self) {
        self.leave_notice = None;
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        let me = Arc::clone(&self.me);
        self.members.remove(|spec| spec.name() == me.name());
        self.gossip = None;
        self.gossip_to_all(cx);
        self.depart(cx, CloseReason::Left);
    }

    fn remove(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Result<(), CommandError> {
        if !self.members.remove(|spec| spec.name() == name) {
            return Err(CommandError::NotAMember(name.clone()));
        }
        self.gossip = None;
        // Gossip before disconnecting, so that the removed node learns of its removal.
        self.gossip_to_all(cx);
        self.on_members_changed(cx);
        Ok(())
    }
}

/// Generates the unique OR-Set token with which this node adds itself.
fn new_token(random: &mut Random) -> Token {
    let mut token = alloc::vec![0; 20];
    random.fill_bytes(&mut token);
    token
}
