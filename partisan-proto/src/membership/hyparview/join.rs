//! Joining: how a newcomer finds its neighbors in the overlay.
//!
//! The newcomer asks its contact. A contact with room accepts the newcomer and sends it on random
//! walks. The node at the end of a walk accepts the newcomer in the place of one of its own
//! neighbors, and tells that neighbor to ask the newcomer. This splits a link in two: the newcomer
//! gains two neighbors, and no other node gains or loses one. An overlay that grows like this stays
//! a random graph in which every node has a full active view.
//!
//! A contact without room splits a link of its own in this way, at most once per `eviction_pause`.
//! To the other newcomers it offers only the walks.
//!
//! When very many nodes join at once, walks from one contact through a cluster that is still small
//! would make a bad graph. The contact then tells each newcomer of a random sample of the others,
//! and the newcomers ask each other.
//!
//! In the paper the contact always makes room and sends a walk to each of its neighbors. Each walk
//! then leaves another node without one of its neighbors.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::Known;
use super::peers::{Purpose, State};
use super::shuffle::introduction_of_self;
use super::stray::Strays;
use crate::interface::{Change, Contact, ContactId, Context};
use crate::types::compact::make_room;
use crate::types::{Duration, Instant, NodeId};
use crate::wire::{ControlMessage, Declined, HyParViewMessage, Introduction, Introductions, Walk};

/// The most newcomers that a contact remembers.
const SAMPLE: usize = 512;
/// The number of other newcomers that a newcomer in a crowd is told of.
const CROWD_INTRODUCTIONS: usize = 16;
/// The crowd is forgotten when no node has joined for this long.
const CROWD_ENDS: Duration = Duration::from_secs(10);
/// The most contacts that are remembered, to dial when no other node can be reached.
const MAX_CONTACTS: usize = 8;
/// The first number of the contacts that are dialed again. The range is far above the numbers of
/// joins, and just below those of strays.
const RECALLED: u32 = Strays::FIRST - MAX_CONTACTS as u32;

/// The nodes that recently joined through this node.
#[derive(Clone, Debug, Hash)]
pub(super) struct Crowd {
    /// How many more newcomers may be sent on walks now.
    allowance: u32,
    /// When the allowance last grew.
    grown: Instant,
    /// When the last newcomer came.
    last: Instant,
    came: usize,
    /// A uniform sample of all newcomers.
    sample: Vec<Known>,
}

impl Crowd {
    fn new(now: Instant, burst: u32) -> Self {
        Self { allowance: burst, grown: now, last: now, came: 0, sample: Vec::new() }
    }

    /// Whether one more newcomer may be sent on walks. Uses up a part of the allowance.
    fn allows(&mut self, now: Instant, per_second: u32) -> bool {
        let earned = now.since(self.grown).as_nanos() * u128::from(per_second) / 1_000_000_000;
        if earned > 0 {
            let earned = u32::try_from(earned).unwrap_or(u32::MAX);
            self.allowance = self.allowance.saturating_add(earned).min(burst(per_second));
            self.grown = now;
        }
        let admitted = self.allowance > 0;
        self.allowance = self.allowance.saturating_sub(1);
        admitted
    }
}

const fn burst(per_second: u32) -> u32 {
    // Constant functions cannot call `max`.
    if per_second < 8 { 1 } else { per_second / 8 }
}

impl HyParView {
    /// A session with a contact has begun, or exists already: asks the contact to let this node
    /// join.
    pub(super) fn join_at(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match self.peers.state(node) {
            Some(State::Active) => self.finish_joins(cx, node),
            Some(State::Stranger | State::Draining) => self.pursue(cx, node, Purpose::Join),
            // If that request fails, the contact is asked again.
            Some(State::Asked(_) | State::Dialled(_)) => {}
            None => self.joining.retry(cx, node),
        }
    }

    /// A newcomer asks to join the cluster through this node.
    pub(super) fn on_join(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        room: bool,
        offer: Option<Introduction>,
    ) {
        let Some(newcomer) = self.peers.get(node).map(|peer| peer.introduction()) else {
            return;
        };
        self.tally.counters.joins += 1;
        let per_second = self.config.joins_per_second;
        let crowd = &mut self.crowd;
        let crowd = crowd.get_or_insert_with(|| Box::new(Crowd::new(cx.now, burst(per_second))));
        let admitted = crowd.allows(cx.now, per_second);
        // A newcomer that offers a neighbor brings its own cluster, and needs no more neighbors.
        let walks = |places: usize| if offer.is_some() { 0 } else { places.div_ceil(2) };
        let size = self.config.active_size;
        let hints = offer.iter().cloned().chain([newcomer.clone()]).collect();
        if room {
            self.accept(cx, node);
            self.send_join_walks(cx, &newcomer, if admitted { walks(size - 1) } else { 0 });
        } else if !admitted {
            self.send_decline(cx, node, Declined::Crowded);
        } else if self.may_evict(cx.now) {
            self.send_join_walks(cx, &newcomer, walks(size.saturating_sub(2)));
            self.accept_instead(cx, node, hints);
        } else {
            self.send_join_walks(cx, &newcomer, walks(size));
            self.send_decline(cx, node, Declined::Placed);
        }
        self.add_to_crowd(cx.now, newcomer.into());
    }

