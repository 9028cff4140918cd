//! A directory of virtual actors, modeled on Erleans.
//!
//! A virtual actor always exists logically. A request on any node activates it somewhere if it is
//! not active. If its node dies, callers notice only a delay.
//!
//! Actor identifiers hash into [`SLOTS`] slots. Each node runs a *silo*, a server that hosts
//! activations. A silo may serve a slot while it holds the slot's lease, which needs the votes of a
//! majority of the voters. It renews the lease while the slot is in use. Erleans uses an eventually
//! consistent registry instead, so an actor can be active twice. Leases prevent that, at the cost
//! of one round trip when a slot is first used.
//!
//! **Guarantees,** under all node and connection failures:
//! 1. At most one activation of an identifier replies at any time, cluster-wide. Once one has
//!    replied, no earlier activation replies again. This also holds during partitions, pauses and
//!    restarts, as long as all clocks run at the same rate.
//! 2. While a majority of the voters are live and connected to each other, each of them can reach
//!    every identifier. If the node of an activation dies, the first request after the lease
//!    expires activates the actor on another node.
//! 3. **During a network partition** the side with a majority of the voters stays available, and
//!    takes over the other side's actors when their leases expire. The minority side replies until
//!    then. After that its callers get [`SiloReply::Unavailable`] or no reply. If no side has a
//!    majority, no request is served until the partition heals.
//!
//! **Limits:** A request without a reply may have been executed. An activation does not inherit the
//! state of an earlier one. The guarantees need a full mesh, because vote requests go directly to
//! the voters. A process that is paused in the middle of a step may finish that step late. Voters
//! keep their votes in memory, so they do not vote for one lease duration after they start. The set
//! of voters is fixed.

mod activation;
mod silo;
mod trial;
mod votes;

pub use activation::{Grain, Task};
pub use silo::{Job, Silo, SiloCall, SiloCast, SiloOptions, SiloReply};
pub use trial::{Counter, Trial};
pub use votes::{Denied, SLOTS, Slot, Votes};

use partisan_proto::ProcessName;

/// The name of the silo on each node.
pub const NAME: &str = "silo";

/// The name of the silo.
#[must_use]
pub fn server_name() -> ProcessName {
    super::process_name(NAME)
}
