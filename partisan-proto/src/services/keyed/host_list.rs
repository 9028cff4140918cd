//! The hosts of one kind, in an overlay whose nodes reach each other on demand.
//!
//! A router has no session with most hosts there, so it learns their roles from broadcasts. Each
//! router broadcasts its own changes. One host broadcasts the whole list every ten seconds, and when
//! a new router asks. The hosts stagger their timers, and a list resets the timers of all others.
//!
//! The [`Directory`] decides which routers are alive. It lacks those whose node
//! runs no group server. Such a router is declared dead by any other that cannot reach it, and
//! refutes that with a higher version if it is alive.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::agenda::Alarm;
use super::messages::Presence;
use crate::interface::Broadcast;
use crate::interface::declaration::services::keyed::HOST_HANDLER;
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::processes::overview::Role;
use crate::services::groups::directory::{Directory, Service, Update};
use crate::types::ordered::OrderedMap;
use crate::types::{Bounded, Duration, HandlerId, Instant, NodeId, ProcessId, ProcessName};

const MARK: Mark = Mark::new(*b"kh");
/// The most routers in the list. Further hosts are known only to their neighbors.
const MAX_LISTED: usize = 8_192;
/// The time between two lists.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two lists, and between two requests for one. Each host waits this much longer
/// than the one before it.
const STAGGER: Duration = Duration::from_millis(250);
/// How long a router that is not a host stays in the list, so that late news does not bring it
/// back.
const TOMBSTONE_TTL: Duration = Duration::from_secs(300);

/// One router's view of all hosts.
#[derive(Debug)]
pub(super) struct HostList {
    name: ProcessName,
    pub(super) directory: Directory,
    /// When this router next tries to enlist, because its node runs no group server.
    enlist_at: Option<Instant>,
    /// Whether this router has ever been in the directory.
    was_enlisted: bool,
    /// The router of each node, with the time at which its listing last changed.
    listed: OrderedMap<NodeId, (Listing, Instant)>,
    /// The newest listing of each router in which it is not a host. Broadcast caches replay old
    /// lists to a new node, in any order, and `listed` has room for only one router of each node.
    non_hosts: OrderedMap<ProcessId, (Listing, Instant)>,
    /// The changes for the next broadcast.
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

/// A broadcast about hosts. The encoding is a part of the wire format. A reader ignores trailing
/// bytes.
#[derive(Debug, Serialize, Deserialize)]
struct HostNews {
    /// The name of the routers, which identifies the kind of servers.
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

/// One entry of the list: what a router last announced, and whether it was declared dead since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Listing {
    presence: Presence,
    is_dead: bool,
}

impl Listing {
    const fn alive(presence: Presence) -> Self {
        Self { presence, is_dead: false }
    }

    fn is_host(&self) -> bool {
        self.presence.role == Role::Host && !self.is_dead
    }

    /// Orders two listings of one node: the greater one wins. At equal versions, death wins.
    fn rank(&self) -> impl Ord + use<> {
        let Presence { router, version, .. } = self.presence;
        (router.birth, router.serial, version, self.is_dead)
    }
}

impl HostList {
    pub(super) fn start(cx: &mut ActorContext<'_>, name: ProcessName) -> Self {
        cx.subscribe(HandlerId::of_library(HOST_HANDLER));
        let mut list = Self::new(name, cx.now());
        list.directory.enlist(cx, Service::Keyed);
        list
    }

    fn new(name: ProcessName, started: Instant) -> Self {
        Self {
            name,
            directory: Directory::default(),
            enlist_at: None,
            was_enlisted: false,
            listed: OrderedMap::new(),
            non_hosts: OrderedMap::new(),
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
        self.listings().filter(|listing| !listing.is_dead).map(|listing| listing.presence)
    }

    /// The router of a node, unless it is known to be dead.
    pub(super) fn get(&self, node: NodeId) -> Option<Presence> {
        self.listing(node).filter(|listing| !listing.is_dead).map(|listing| listing.presence)
    }

    /// Whether a process is of the same incarnation as a dead router.
    pub(super) fn is_dead(&self, process: ProcessId) -> bool {
        self.listing(process.node).is_some_and(|listing| {
            listing.is_dead && listing.presence.router.birth == process.birth
        })
    }

    /// Whether a node has a listed router whose death the directory would not report.
    pub(super) fn is_outside_directory(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|presence| !self.directory.contains(presence.router))
    }

