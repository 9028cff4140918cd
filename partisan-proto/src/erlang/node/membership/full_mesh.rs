//! The full mesh: every node is connected to every other, and all agree on a set of members
//! (`partisan_pluggable_peer_service_manager` with `partisan_full_membership_strategy`).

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

/// The channel that every Erlang node has beside the default one.
const MEMBERSHIP_CHANNEL: &str = "partisan_membership";
/// How often in an interval the node tells all members of changes at once. Further changes wait for
/// the next interval.
const MAX_ROUNDS: u32 = 64;
/// How often in an interval the node tells a peer what it lacks.
const MAX_CORRECTIONS: u32 = 3;
/// How long the first dial of a former member that has not heard that this node left is answered with
/// that news. Members dial every second.
const FAREWELL: Duration = Duration::from_secs(30);
/// The same for a former member that was told. It may have dialed before it read the news, and Erlang
/// nodes take in whatever they learn from a node that they dial. Any later dial is a new join.
const TOLD_FAREWELL: Duration = Duration::from_secs(3);

/// The set of members, and how it spreads.
#[derive(Debug)]
pub(in crate::erlang::node) struct FullMesh {
    me: Arc<NodeSpec>,
    members: MemberSet,
    /// The frame that tells the present membership, once it was needed.
    gossip: Option<Bytes>,
    /// What the node tells its former cluster for a while after it left.
    farewell: Option<Farewell>,
    /// How often the node may still tell all members of a change before the next interval.
    rounds_left: u32,
    /// How often each node was told the membership in this interval because it lacked something.
    corrections: OrderedMap<NodeName, u32>,
}

/// What a node that left its cluster still has to say to the former members.
#[derive(Debug)]
struct Farewell {
    /// The former membership, without this node.
    members: MemberSet,
    /// Until when the first dial of each former member is answered with it.
    until: OrderedMap<NodeName, Instant>,
}

impl FullMesh {
    /// A node that is alone.
    pub(in crate::erlang::node) fn new(me: Arc<NodeSpec>, random: &mut Random) -> Self {
        Self {
            members: MemberSet::alone(Arc::clone(&me), new_token(random)),
            me,
            gossip: None,
            farewell: None,
            rounds_left: 0,
            corrections: OrderedMap::new(),
        }
    }

    /// The message that tells the present membership.
    fn gossip(&mut self, cx: &Context<'_>) -> Option<Bytes> {
        if self.gossip.is_none() {
            let content = Term::tuple([self.me.term().clone(), self.members.to_term()]);
            let content = Term::tuple([Term::atom("membership_strategy"), content]);
            let message = message::forward(&message::name(MANAGER), content).ok()?;
            self.gossip = cx.frame(&message);
        }
        self.gossip.clone()
    }

    /// Tells the membership to all members that are connected. The others learn it when they are.
    fn tell_all(&mut self, cx: &mut Context<'_>) {
        if let Some(gossip) = self.gossip(cx) {
            cx.change(Change::TellAll(gossip));
        }
    }

    /// Whether a node may still believe that this one is in its cluster.
    fn is_former(&self, now: Instant, name: &NodeName) -> bool {
        let until = self.farewell.as_ref().and_then(|farewell| farewell.until.get(name));
        until.is_some_and(|until| *until > now)
    }

    /// Merges what a peer knows. All members learn of a change at once. A peer that lacks something
    /// is told too, but not for ever: a peer that writes the set in another order is never
    /// satisfied.
    fn merge(
        &mut self,
        cx: &mut Context<'_>,
        sender: &NodeName,
        theirs: &MemberSet,
    ) -> Result<(), MembershipError> {
        if self.members == *theirs || self.is_former(cx.now, sender) {
            return Ok(());
        }
        let changed = self.members.merge(theirs)?;
        // An earlier start of this node had other addresses, and nobody else would remove it.
        let me = Arc::clone(&self.me);
        let was_elsewhere = self.members.remove(|spec| spec.name() == me.name() && *spec != *me);
        if !self.members.is_member(&me) {
            if let Some(advice) = self.other_channels(sender) {
                cx.notify(advice);
            }
            cx.notify(Notification::Removed);
            self.depart(cx, CloseReason::Removed);
        } else if changed || was_elsewhere {
            self.on_members_changed(cx);
            if self.rounds_left > 0 {
                self.rounds_left -= 1;
                self.tell_all(cx);
            }
        } else if cx.peers.contains_key(sender) {
            self.correct(cx, sender);
        }
        Ok(())
    }

    /// The channels of the Erlang nodes, if this node has others. Those of the sender count first.
    fn other_channels(&self, sender: &NodeName) -> Option<Notification> {
        let members = self.members.members().map(|spec| (spec.name().clone(), spec.channels()));
        let erlang = members.filter(|(_, all)| all.iter().any(|it| it.name == MEMBERSHIP_CHANNEL));
        let (node, channels) = erlang.min_by_key(|(name, _)| name != sender)?;
        (channels != self.me.channels()).then_some(Notification::OtherChannels { node, channels })
    }

