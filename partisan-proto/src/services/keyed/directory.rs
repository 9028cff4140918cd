//! The hosts of a kind in an overlay in which nodes reach each other on demand.
//!
//! A router has no sessions with most hosts there, so it learns of them by broadcasts:
//! - A host tells each change of its role.
//! - A router that has found a host dead tells that. A host that lives contradicts with a later version.
//! - One host tells the whole list, for a new router and every ten seconds. The hosts wait for different
//!   times, and a list ends the wait of all others.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::agenda::Alarm;
use super::messages::Presence;
use crate::interface::Broadcast;
use crate::processes::ActorContext;
use crate::processes::marked::Mark;
use crate::processes::overview::Role;
use crate::types::{Bounded, Duration, HandlerId, Instant, NodeId, ProcessName};

/// The broadcast handler of [`HostNews`].
pub(crate) const HOST_HANDLER: &str = "partisan.hosts";
const MARK: Mark = Mark::new(*b"kh");
/// The most routers in the list. Further hosts are known only to their neighbors.
const MAX_LISTED: usize = 8_192;
/// The time between two lists.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two lists, and between two requests for one. Each host waits this much longer
/// than the one before it.
const TURN: Duration = Duration::from_millis(250);
/// How long a router that is no host stays in the list, so that late news does not bring it back.
const KEEP: Duration = Duration::from_secs(300);

/// What one router knows of all hosts.
#[derive(Debug)]
pub(super) struct Directory {
    name: ProcessName,
    /// Each with the time of its last change.
    listed: BTreeMap<NodeId, (Listing, Instant)>,
    /// What the next broadcast tells.
    news: Vec<Listing>,
    /// When the last list came. `None` before the first.
    listed_at: Option<Instant>,
    /// When a router asked for the list, if none has come since.
    asked_at: Option<Instant>,
    /// When this router asks for the list.
    ask_at: Option<Instant>,
    started: Instant,
    alarm: Alarm,
}