    /// Whether a neighbor may be dropped now to make room for another node.
    pub(super) fn may_evict(&self, now: Instant) -> bool {
        let pause = self.config.eviction_pause;
        self.last_eviction.is_none_or(|last| now.since(last) >= pause)
    }

    /// Adds a newcomer to the sample. In a full sample it takes a random place (reservoir
    /// sampling).
    fn add_to_crowd(&mut self, now: Instant, known: Known) {
        let Some(crowd) = &mut self.crowd else {
            return;
        };
        crowd.last = now;
        crowd.came += 1;
        if crowd.sample.len() < SAMPLE {
            crowd.sample.push(known);
        } else {
            let place = self.random.below(crowd.came);
            if let Some(old) = crowd.sample.get_mut(place) {
                *old = known;
            }
        }
    }

    /// Other nodes of the crowd that a newcomer may ask.
    pub(super) fn crowd_sample(&mut self, except: NodeId) -> Introductions {
        let mut others: Vec<Introduction> = Vec::new();
        if let Some(crowd) = &mut self.crowd {
            self.random.shuffle_front(&mut crowd.sample, CROWD_INTRODUCTIONS + 1);
            let sample = crowd.sample.iter().filter(|known| known.node != except);
            others = sample.take(CROWD_INTRODUCTIONS).map(Known::introduction).collect();
        }
        super::shuffle::introductions(others)
    }

    /// Forgets a crowd to which no node was added for [`CROWD_ENDS`].
    pub(super) fn expire_crowd(&mut self, now: Instant) {
        if self.crowd.as_ref().is_some_and(|crowd| now.since(crowd.last) >= CROWD_ENDS) {
            self.crowd = None;
        }
    }

    /// Sends a newcomer on this many walks.
    fn send_join_walks(&mut self, cx: &mut Context<'_>, newcomer: &Introduction, walks: usize) {
        let node = newcomer.spec.id();
        let mut hops: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        hops.retain(|hop| *hop != node);
        self.random.shuffle_front(&mut hops, walks);
        for hop in hops.into_iter().take(walks) {
            let length = self.config.active_walk.saturating_mul(2);
            let walk = Walk { node: newcomer.clone(), hops: length, joins: true };
            cx.send(hop, ControlMessage::HyParView(HyParViewMessage::Walk(Box::new(walk))));
        }
    }

    /// Sends a walk that looks for a node with room. If two neighbors are missing, and earlier
    /// searches failed or this node is new, the walk may split a link, as for a newcomer.
    pub(super) fn send_search_walk(&mut self, cx: &mut Context<'_>) {
        let node = introduction_of_self(cx);
        let may_join = self.search.failed_searches > 1 || self.is_in_a_hurry(cx.now);
        let joins = may_join && self.lacks_two(cx);
        if let Some(hop) = self.next_hop_of_walk(|_| true) {
            let hops = self.config.active_walk.saturating_mul(2);
            let walk = Walk { node, hops, joins };
            cx.send(hop, ControlMessage::HyParView(HyParViewMessage::Walk(Box::new(walk))));
        }
    }

    /// A random neighbor for which `eligible` returns true.
    pub(super) fn next_hop_of_walk(&mut self, eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let hops = || self.peers.active().map(|peer| peer.node).filter(|hop| eligible(*hop));
        let place = self.random.below(hops().count());
        hops().nth(place)
    }

    /// The walk of another node arrives: passes it on, or ends it here.
    pub(super) fn on_walk(&mut self, cx: &mut Context<'_>, from: NodeId, mut walk: Box<Walk>) {
        let known = Known::from(walk.node.clone());
        let node = known.node;
        if node == cx.me.instance.node || self.report_if_removed(cx, from, &known) {
            return;
        }
        // No correct peer sends more hops than that.
        walk.hops = walk.hops.min(2 * self.config.active_walk);
        let linked = matches!(
            self.peers.state(node),
            Some(State::Active | State::Asked(_) | State::Dialled(_))
        );
        // A node that lacks one neighbor is not accepted by a neighbor of its neighbor: that would
        // close a triangle. So the walk does not end in its first hops.
        let far = walk.hops + 2 <= 2 * self.config.active_walk;
        let wants = !linked && !walk.joins && far && self.has_room(&known.spec);
        let next = self.next_hop_of_walk(|hop| hop != from && hop != node);
        let next = next.filter(|_| walk.hops > 0 && !wants);
        if next.is_none() {
            self.count_walk(walk.hops);
        }
        match next {
            Some(next) => {
                if walk.joins && walk.hops == self.config.passive_walk {
                    self.reserve(known);
                }
                walk.hops -= 1;
                let message = HyParViewMessage::Walk(walk);
                cx.send(next, ControlMessage::HyParView(message));
            }
            None if linked => {}
            None if self.has_room(&known.spec) => self.ask_walker(cx, known, Purpose::Fill),
            None if walk.joins => self.ask_walker(cx, known, Purpose::Place),
            None => {}
        }
    }

