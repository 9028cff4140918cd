//! Keeps discovery from bringing back a node that has left its cluster or was removed.
//!
//! Such a node may keep running, and DNS or a load balancer may keep leading to it. A member that
//! started later cannot know of the removal. So the node says in its hello that it has left, and a
//! member that dialed it only on behalf of discovery refuses it. So does one that is still retrying a
//! seed of its settings, which was down at first. The application can still join it, and it can join
//! by itself.

use alloc::vec::Vec;

use crate::connections::contacts::ContactDial;
use crate::connections::peers::Peers;
use crate::interface::Context;
use crate::membership::JoinInfo;
use crate::types::{Incarnation, Refusal};
use crate::wire::Hello;

/// The hello bit with which an acceptor says that it has left.
const HAS_LEFT: u32 = 1 << 15;
/// How often a new node that joins only one contact refuses one that has left. That takes about two
/// seconds, in which discovery tries the others.
const MAX_REFUSALS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// This node's incarnation when its last session in the overlay began.
    last_connected_as: Option<Incarnation>,
    /// The pending joins of seeds.
    seeds: Vec<JoinInfo>,
}

impl Departure {
    /// Replaces the pending joins of seeds.
    pub(crate) fn set_seeds(&mut self, joins: Vec<JoinInfo>) {
        self.seeds = joins;
    }

    /// Records that a session has begun in the overlay.
    pub(crate) const fn on_connected(&mut self, cx: &Context<'_>) {
        self.last_connected_as = Some(cx.me.instance.incarnation);
    }

    pub(crate) const fn on_removed_while_down(&mut self) {
        self.last_connected_as = None;
    }

    /// The flags for this node's hello as an acceptor. A leave or removal starts a new incarnation.
    pub(super) fn acceptor_flags(&self, cx: &Context<'_>) -> u32 {
        let current = cx.me.instance.incarnation;
        let has_left = self.last_connected_as.is_some_and(|last| last < current);
        if has_left { HAS_LEFT } else { 0 }
    }

    /// Refuses an acceptor that has left, if it was dialed only as a seed. A node that has never had
    /// a peer joins it all the same, because it may be the first node of a new cluster.
    pub(super) fn check(
        &self,
        cx: &Context<'_>,
        peers: &Peers,
        dial: &ContactDial,
        theirs: &Hello,
    ) -> Result<(), Refusal> {
        if theirs.features & u64::from(HAS_LEFT) == 0 {
            return Ok(());
        }
        let seed = self.seeds.iter().find(|seed| seed.contact == *dial.target());
        let is_only_seed = seed.is_some_and(|seed| seed.is_discovered || dial.failures() > 0);
        if !is_only_seed {
            return Ok(());
        }

        let has_cluster = self.last_connected_as == Some(cx.me.instance.incarnation)
            || peers.iter().any(|(_, peer)| peer.is_persistent() || peer.session().is_some());
        let prefers_others =
            cx.config.manager.joins_only_successor() && dial.failures() < MAX_REFUSALS;
        if has_cluster || prefers_others {
            return Err(Refusal::NotMember(theirs.incarnation));
        }
        Ok(())
    }
}