    /// Asks for the list unless one has arrived, because this node may have joined just now.
    pub(super) fn on_node_up(&mut self, now: Instant) {
        if self.listed_at.is_none() {
            self.ask_at.get_or_insert(now + STAGGER / 4);
        }
    }

    /// Handles a fired monitor of the router `me`. If the local group server is down, schedules
    /// another attempt to enlist in the directory: at once if `me` was in it, otherwise after a
    /// delay.
    pub(super) fn on_down(&mut self, now: Instant, me: ProcessId, monitor: u64) {
        if self.directory.on_down(monitor) {
            let has_just_ended = mem::take(&mut self.directory).contains(me);
            self.was_enlisted |= has_just_ended;
            self.enlist_at = Some(if has_just_ended { now } else { now + LIST_INTERVAL });
        }
    }

    /// Applies an update of the directory. Returns the nodes whose listings have changed.
    pub(super) fn on_update(&mut self, now: Instant, update: &Update) -> Vec<NodeId> {
        let mut changed = Vec::new();
        for router in update.left.iter().chain(&update.joined) {
            let is_dead = !self.directory.contains(*router);
            if let Some((listing, changed_at)) = self.listed.get_mut(&router.node)
                && listing.presence.router == *router
                && listing.is_dead != is_dead
            {
                listing.is_dead = is_dead;
                *changed_at = now;
                changed.push(router.node);
            }
        }
        changed
    }

    /// Records what a router has said about itself. Returns whether that is new.
    pub(super) fn note(&mut self, now: Instant, presence: Presence) -> bool {
        let node = presence.router.node;
        let has_restarted = self.get(node).is_some_and(|known| known.router != presence.router);
        if has_restarted {
            let notifies_others = true;
            self.declare_dead(now, node, notifies_others);
        }
        let is_fresh = false;
        self.merge(now, Listing::alive(presence), is_fresh) || has_restarted
    }

    /// Records a change of this router, and broadcasts it if this router is or was a host.
    pub(super) fn on_own_change(&mut self, now: Instant, presence: Presence) {
        if self.note(now, presence) {
            self.news.push(Listing::alive(presence));
        }
    }

    /// Marks the router of a node as dead. With `notifies_others`, the next broadcast says so.
    pub(super) fn declare_dead(&mut self, now: Instant, node: NodeId, notifies_others: bool) {
        let Some(presence) = self.get(node) else { return };
        let listing = Listing { presence, is_dead: true };
        self.listed.insert(node, (listing, now));
        if notifies_others {
            self.news.push(listing);
        }
    }

    /// Handles a message, if it is a broadcast about these hosts. Returns the nodes whose listings
    /// have changed.
    pub(super) fn on_message(
        &mut self,
        now: Instant,
        me: &mut Presence,
        payload: &[u8],
    ) -> Vec<NodeId> {
        let news = match MARK.split::<HostNews>(payload) {
            Some((news, _)) if news.router == self.name => news,
            _ => return Vec::new(),
        };

        let is_list = news.kind == NewsKind::List;
        if is_list {
            self.ask_at = None;
            self.on_list(now);
        }
        self.refute(now, me, &news);

        let mut changed = Vec::new();
        let mut needs_list = news.kind == NewsKind::Question;
        for &Listing { presence, is_dead } in news.listings.iter() {
            let router = presence.router;
            if router.node == me.router.node {
                continue;
            }

            // One router's failed probe does not outweigh the directory: its own link may be cut.
            let listing =
                Listing { presence, is_dead: is_dead && !self.directory.contains(router) };
            if self.merge(now, listing, !is_list) {
                changed.push(router.node);
            }
            // The sender has no directory, or has missed this death. Another list corrects it.
            needs_list |= is_list && !is_dead && listing.is_host() && self.is_dead(router);
        }

        if needs_list {
            self.asked_at.get_or_insert(now);
        }
        changed
    }

    /// Sends the broadcasts that are due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>, me: &mut Presence) {
        let now = cx.now();
        if self.enlist_at.take_if(|at| self.alarm.poll(cx, *at)).is_some() {
            self.directory.enlist(cx, Service::Keyed);
            // Only the group server has ended, but others take that for the death of this router.
            if self.was_enlisted {
                me.version = me.version.saturating_add(1);
                self.on_own_change(now, *me);
            }
        }

