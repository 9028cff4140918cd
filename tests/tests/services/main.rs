//! Async services in virtual time.
//!
//! The workload in `everything` uses everything at once in the service simulator: leases, keyed servers that reply later or
//! save at their end, cluster names, groups, monitors, streams, async servers, supervisors, calls,
//! broadcasts, and acknowledged, ordered, causal and monotonic messages. A run passes through a rolling
//! upgrade, load, a rush, all faults together, recovery and an orderly stop. In a mesh, hosts also leave
//! and are drained, and the voters change: as the manual says, in one careless rollout, or on one stray
//! node. The seed draws the faults, the number of nodes and voters, and some limits.
//!
//! The rush hits a server, a key or a link, or one subscriber is frozen or killed. The workload then checks
//! the useful work, the time to recover, the longest wait of each kind of traffic, the memory, and the
//! frames for each request or publication.
//!
//! Each promise of the manual that it checks has a name. The test prints how often each was checked, and
//! the first seeds that break it. Promises of safety, such as one holder for a lease, are checked at all
//! times. Promises of progress are checked in the phases in which they apply; those that need a session
//! with any node, in a full mesh and with sessions on demand.
//!
//! ```sh
//! PARTISAN_SIM_SEEDS=0..2000 PARTISAN_SIM_NODES=3..9 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture in_a_mesh
//! ```
//!
//! | selects | how |
//! |---|---|
//! | the manager | the filter `in_a_mesh`, `under_hyparview`, `under_scamp`, `under_client_server`, or `over_relays` for HyParView without sessions on demand |
//! | seeds | `PARTISAN_SIM_SEEDS=0..500`, or `PARTISAN_SIM_SEED=17` for one |
//! | the number of nodes | `PARTISAN_SIM_NODES=9..25`, without the upper end. A seed repeats only with the same range. |
//!
//! The workload does not reach the limits on the number of leases and of places in groups; other tests do.
//!
//! `production` runs thousands of keys on one slow database, and `wide` runs up to 60 nodes on links with
//! high latency. Both describe themselves. All three workloads record their promises with `ledger`.
//!
//! `stores` draws application stores that are slow, late or failing, and demands that each gets every broadcast
//! or is told.
//!
//! `whole_api` calls every method of `Node` from several tasks at once, and demands that two runs of each
//! seed send the same bytes at the same times.

mod calls;
mod directory;
mod dropped;
mod everything;
mod faults;
mod flow;
mod keyed;
mod lag;
mod lanes;
mod large_broadcasts;
mod ledger;
mod limits;
mod machines;
#[path = "../../../partisan-sim/src/bin/partisan-sim/memory.rs"]
mod memory;
mod on_demand;
mod overload;
mod production;
mod reach;
mod reports;
mod retire;
mod runner;
mod rush;
mod servers;
mod service_faults;
mod shutdown;
mod slow_parties;
mod star;
mod steps;
mod stores;
mod support;
mod suspend;
mod voters;
mod whole_api;
mod wide;