/// The encoding is a part of the wire format. A reader ignores bytes behind it.
#[derive(Debug, Serialize, Deserialize)]
struct HostNews {
    router: ProcessName,
    kind: NewsKind,
    listings: Bounded<Listing, MAX_LISTED>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum NewsKind {
    Changes,
    /// Changes, from a router that asks for the list.
    Question,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Listing {
    presence: Presence,
    is_dead: bool,
}

impl Listing {
    fn is_host(&self) -> bool {
        self.presence.role == Role::Host && !self.is_dead
    }

    /// Of two listings of one node, the greater one holds.
    fn rank(&self) -> impl Ord + use<> {
        let Presence { router, version, .. } = self.presence;
        (router.birth, router.serial, version, self.is_dead)
    }
}

impl Directory {
    pub(super) fn start(cx: &mut ActorContext<'_>, name: ProcessName) -> Self {
        cx.subscribe(HandlerId::of_library(HOST_HANDLER));
        Self::new(name, cx.now())
    }

    fn new(name: ProcessName, started: Instant) -> Self {
        Self {
            name,
            listed: BTreeMap::new(),
            news: Vec::new(),
            listed_at: None,
            asked_at: None,
            ask_at: None,
            started,
            alarm: Alarm::default(),
        }
    }

    /// The routers that are not known to be dead.
    pub(super) fn all(&self) -> impl Iterator<Item = Presence> {
        self.listed.values().filter(|(it, _)| !it.is_dead).map(|(it, _)| it.presence)
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Presence> {
        self.listed.get(&node).filter(|(it, _)| !it.is_dead).map(|(it, _)| it.presence)
    }

    /// This node has a new neighbor, so it may have joined just now.
    pub(super) fn on_node_up(&mut self, now: Instant) {
        if self.listed_at.is_none() {
            self.ask_at.get_or_insert(now + TURN / 4);
        }
    }

    /// Notes what a router has said about itself. Returns whether that is new.
    pub(super) fn note(&mut self, now: Instant, presence: Presence) -> bool {
        let node = presence.router.node;
        let is_replaced = self.get(node).is_some_and(|known| known.router != presence.router);
        (is_replaced && self.on_dead(now, node, true))
            | self.merge(now, Listing { presence, is_dead: false }, false)
    }

    /// Notes a change of this router, and tells it if it concerns the hosts.
    pub(super) fn on_own_change(&mut self, now: Instant, presence: Presence) {
        if self.note(now, presence) {
            self.news.push(Listing { presence, is_dead: false });
        }
    }

    /// The router of a node does not answer. Returns whether it was listed.
    pub(super) fn on_dead(&mut self, now: Instant, node: NodeId, is_told: bool) -> bool {
        let Some(presence) = self.get(node) else { return false };
        let listing = Listing { presence, is_dead: true };
        self.news.extend(is_told.then_some(listing));
        self.merge(now, listing, true)
    }

    /// Handles a message, if it is a broadcast about these hosts. `me` gets a later version if the message is
    /// wrong about it. Returns the nodes whose listings have changed.
    pub(super) fn on_message(
        &mut self,
        now: Instant,
        me: &mut Presence,
        payload: &[u8],
    ) -> Vec<NodeId> {
        let news = MARK.split::<HostNews>(payload).map(|(news, _)| news);
        let Some(news) = news.filter(|news| news.router == self.name) else { return Vec::new() };
        let is_mine = |it: &&Listing| it.presence.router.node == me.router.node;
        let mine = news.listings.iter().find(is_mine).copied();
        let own = Listing { presence: *me, is_dead: false };
        match news.kind {
            NewsKind::Changes => {}
            NewsKind::Question => _ = self.asked_at.get_or_insert(now),
            NewsKind::List => {
                self.ask_at = None;
                self.on_list(now);
            }
        }
        let is_wrong = match mine {
            Some(it) if it.presence.router != me.router => {
                self.news.extend(it.is_host().then_some(Listing { is_dead: true, ..it }));
                own.is_host()
            }
            Some(it) if it.rank() > own.rank() => {
                me.version = it.presence.version.saturating_add(1);
                true
            }
            Some(it) => {
                it.rank() < own.rank()
                    && it.is_host() != own.is_host()
                    && news.kind == NewsKind::List
            }
            None => own.is_host() && news.kind == NewsKind::List,
        };
        if is_wrong {
            self.note(now, *me);
            self.news.push(Listing { presence: *me, is_dead: false });
        }
        let others = news.listings.iter().filter(|it| it.presence.router.node != me.router.node);
        let changed = others.filter(|it| self.merge(now, **it, news.kind != NewsKind::List));
        changed.map(|it| it.presence.router.node).collect()
    }

    /// Broadcasts what is due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        let is_asking = self.ask_at.is_some_and(|at| self.alarm.is_due(cx, at));
        if is_asking {
            self.ask_at = None;
            self.news.extend(self.listed.get(&cx.me().node).map(|(own, _)| *own));
        }
        if is_asking || !self.news.is_empty() {
            let kind = if is_asking { NewsKind::Question } else { NewsKind::Changes };
            let news = mem::take(&mut self.news);
            self.broadcast(cx, kind, news);
        }
        if self.list_due(cx.me().node).is_some_and(|at| self.alarm.is_due(cx, at)) {
            let now = cx.now();
            self.on_list(now);
            self.broadcast(cx, NewsKind::List, self.listed.values().map(|(it, _)| *it).collect());
            self.alarm.is_due(cx, now + LIST_INTERVAL);
        }
    }

    fn on_list(&mut self, now: Instant) {
        self.listed_at = Some(now);
        self.asked_at = None;
        self.listed.retain(|_, (it, since)| it.is_host() || now.since(*since) < KEEP);
    }

    /// When this router tells the list, unless another does before. `None` if it is no host.
    fn list_due(&self, me: NodeId) -> Option<Instant> {
        /// All hosts from this place on wait equally long. Counting further would cost each step too much.
        const PLACE_MAX: usize = 32;
        self.listed.get(&me).filter(|(own, _)| own.is_host())?;
        let before =
            self.listed.range(..me).filter(|(_, (it, _))| it.is_host()).take(PLACE_MAX).count();
        let due = match (self.listed_at, self.asked_at) {
            (Some(listed), Some(asked)) => asked.max(listed + TURN),
            (None, Some(asked)) => asked,
            (listed, None) => listed.unwrap_or(self.started) + LIST_INTERVAL,
        };
        Some(due + TURN * before as u32)
    }

    /// Returns whether a listing is new. Only a host begins an entry, unless `is_news`: lists would otherwise
    /// keep each other's dead hosts for ever.
    fn merge(&mut self, now: Instant, listing: Listing, is_news: bool) -> bool {
        let node = listing.presence.router.node;
        if self.listed.len() >= MAX_LISTED {
            self.listed.retain(|_, (it, _)| it.is_host());
        }
        let is_new = match self.listed.get(&node) {
            // The later router of a node has the lower rank if the clock went back.
            Some((known, _)) if known.presence.router != listing.presence.router => {
                listing.is_host() && (!known.is_host() || known.rank() < listing.rank())
            }
            Some((known, _)) => known.rank() < listing.rank(),
            None => (is_news || listing.is_host()) && self.listed.len() < MAX_LISTED,
        };
        if is_new {
            self.listed.insert(node, (listing, now));
        }
        is_new
    }

    fn broadcast(&self, cx: &mut ActorContext<'_>, kind: NewsKind, listings: Vec<Listing>) {
        let news =
            HostNews { router: self.name.clone(), kind, listings: Bounded::from_first(listings) };
        cx.broadcast(Broadcast {
            handler: HandlerId::of_library(HOST_HANDLER),
            key: Bytes::new(),
            payload: MARK.write(&news),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, ProcessId, Serial};

    const NOW: Instant = Instant::ZERO;

    fn host(node: u64, birth: u64) -> Presence {
        let router = ProcessId {
            node: NodeId::from_u64(node),
            birth: Incarnation(birth),
            serial: Serial(3),
        };
        Presence { router, version: Presence::FIRST_VERSION, role: Role::Host }
    }

    fn news(kind: NewsKind, listings: &[(Presence, bool)]) -> Bytes {
        let listings = listings.iter().map(|&(presence, is_dead)| Listing { presence, is_dead });
        MARK.write(&HostNews {
            router: "r".parse().unwrap(),
            kind,
            listings: Bounded::from_first(listings),
        })
    }

    fn directory(me: Presence) -> Directory {
        let mut directory = Directory::new("r".parse().unwrap(), NOW);
        directory.note(NOW, me);
        directory
    }

    #[test]
    fn a_host_contradicts_the_news_of_its_death_and_a_list_without_it() {
        let mut me = host(1, 1);
        let mut own = directory(me);
        let mut other = directory(host(2, 1));
        let death = news(NewsKind::Changes, &[(me, true)]);
        own.on_message(NOW, &mut me, &death);
        for payload in [&death, &news(NewsKind::Changes, &[(me, false)]), &death] {
            other.on_message(NOW, &mut host(2, 1), payload);
        }
        assert_eq!(other.get(me.router.node), Some(me));
        own.on_message(NOW, &mut me, &news(NewsKind::List, &[]));
        assert_eq!(own.news, [Listing { presence: me, is_dead: false }; 2]);
    }

    #[test]
    fn an_old_list_brings_no_dead_host_back_and_a_router_with_an_earlier_birth_follows_it() {
        let mut me = host(1, 1);
        let dead = host(2, 9);
        let next = host(2, 5);
        let mut directory = directory(me);
        directory.on_message(NOW, &mut me, &news(NewsKind::Changes, &[(dead, true)]));
        directory.on_message(NOW, &mut me, &news(NewsKind::List, &[(dead, false)]));
        assert_eq!(directory.get(dead.router.node), None);
        directory.on_message(
            NOW,
            &mut me,
            &news(NewsKind::Changes, &[(next, false), (dead, true)]),
        );
        assert_eq!(directory.get(dead.router.node), Some(next));
    }

    #[test]
    fn hosts_take_turns_at_the_list_and_it_is_bounded() {
        let mut me = host(2, 1);
        let mut directory = directory(me);
        let node = me.router.node;
        assert_eq!(directory.list_due(node), Some(NOW + LIST_INTERVAL));
        directory.on_message(NOW, &mut me, &news(NewsKind::Question, &[(host(1, 1), false)]));
        assert_eq!(directory.list_due(node), Some(NOW + TURN));
        (0..MAX_LISTED as u64 + 9).for_each(|node| _ = directory.note(NOW, host(node, 1)));
        assert_eq!(directory.all().count(), MAX_LISTED);
    }

    #[test]
    fn the_news_of_hosts_keep_their_bytes() {
        let bytes = news(NewsKind::List, &[(host(5, 2), true)]);
        assert_eq!(
            &bytes[..],
            b"\xffkh\x01\x9d\xc4\xe7\xb1\x01r\x02\x01\x05\x02\x03\x80\x80\x80\x80\x10\0\x01"
        );
    }
}