    /// A walk ends here: asks the node that it is about.
    fn ask_walker(&mut self, cx: &mut Context<'_>, known: Known, purpose: Purpose) {
        if self.peers.in_pursuit(purpose) < 2 * self.config.parallel_requests {
            self.seek(cx, known, purpose);
        }
    }

    /// The contact declined, and has told other nodes of this one or named other nodes to ask.
    pub(super) fn on_join_declined(
        &mut self,
        cx: &mut Context<'_>,
        contact: NodeId,
        why: Declined,
    ) {
        self.joining.refer(contact, cx.me.instance.node);
        if self.is_isolated() {
            self.start_hurry(cx);
        }
        match why {
            Declined::Crowded => {
                self.search.crowded = true;
                self.restart_search(cx);
            }
            Declined::Placed | Declined::Full => self.postpone_search(cx),
        }
    }

    /// The contact of a join is this node itself. That is enough if it has a neighbor already.
    pub(super) fn on_own_contact(&mut self, cx: &mut Context<'_>, contact: ContactId) {
        let neighbor = self.peers.active().next().map(|peer| peer.node);
        if let Some(node) = neighbor {
            self.joining.continue_through(cx, contact, node);
            self.finish_joins(cx, node);
        }
    }

    /// Completes the joins that waited for a first neighbor. Called when `node` has become a neighbor.
    pub(super) fn finish_joins(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let through = self.joining.is_through(node);
        let me = cx.me.instance.node;
        if through || self.joining.is_through(me) {
            // Stored at once: a node that was told that it joined finds its cluster again after a
            // crash.
            self.save(cx);
            self.postpone_search(cx);
        }
        if through {
            self.joining.through(cx, node);
        }
        if self.joining.is_through(me) {
            self.joining.through_other(cx, me, node);
        }
    }

    /// Remembers how to reach a contact.
    pub(super) fn remember_contact(&mut self, contact: Contact) {
        self.contacts.retain(|other| *other != contact);
        if self.contacts.len() == MAX_CONTACTS {
            self.contacts.remove(0);
        }
        make_room(&mut self.contacts);
        self.contacts.push(contact);
    }

    /// Dials the contacts of earlier joins, because no other node can be reached.
    pub(super) fn dial_old_contacts(&mut self, cx: &mut Context<'_>) {
        if self.recalling {
            return;
        }
        self.recalling = !self.contacts.is_empty();
        for (contact, target) in (RECALLED..).map(ContactId).zip(self.contacts.clone()) {
            let lanes = false;
            let failures = 0;
            cx.change(Change::DialContact { contact, target, lanes, failures });
        }
    }

    /// Another node was reached: stops dialing the contacts of earlier joins.
    pub(super) fn stop_old_contacts(&mut self, cx: &mut Context<'_>) {
        if core::mem::take(&mut self.recalling) {
            for contact in (RECALLED..).map(ContactId).take(MAX_CONTACTS) {
                cx.change(Change::DropContact { contact });
            }
        }
    }

    /// Whether this is the number of a contact of an earlier join that is dialed again.
    pub(super) const fn is_old_contact(contact: ContactId) -> bool {
        contact.0 >= RECALLED && !Strays::is_stray(contact)
    }

    /// A contact was reached: of a join, of an earlier join, or at the address of a stray.
    pub(super) fn on_reached(&mut self, cx: &mut Context<'_>, contact: ContactId, node: NodeId) {
        if Strays::is_stray(contact) {
            self.on_stray_reached(cx, contact, node);
        } else if Self::is_old_contact(contact) {
            if let Some(State::Stranger | State::Draining) = self.peers.state(node) {
                self.pursue(cx, node, Purpose::Join);
            }
        } else {
            self.joining.reached(contact, node);
            self.join_at(cx, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_is_spent_and_grows_again() {
        let mut now = Instant::ZERO;
        let mut crowd = Crowd::new(now, burst(80));
        let at_once = (0..100).filter(|_| crowd.allows(now, 80)).count();
        assert_eq!(at_once, 10);
        for _ in 0..100 {
            now += Duration::from_nanos(12_500_000);
            assert!(crowd.allows(now, 80));
            assert!(!crowd.allows(now, 80));
        }
        now += Duration::from_secs(60);
        assert_eq!((0..100).filter(|_| crowd.allows(now, 80)).count(), 10);
        assert_eq!([1, 7, 8, 128].map(burst), [1, 1, 1, 16]);
    }
}
