//! Workloads that check the guarantees of several features together.
//!
//! The workload in `everything` uses all features at once in the service simulator: leases, keyed
//! servers that defer replies or save when they stop, cluster names, groups, monitors, streams,
//! async servers, supervisors, calls, broadcasts, and acknowledged, ordered, causal and monotonic
//! messages. A run passes through a rolling upgrade, bulk load, a load spike, all faults together,
//! recovery and a graceful shutdown. In a mesh, hosts also leave and are drained, and the voters
//! change: as the manual prescribes, in a single unsafe rollout, or on one misconfigured node. The
//! seed determines the faults, the number of nodes and voters, and some limits.
//!
//! The load spike hits a server, a key or a link; alternatively, one subscriber is frozen or
//! killed. The workload then checks the goodput, the recovery time, the worst latency of each kind
//! of traffic, the memory use, and the number of frames per request or publication.
//!
//! Each guarantee of the manual that the workload checks has a name. The test prints how often each
//! was checked, and the first seeds that violate it. Safety guarantees, such as one holder per
//! lease, are checked at all times. Liveness guarantees are checked only in the phases in which
//! they apply. Those that need a session with an arbitrary node are checked only in a full mesh or
//! with sessions on demand.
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
//! The workload does not reach the limits on leases and group memberships; other tests do.
//!
//! `production` runs thousands of keys on one slow database, and `wide` runs up to 60 nodes on
//! links with high latency. See their module docs. All three workloads record their checks with
//! `ledger`. `wide`, `production`, `aged` and `gray` each have a table of named plans, which
//! `PARTISAN_SIM_PLAN` selects from: see the module `plans`.
//!
//! `healthy` loads a cluster without faults by each way to send, and checks that what is accepted
//! arrives. See its module docs.
//!
//! `gray` judges the service while one link or host is bad.
//!
//! `aged` puts an old, large cluster through faults that last for up to a day. See its module docs.
//!
//! `limited` compares what an exchange costs with and without a limit on its link.

mod aged;
mod everything;
mod gray;
mod healthy;
mod limited;
mod production;
mod wide;
