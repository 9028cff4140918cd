//! Hedged lookups, which shorten the first call to a key on slow links.
//!
//! A call to an unknown key takes twelve round trips: six to open a session on demand, four to find
//! the shard and acquire its lease, one to locate the server, and one for the call. If the shard moves
//! meanwhile, all of that starts over. So a router also relays its question through the overlay, and
//! the host prepares the shard while the session opens. The call then takes eight round trips.

use serde::{Deserialize, Serialize};

use super::route::PendingFind;
use super::{Open, Requests};
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::services::keyed::messages::{Found, QUESTION_TIMEOUT, Question};
use crate::services::keyed::peers::Peers;
use crate::services::keyed::placement::Placement;
use crate::services::keyed::{KeyedError, ShardId};
use crate::types::{Duration, NodeId, ProcessId};

/// Marks a [`Hedge`].
pub(in crate::services::keyed) const HEDGE: Mark = Mark::new(*b"kf");

/// A relayed message between two routers. The encoding is a part of the wire format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::services::keyed) enum Hedge {
    /// A copy of [`Question::Find`].
    Find {
        from: ProcessId,
        shard: ShardId,
    },
    Found {
        from: ProcessId,
        shard: ShardId,
        found: Found,
    },
}

impl Requests {
    /// Answers a relayed question, or continues a lookup whose relayed answer has come first.
    pub(in crate::services::keyed) fn on_hedge(
        &mut self,
        cx: &mut ActorContext<'_>,
        placement: &mut Placement,
        hedge: Hedge,
    ) {
        match hedge {
            Hedge::Find { from, shard } => {
                let found = placement.on_find(cx, shard);
                if let Ok(process) = found
                    && process.node == cx.me().node
                {
                    // The shard delays a move for the lookups that it knows of.
                    Question::Find(shard).ask(cx, process);
                }

                let answer = Hedge::Found { from: cx.me(), shard, found };
                cx.relay(&from.into(), HEDGE.write(&answer));
            }
            Hedge::Found { from, shard, found } => {
                let Some(number) = self.pending_find(shard).map(|find| find.number) else { return };
                if self.open.get(&number) != Some(&Open::Find(shard, from)) {
                    return;
                }

                self.open.remove(&number);
                cx.abandon(number);
                let next = found.as_ref().map_or(from.node, |process| process.node);
                self.on_shard_found(cx, &placement.peers, shard, from, found);
                // A relayed answer does not prove that the host can be dialed.
                if let Some(find) = self.pending_find(shard) {
                    find.cause = KeyedError::Unreachable(next);
                }
            }
        }
    }

    fn pending_find(&mut self, shard: ShardId) -> Option<&mut PendingFind> {
        self.routes.get_mut(&shard)?.question.as_mut()
    }
}

/// Whether reaching a node may take so long that extra messages are worth a saved round trip. That
/// is the case from a round trip of about 100 ms.
pub(super) fn is_distant(cx: &ActorContext<'_>, peers: &Peers, node: NodeId) -> bool {
    peers.may_need_dial(node) && cx.rtt().dial(Duration::ZERO) >= QUESTION_TIMEOUT / 4
}

/// Relays a copy of the question for a shard to a router.
pub(super) fn relay_find(cx: &mut ActorContext<'_>, router: ProcessId, shard: ShardId) {
    cx.relay(&router.into(), HEDGE.write(&Hedge::Find { from: cx.me(), shard }));
}
