//! How servers decide whether a node has died when its session ends.
//!
//! Only the node itself can tell, so it is given up unless its beat grows within [`GRACE`]. The other end
//! doubts this node in the same way, and must be shown a new beat:
//!
//! - HyParView and SCAMP part live nodes in order, which causes no doubt. Their other neighbors notice an end.
//!   Under other managers all peers of a node may part with it so.
//! - Under a partial view few nodes notice an end, and each broadcasts a new beat. The other end may
//!   have shown its own too early, or may doubt nothing. So one of them asks it before they give it up.
//! - In a mesh all notice it. They take turns, and the first one asks for all. A node that lives answers by a
//!   broadcast, and then the nodes that doubt it broadcast too.
//!
//! A node that is cut off gives up all others, and tells so when it is back. In a mesh no newer beats
//! contradict that. So a server does not believe at once that a connected node is lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::exchange::{COLLECT, Task, next_in_turn, rank};
use super::greetings::SETTLE_TIME;
use super::news::MemberNews;
use super::{GroupNews, GroupServer, RecordState};
use crate::interface::Spread;
use crate::processes::ActorContext;
use crate::types::{CloseReason, Duration, NodeId};

/// How long a session has to begin again before its end costs a broadcast.
const ASK_DELAY: Duration = Duration::from_millis(300);
/// How long a node whose session has ended may take to show that it lives.
const GRACE: Duration = Duration::from_secs(2);
/// A server asks after this time at the latest. By then its beat has repaired the tree, so the question needs
/// no announcements.
const LAST_ASK: Duration = Duration::from_millis(1_600);
/// How long a connected node has to show that it lives when another server has given it up.
const CONNECTED_GRACE: Duration = Duration::from_secs(1);
/// The servers that noticed an end act one after the other: usually only the first has to broadcast. This is
/// the time between two turns, and the number of the last one.
const TURN: Duration = Duration::from_millis(50);
const TURN_MAX: u32 = 32;

/// The nodes whose session has ended, until the decision.
#[derive(Debug, Default)]
pub(super) struct Doubts(BTreeMap<NodeId, Doubt>);

#[derive(Debug)]
struct Doubt {
    /// The record of the node at the end of the session.
    state: RecordState,
    /// Whether any server has asked the node for a sign of life since.
    is_asked: bool,
    /// Whether this server has broadcast a beat since.
    has_shown_life: bool,
    /// Whether another server has given the node up, perhaps at an older beat.
    is_given_up: bool,
}

impl Doubts {
    pub(super) fn on_life_shown(&mut self) {
        self.0.values_mut().for_each(|doubt| doubt.has_shown_life = true);
    }
}