        let is_asking = self.ask_at.take_if(|at| self.alarm.poll(cx, *at)).is_some();
        if is_asking {
            self.news.extend(self.listing(me.router.node));
        }
        if is_asking || !self.news.is_empty() {
            let kind = if is_asking { NewsKind::Question } else { NewsKind::Changes };
            let news = mem::take(&mut self.news);
            self.broadcast(cx, kind, news);
        }

        if self.list_due(me.router.node).is_some_and(|at| self.alarm.poll(cx, at)) {
            self.on_list(now);
            self.broadcast(cx, NewsKind::List, self.listings().collect());
            self.alarm.set(cx, now + LIST_INTERVAL);
        }
    }

    fn listing(&self, node: NodeId) -> Option<Listing> {
        self.listed.get(&node).map(|(listing, _)| *listing)
    }

    fn listings(&self) -> impl Iterator<Item = Listing> {
        self.listed.values().map(|(listing, _)| *listing)
    }

    /// Announces this router again if a broadcast is wrong about it.
    fn refute(&mut self, now: Instant, me: &mut Presence, news: &HostNews) {
        let own = Listing::alive(*me);
        let is_list = news.kind == NewsKind::List;
        let claim = news.listings.iter().find(|claim| claim.presence.router.node == me.router.node);
        let is_wrong = match claim {
            // The sender still lists the router from before this node's restart.
            Some(earlier) if earlier.presence.router != me.router => {
                if earlier.is_host() {
                    self.news.push(Listing { is_dead: true, ..*earlier });
                }
                own.is_host()
            }
            // This router was declared dead, and only a higher version outranks that.
            Some(claim) if claim.rank() > own.rank() => {
                me.version = claim.presence.version.saturating_add(1);
                true
            }
            // The sender has missed a change of role.
            Some(claim) => is_list && claim.rank() < own.rank() && claim.is_host() != own.is_host(),
            None => is_list && own.is_host(),
        };

        if is_wrong {
            self.note(now, *me);
            self.news.push(Listing::alive(*me));
        }
    }

    /// Records that a whole list was sent or received, and drops expired tombstones.
    fn on_list(&mut self, now: Instant) {
        self.listed_at = Some(now);
        self.asked_at = None;
        self.non_hosts.retain(|_, (_, heard_at)| now.since(*heard_at) < TOMBSTONE_TTL);
        self.listed.retain(|_, (listing, changed_at)| {
            listing.is_host() || now.since(*changed_at) < TOMBSTONE_TTL
        });
    }

    /// When this router broadcasts the list, unless another does so first. `None` if it is not a host.
    fn list_due(&self, me: NodeId) -> Option<Instant> {
        /// All hosts from this position on wait equally long, because this runs after every input.
        const MAX_POSITION: usize = 32;
        self.listing(me).filter(Listing::is_host)?;
        let hosts_before = self.listed.range(..me).filter(|(_, (listing, _))| listing.is_host());
        let position = hosts_before.take(MAX_POSITION).count();

        let due = match (self.listed_at, self.asked_at) {
            (Some(listed), Some(asked)) => asked.max(listed + STAGGER),
            (None, Some(asked)) => asked,
            (listed, None) => listed.unwrap_or(self.started) + LIST_INTERVAL,
        };
        Some(due + STAGGER * position as u32)
    }

