//! When a server knows enough of the others to confirm subscriptions, and to publish.

use core::mem;

use super::{TopicServer, links};
use crate::processes::ActorContext;
use crate::services::topics::search::Search;
use crate::services::topics::{NODE_PATIENCE, TopicReply};
use crate::types::{Duration, Instant};

/// The longest that publications wait for the interests of other nodes, after the server has
/// started or its node was isolated. A first publication may wait longer for a
/// [distant node](crate::services::topics::distant).
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// What a server waits for. Subscriptions wait for all but the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// A node that was isolated, or that others have joined, may still be dialing the rest of a full mesh.
    /// It may also be replacing a first neighbor that has dropped it.
    Sessions,
    /// The answers to the search may be late or lost, and only the directory tells which are missing.
    Directory,
    /// A connected node has not yet said whether it has a server.
    Discovery,
    /// The answers to the search may still arrive.
    Search,
    /// All servers are known, but not all of their interests.
    Interests,
}

impl TopicServer {
    /// Answers the requests that no longer wait, `elapsed` after the server began to catch up.
    pub(super) fn update_readiness(&mut self, cx: &mut ActorContext<'_>, elapsed: Duration) {
        if self.is_joining {
            self.is_ready = false;
            return;
        }

        let is_catching_up = elapsed < cx.rtt().scale(CATCH_UP_TIMEOUT);
        let wait = self.reason_to_wait(cx, elapsed, is_catching_up);
        if self.subscriptions.has_unconfirmed() && matches!(wait, None | Some(Wait::Interests)) {
            self.confirm_subscriptions(cx);
        }

        let is_waiting = is_catching_up && wait.is_some();
        let is_ready = !is_waiting && !self.awaits_distant(cx.now(), elapsed);
        let was_ready = mem::replace(&mut self.is_ready, is_ready);
        if is_ready && !was_ready {
            // Send the receipt before the first publication. Otherwise its receivers would report a
            // needless gap.
            if self.rounds.pending_receipt.is_some() {
                self.send_receipt(cx);
            }
            self.publish_all_queued(cx);
        }
        if is_ready {
            self.awaiting_ready.drain(..).for_each(|caller| caller.reply(cx, &TopicReply::Done));
        }
    }

    fn reason_to_wait(
        &self,
        cx: &ActorContext<'_>,
        elapsed: Duration,
        is_catching_up: bool,
    ) -> Option<Wait> {
        let lacks_sessions = elapsed < cx.rtt().scale(NODE_PATIENCE)
            && match self.search {
                Search::NotNeeded => self.absent.has_unreached(),
                Search::Due => cx.rtt().is_measured(),
                Search::Sent { .. } => false,
            };
        let is_loading = !self.is_ready
            && is_catching_up
            && self.search.is_open(self.read_up_to, self.rtt)
            && self.discovery.directory.is_loading(cx.me());

        if lacks_sessions {
            Some(Wait::Sessions)
        } else if is_loading {
            Some(Wait::Directory)
        } else if self.discovery.is_awaited(cx.now(), cx.rtt()) {
            Some(Wait::Discovery)
        } else if self.search.is_awaited(cx.now(), cx.rtt()) && !self.discovery.is_alone() {
            Some(Wait::Search)
        } else {
            (is_catching_up && self.awaits_interests(cx.now())).then_some(Wait::Interests)
        }
    }

    /// Confirms the subscriptions that the slowest of the awaited peers knows of.
    fn confirm_subscriptions(&mut self, cx: &mut ActorContext<'_>) {
        let in_time = self.peers.iter().filter(|(_, peer)| !peer.is_late(cx.now(), cx.rtt()));
        let awaited = in_time
            .filter(|(server, peer)| self.discovery.is_connected(server.node) || !peer.is_silent);
        let confirmed = awaited.map(|(_, peer)| peer.confirmed.unwrap_or(0)).min();
        self.subscriptions.on_confirmed(cx, confirmed.unwrap_or(u64::MAX));
    }

    /// Whether publications wait for the interests of a known server.
    fn awaits_interests(&self, now: Instant) -> bool {
        // A busy server must not skip a peer that it has asked late, or whose answer is in its mailbox.
        // If no neighbor has answered, the search itself has already waited for that.
        let can_skip = !self.search.is_open(self.read_up_to, self.rtt)
            || self.discovery.direct_peers().next().is_none();
        self.peers.iter().any(|(server, peer)| {
            // Unless the peer is on hold, an exchange with it is in flight or about to begin.
            let is_next = !peer.is_held();
            let is_asked = self.rounds.has_newcomers || peer.round_state.is_asked() || is_next;
            let is_skipped = can_skip && peer.is_late(now, self.rtt);
            !peer.is_known && !is_skipped && (is_asked || self.discovery.is_connected(server.node))
        })
    }

    /// Whether the first publication waits for a distant node whose server or interests are unknown.
    fn awaits_distant(&self, now: Instant, elapsed: Duration) -> bool {
        let is_unknown = |node| {
            self.discovery.opening_since(node).is_some()
                || self.peers.range(links::processes_of(node)).any(|(_, peer)| !peer.is_known)
        };
        !self.audiences.has_published() && self.distant.in_time(now, elapsed).any(is_unknown)
    }
}