impl GroupServer {
    pub(super) fn on_node_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        why: CloseReason,
    ) {
        let began = self.connected.remove(&node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.forget(cx, node);
        }
        let believed = self.timers.values().filter_map(|task| match task {
            Task::Believe(lost) if lost.node == node => Some(*lost),
            _ => None,
        });
        believed.collect::<Vec<_>>().iter().for_each(|lost| self.lose(cx, lost));
        let Some(state) = self.records.state(node) else { return };
        if why == CloseReason::NotWanted && self.do_neighbors_change && self.records.passes_on(node)
        {
            if began.is_some_and(|began| cx.now().since(began) >= SETTLE_TIME) {
                self.set(cx, ASK_DELAY, Task::HandOn);
            }
            return;
        }
        self.reach.on_node_down(state);
        let doubt = Doubt { state, is_asked: false, has_shown_life: false, is_given_up: false };
        self.doubts.0.insert(node, doubt);
        let wait = TURN * turn(rank(cx.me().node, node), self.connected.len());
        self.set(cx, ASK_DELAY, Task::Reassure);
        self.set(cx, ASK_DELAY + COLLECT + wait, Task::Ask(state));
        self.set(cx, LAST_ASK + wait, Task::Insist(state));
        self.set(cx, GRACE + wait, Task::Doubt(state));
    }

    /// A former peer may be the only one with the newest beat. A present one needs it, since the news of an end
    /// counts only up to the beat that they name.
    pub(super) fn hand_on(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(node) = next_in_turn(cx.me().node, self.compared, self.neighbors(cx.now())) {
            self.introduce(cx, node);
        }
    }

    /// Gives a new beat to each server that would believe a former peer that this node is lost.
    pub(super) fn reassure(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        let is_open = |(node, doubt): (&NodeId, &Doubt)| {
            !doubt.has_shown_life && !self.is_settled(cx.now(), *node)
        };
        if !self.doubts.0.iter().any(is_open) {
            return;
        }
        let is_far = |node| {
            node != me && !self.connected.contains_key(&node) && !self.doubts.0.contains_key(&node)
        };
        if self.records.states().any(|state| is_far(state.node)) {
            return self.show_life(cx, Spread::Thorough);
        }
        let earlier = self.connected_servers().filter(|node| !self.records.passes_on(*node));
        earlier.collect::<Vec<_>>().into_iter().for_each(|node| self.introduce(cx, node));
    }

    pub(super) fn ask_for_life(&mut self, cx: &mut ActorContext<'_>, state: RecordState) {
        let is_due = |doubt: &Doubt| !doubt.is_asked && !doubt.has_shown_life;
        if self.doubts.0.get(&state.node).is_some_and(is_due) && self.is_silent(&state) {
            self.broadcast_news(cx, &MemberNews::Doubt(state), Spread::Usual);
            self.show_life(cx, Spread::Usual);
        }
    }

    pub(super) fn insist(&self, cx: &mut ActorContext<'_>, state: RecordState) {
        let is_due = self.doubts.0.get(&state.node).is_some_and(|doubt| !doubt.is_asked);
        if is_due && self.is_silent(&state) {
            self.broadcast_news(cx, &MemberNews::Doubt(state), Spread::Unannounced);
        }
    }

    /// A server asks a node for a sign of life.
    pub(super) fn on_doubt(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        if state.node == cx.me().node {
            self.set(cx, COLLECT, Task::ShowLife);
        } else if let Some(doubt) = self.doubts.0.get_mut(&state.node) {
            doubt.is_asked = true;
        }
    }

    /// A former peer that lives doubts this node too.
    pub(super) fn on_sign_of_life(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        let is_owed = |doubt: &Doubt| !doubt.has_shown_life && !self.is_silent(&doubt.state);
        if self.doubts.0.get(&node).is_some_and(is_owed) && !self.is_settled(cx.now(), node) {
            self.set(cx, COLLECT, Task::ShowLife);
        }
    }

    pub(super) fn decide(&mut self, cx: &mut ActorContext<'_>, state: RecordState) {
        self.reach.on_decided(&state);
        let is_present = self.doubts.0.get(&state.node).is_some_and(|doubt| doubt.state == state);
        let doubt = is_present.then(|| self.doubts.0.remove(&state.node)).flatten();
        if self.is_silent(&state) {
            self.lose(cx, &state);
            // The announcements of the first such broadcast have just repaired the tree.
            let is_first = doubt.is_none_or(|doubt| !doubt.is_given_up);
            let spread = if is_first { Spread::Usual } else { Spread::Unannounced };
            self.broadcast(cx, &GroupNews::Lost(state), spread);
        }
    }

    /// Another server has given up a node.
    pub(super) fn on_lost(&mut self, cx: &mut ActorContext<'_>, lost: RecordState) {
        let node = lost.node;
        self.doubts.0.entry(node).and_modify(|doubt| doubt.is_given_up = true);
        if node == cx.me().node {
            self.on_own_state(cx, &lost);
            if self.records.state(node).is_some_and(|own| own.server == lost.server) {
                self.retell(node);
                self.set(cx, COLLECT, Task::ShowLife);
            }
        } else if !self.connected.contains_key(&node) || !self.records.passes_on(node) {
            self.lose(cx, &lost);
        } else if !self.records.shows_more_life(&lost) {
            self.set(cx, CONNECTED_GRACE / 2, Task::Warn(lost));
            self.set(cx, CONNECTED_GRACE, Task::Believe(lost));
        }
    }

    /// The news may have come by a comparison, of which the node knows nothing.
    pub(super) fn warn(&self, cx: &mut ActorContext<'_>, lost: RecordState) {
        if self.connected.contains_key(&lost.node) && !self.records.shows_more_life(&lost) {
            Self::send(cx, lost.node, GroupNews::Lost(lost).write());
        }
    }

    pub(super) fn lose(&mut self, cx: &mut ActorContext<'_>, lost: &RecordState) {
        let left = self.records.lose(cx.now(), lost);
        self.follow(cx, left);
    }

    /// Whether a node is not lost yet, and its server has shown no more life than this.
    fn is_silent(&self, doubted: &RecordState) -> bool {
        let state = self.records.state(doubted.node);
        state.is_some_and(|state| (state.server, state.beat) == (doubted.server, doubted.beat))
    }
}

/// The turn of a server with this rank and so many peers. The number of servers doubles with every fourth turn,
/// so the first one is usually alone, however many there are.
pub(super) fn turn(rank: u64, peers: usize) -> u32 {
    let quarters = 4 + (rank >> 32) % (4 * peers.clamp(8, 1 << 12) as u64);
    (quarters.pow(4).ilog2() - 8).min(TURN_MAX)
}