    /// Keeps a listing if it is newer than the known one, and returns whether it is. For an unknown
    /// node, only a live host or a fresh change counts. Otherwise the lists would keep reviving each
    /// other's tombstones.
    fn merge(&mut self, now: Instant, listing: Listing, is_fresh: bool) -> bool {
        let router = listing.presence.router;
        let node = router.node;
        // The directory may have refuted a death, but it does not know the roles.
        let is_newer = |former: &Listing| match self.directory.contains(router) {
            true => former.presence.version > listing.presence.version,
            false => former.rank() > listing.rank(),
        };
        if self.non_hosts.get(&router).is_some_and(|(former, _)| is_newer(former)) {
            return false;
        }

        let has_room = self.non_hosts.len() < MAX_LISTED || self.non_hosts.contains_key(&router);
        if !listing.is_host() && has_room {
            self.non_hosts.insert(router, (listing, now));
        }
        if self.listed.len() >= MAX_LISTED {
            self.listed.retain(|_, (listing, _)| listing.is_host());
        }

        let is_new = match self.listing(node) {
            // If the clock went back, a restarted router ranks below its dead predecessor.
            Some(known) if known.presence.router != listing.presence.router => {
                listing.is_host() && (!known.is_host() || known.rank() < listing.rank())
            }
            Some(known) => known.rank() < listing.rank(),
            None => (is_fresh || listing.is_host()) && self.listed.len() < MAX_LISTED,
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
    use crate::types::{Incarnation, Serial};

    const NOW: Instant = Instant::ZERO;

    fn host(node: u64, birth: u64) -> Presence {
        let router = ProcessId {
            node: NodeId::from_u64(node),
            birth: Incarnation(birth),
            serial: Serial(3),
        };
        Presence { router, version: Presence::FIRST_VERSION, role: Role::Host }
    }

    /// A broadcast with a listing for each `(presence, is_dead)`.
    fn news(kind: NewsKind, listings: &[(Presence, bool)]) -> Bytes {
        let listings = listings.iter().map(|&(presence, is_dead)| Listing { presence, is_dead });
        MARK.write(&HostNews {
            router: "r".parse().unwrap(),
            kind,
            listings: Bounded::from_first(listings),
        })
    }

    fn host_list(me: Presence) -> HostList {
        let mut list = HostList::new("r".parse().unwrap(), NOW);
        list.note(NOW, me);
        list
    }

    #[test]
    fn a_host_refutes_a_report_of_its_death_and_a_list_without_it() {
        let mut me = host(1, 1);
        let mut own = host_list(me);
        let mut other = host_list(host(2, 1));

        // The other host gets the report, the refutation, and then the stale report again.
        let death = news(NewsKind::Changes, &[(me, true)]);
        own.on_message(NOW, &mut me, &death);
        for payload in [&death, &news(NewsKind::Changes, &[(me, false)]), &death] {
            other.on_message(NOW, &mut host(2, 1), payload);
        }
        assert_eq!(other.get(me.router.node), Some(me));

        // A list that omits the host causes its second refutation.
        own.on_message(NOW, &mut me, &news(NewsKind::List, &[]));
        assert_eq!(own.news, [Listing { presence: me, is_dead: false }; 2]);
    }

    #[test]
    fn a_stale_list_revives_no_dead_host_and_a_restart_may_have_a_lower_incarnation() {
        let mut me = host(1, 1);
        let dead = host(2, 9);
        let next = host(2, 5);
        let mut list = host_list(me);

        list.on_message(NOW, &mut me, &news(NewsKind::Changes, &[(dead, true)]));
        list.on_message(NOW, &mut me, &news(NewsKind::List, &[(dead, false)]));
        assert_eq!(list.get(dead.router.node), None);

        list.on_message(NOW, &mut me, &news(NewsKind::Changes, &[(next, false), (dead, true)]));
        assert_eq!(list.get(dead.router.node), Some(next));
    }

    #[test]
    fn replayed_lists_revive_no_router_of_a_node_that_has_restarted_and_left() {
        let mut me = host(1, 1);
        let mut list = host_list(me);
        let runs = [host(2, 5), host(2, 9)];

        for mut router in runs {
            router.update(Role::Leaving, true);
            list.on_message(NOW, &mut me, &news(NewsKind::Changes, &[(router, false)]));
        }

        // Old lists still show both routers of node 2 as hosts. Only this node may count as one.
        for router in runs.into_iter().rev() {
            list.on_message(NOW, &mut me, &news(NewsKind::List, &[(router, false)]));
            assert_eq!(list.listings().filter(Listing::is_host).count(), 1);
        }
    }

    #[test]
    fn hosts_stagger_their_broadcasts_of_the_list_and_it_is_bounded() {
        let mut me = host(2, 1);
        let mut list = host_list(me);
        let node = me.router.node;
        assert_eq!(list.list_due(node), Some(NOW + LIST_INTERVAL));

        // A question makes the list due at once, but host 1 now has the first turn.
        list.on_message(NOW, &mut me, &news(NewsKind::Question, &[(host(1, 1), false)]));
        assert_eq!(list.list_due(node), Some(NOW + STAGGER));

        (0..MAX_LISTED as u64 + 9).for_each(|node| _ = list.note(NOW, host(node, 1)));
        assert_eq!(list.all().count(), MAX_LISTED);
    }

    #[test]
    fn host_announcements_keep_their_encoding() {
        let bytes = news(NewsKind::List, &[(host(5, 2), true)]);
        assert_eq!(
            &bytes[..],
            b"\xffkh\x01\x9d\xc4\xe7\xb1\x01r\x02\x01\x05\x02\x03\x80\x80\x80\x80\x10\0\x01"
        );
    }
}
