//! Gray failures: links and machines that fail halfway, and for a long time.

use std::time::Duration;

use partisan_tokio::NodeId;
use tokio::time::{Instant, sleep};

use super::Simulation;
use crate::draw::{Label, Stream};

/// Separates the random streams of lasting faults from those of the other classes.
const FIRST_STREAM: u64 = 2 << 32;
/// For how long data passes between two delays of [`LastingFault::Jitter`].
const JITTER_GAP: Duration = Duration::from_millis(2);
/// The shortest step of a repeating fault, so that virtual time always advances.
const MIN_STEP: Duration = Duration::from_millis(1);

/// A fault of the links of one node, for [`Simulation::degrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias("gray failure", "partial partition"))]
pub enum LastingFault {
    /// Nothing passes in either direction.
    Cut,
    /// Nothing passes from the node, while it still receives.
    CutOneWay,
    /// All data is held for a random time of up to this long, again and again. Heavy packet loss
    /// has this effect on TCP.
    Jitter(Duration),
    /// Each link carries only this many bytes a second, in each direction.
    Trickle(u64),
    /// All connections are reset at this interval.
    Resets(Duration),
    /// The links fail and recover in turn.
    Flapping {
        /// For how long nothing passes.
        down: Duration,
        /// For how long the links then work.
        up: Duration,
    },
}

impl LastingFault {
    /// One fault of each kind, with typical parameters. A later release may add to them.
    pub const TYPICAL: &'static [Self] = &[
        Self::Cut,
        Self::CutOneWay,
        Self::Jitter(Duration::from_secs(3)),
        Self::Trickle(2_000),
        Self::Resets(Duration::from_millis(200)),
        Self::Flapping { down: Duration::from_secs(9), up: Duration::from_secs(5) },
    ];
}

impl Simulation {
    /// Degrades the links between `node` and each of the `peers` for `span`, and then repairs them.
    /// Name one peer for a bad link, and all others for a bad host. Run it beside your load, to see
    /// how your service works *during* the fault. Dropping the future repairs the links too.
    ///
    /// ```
    /// use std::error::Error;
    /// use std::time::Duration;
    /// use partisan_sim::services::{LastingFault, Simulation, Sweep};
    /// use partisan_tokio::testing::LocalCluster;
    ///
    /// const MINUTE: Duration = Duration::from_secs(60);
    ///
    /// async fn one_dead_link(simulation: Simulation) -> Result<(), Box<dyn Error>> {
    ///     let cluster = LocalCluster::builder(3).driver(simulation.driver()).start().await?;
    ///     cluster.join_all(MINUTE).await?;
    ///     let [a, b, c] = [0, 1, 2].map(|number| cluster.node(number));
    ///     let peers = [b.id()];
    ///     let fault = simulation.degrade(LastingFault::Cut, a.id(), &peers, 2 * MINUTE);
    ///     let check = async {
    ///         tokio::time::sleep(MINUTE).await;
    ///         assert!(!a.is_connected(b.id()) && a.is_connected(c.id()));
    ///     };
    ///     tokio::join!(biased; fault, check);
    ///     Ok(())
    /// }
    ///
    /// fn main() {
    ///     Sweep::new(0..1).run(one_dead_link);
    /// }
    /// ```
    pub async fn degrade(
        &self,
        fault: LastingFault,
        node: NodeId,
        peers: &[NodeId],
        span: Duration,
    ) {
        let network = self.network();
        let began = Instant::now();
        let wait =
            |delay: Duration| sleep(delay.max(MIN_STEP).min(span.saturating_sub(began.elapsed())));

        let peers = || peers.iter().copied().filter(|peer| *peer != node);
        let links = || peers().flat_map(|peer| [(node, peer), (peer, node)]);
        let cut_for = async |delay| {
            links().for_each(|(from, to)| network.cut_one_way(from, to));
            let _repair = OnDrop(|| links().for_each(|(from, to)| network.heal_one_way(from, to)));
            wait(delay).await;
        };

        // Each `_repair` guard heals its links when the wait ends or the future is dropped.
        let mut random = Stream::new(self.seed(), Label::Faults, FIRST_STREAM ^ node.as_u64());
        while began.elapsed() < span {
            match fault {
                LastingFault::Cut => cut_for(span).await,
                LastingFault::CutOneWay => {
                    peers().for_each(|peer| network.cut_one_way(node, peer));
                    let _repair = OnDrop(|| peers().for_each(|to| network.heal_one_way(node, to)));
                    wait(span).await;
                }
                LastingFault::Jitter(max_delay) => {
                    cut_for(random.span(Duration::ZERO, max_delay)).await;
                    wait(JITTER_GAP).await;
                }
                LastingFault::Trickle(speed) => {
                    links().for_each(|(from, to)| network.slow(from, to, Some(speed)));
                    let _repair = OnDrop(|| {
                        links().for_each(|(from, to)| network.slow(from, to, None));
                        network.hasten();
                    });
                    wait(span).await;
                }
                LastingFault::Resets(interval) => {
                    peers().for_each(|peer| network.reset(node, peer));
                    wait(interval).await;
                }
                LastingFault::Flapping { down, up } => {
                    cut_for(down).await;
                    wait(up).await;
                }
            }
        }
    }
}

/// Runs a repair when the fault ends, or when its future is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
