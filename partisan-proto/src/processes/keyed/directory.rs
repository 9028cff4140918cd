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
use crate::types::{Bounded, Duration, HandlerId, HandlerName, Instant, NodeId, ProcessName};

/// The broadcast handler of [`HostNews`].
pub(crate) const HOST_HANDLER: &str = "partisan.hosts";
const MARK: Mark = Mark::new(*b"kh");
/// The most routers in the list. Further hosts are known only to their neighbors.
const MAX_LISTED: usize = 8_192;
/// The time between two lists.
const LIST_PAUSE: Duration = Duration::from_secs(10);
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
        cx.subscribe(handler());
        Self {
            name,
            listed: BTreeMap::new(),
            news: Vec::new(),
            listed_at: None,
            asked_at: None,
            ask_at: None,
            started: cx.now(),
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
        self.merge(now, Listing { presence, is_dead: false }, false)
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
        let (mine, own) = (
            news.listings.iter().find(is_mine).copied(),
            Listing { presence: *me, is_dead: false },
        );
        match news.kind {
            NewsKind::Changes => {}
            NewsKind::Question => _ = self.asked_at.get_or_insert(now),
            NewsKind::List => {
                (self.listed_at, self.asked_at, self.ask_at) = (Some(now), None, None)
            }
        }
        let is_wrong = match mine {
            Some(it) if it.presence.router == me.router && it.rank() > own.rank() => {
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
            let (kind, news) = (
                if is_asking { NewsKind::Question } else { NewsKind::Changes },
                mem::take(&mut self.news),
            );
            self.broadcast(cx, kind, news);
        }
        if self.list_due(cx.me().node).is_some_and(|at| self.alarm.is_due(cx, at)) {
            let now = cx.now();
            self.listed.retain(|_, (it, since)| it.is_host() || now.since(*since) < KEEP);
            (self.listed_at, self.asked_at) = (Some(now), None);
            self.broadcast(cx, NewsKind::List, self.listed.values().map(|(it, _)| *it).collect());
            self.alarm.is_due(cx, now + LIST_PAUSE);
        }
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
            (listed, None) => listed.unwrap_or(self.started) + LIST_PAUSE,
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
            handler: handler(),
            key: Bytes::new(),
            payload: MARK.write(&news),
        });
    }
}

fn handler() -> HandlerId {
    HandlerId::of(&HandlerName::new(HOST_HANDLER).expect("the constant name is valid"))
}