    /// Tells a peer what it lacks.
    fn correct(&mut self, cx: &mut Context<'_>, sender: &NodeName) {
        let corrections = self.corrections.entry(sender.clone()).or_default();
        *corrections += 1;
        match *corrections {
            ..=MAX_CORRECTIONS => {
                if let Some(gossip) = self.gossip(cx) {
                    cx.change(Change::Tell(sender.clone(), gossip));
                }
            }
            // The first one too many is reported, the others are just ignored.
            corrections if corrections == MAX_CORRECTIONS + 1 => {
                cx.notify(Notification::GossipStorm(sender.clone()));
            }
            _ => {}
        }
    }

    /// Dials new members, closes the connections to former ones, and tells the application.
    fn on_members_changed(&mut self, cx: &mut Context<'_>) {
        self.gossip = None;
        let mut present: OrderedMap<NodeName, Vec<Arc<NodeSpec>>> = OrderedMap::new();
        for spec in self.members.members().filter(|spec| spec.name() != self.me.name()) {
            present.entry(spec.name().clone()).or_default().push(Arc::clone(spec));
        }
        let is_gone = |name: &&NodeName| cx.is_kept(name) && !present.contains_key(*name);
        let gone: Vec<NodeName> = cx.peers.keys().filter(is_gone).cloned().collect();
        for name in gone {
            cx.notify(Notification::MemberLeft(name.clone()));
            cx.change(Change::Disconnect(name, CloseReason::Left));
        }
        for (name, specs) in present {
            if let Some(spec) = specs.first().filter(|_| !cx.is_kept(&name)) {
                cx.notify(Notification::MemberJoined(Arc::clone(spec)));
            }
            let addresses = specs.iter().flat_map(|spec| spec.addresses()).copied().collect();
            cx.change(Change::Connect(name, addresses));
        }
    }

    /// Closes all connections and goes on alone. Peers never close theirs to a member that left.
    fn depart(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        let alone = MemberSet::alone(Arc::clone(&self.me), new_token(cx.random));
        let members = core::mem::replace(&mut self.members, alone);
        let until = |name: &NodeName| {
            let peer = cx.peers.get(name);
            let is_told = peer.is_some_and(|peer| matches!(peer.outgoing, Outgoing::Ready(_)));
            cx.now + if is_told { TOLD_FAREWELL } else { FAREWELL }
        };
        let until = members.members().map(|spec| (spec.name().clone(), until(spec.name())));
        let until = until.collect();
        self.farewell = Some(Farewell { members, until });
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

    /// A former member that may not have heard that this node left is told so, once. While an Erlang
    /// node has a connection to another one, it cannot join that one.
    fn state_for(&mut self, cx: &mut Context<'_>, name: &NodeName) -> (Term, bool) {
        let is_former = self.is_former(cx.now, name);
        match &mut self.farewell {
            Some(farewell) if is_former => {
                farewell.until.remove(name);
                (farewell.members.to_term(), true)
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
        let (theirs, is_kin) = MemberSet::from_term(state)?;
        if let Err(error) = self.merge(cx, name, &theirs) {
            cx.notify(Notification::MembershipRefused { node: Some(name.clone()), error });
        }
        Ok(is_kin)
    }

    /// A peer tells its membership: `{membership_strategy, {Spec, State}}`.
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

    /// Members are dialed again until they leave or are removed.
    fn on_connection_lost(&mut self, _: &mut Context<'_>, _: &NodeName, _: bool) {}

    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration {
        self.rounds_left = MAX_ROUNDS;
        self.corrections.clear();
        self.farewell.take_if(|last| last.until.values().all(|until| *until <= cx.now));
        cx.change(Change::DisconnectStrangers);
        self.tell_all(cx);
        cx.config.gossip_interval
    }

    /// The node wants to be a member again, so it has nothing more to say to its former cluster.
    fn on_join_command(&mut self) {
        self.farewell = None;
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        let me = Arc::clone(&self.me);
        self.members.remove(|spec| spec.name() == me.name());
        self.gossip = None;
        self.tell_all(cx);
        self.depart(cx, CloseReason::Left);
    }

    fn remove(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Result<(), CommandError> {
        if !self.members.remove(|spec| spec.name() == name) {
            return Err(CommandError::NotAMember(name.clone()));
        }
        self.gossip = None;
        // The removed node is told too, or it would go on believing in the cluster.
        self.tell_all(cx);
        self.on_members_changed(cx);
        Ok(())
    }
}

/// The number that a node makes when it adds itself to a cluster.
fn new_token(random: &mut Random) -> Token {
    let mut token = alloc::vec![0; 20];
    random.fill_bytes(&mut token);
    token
}
