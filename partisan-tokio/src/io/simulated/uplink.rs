//! A machine's uplink, whose bandwidth all its connections share.
//!
//! The connections with unsent data take turns, as under fair queuing. So a ping waits for one
//! turn of each busy connection, and not for their whole socket buffers.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use partisan_proto::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::stream::Pipe;
use super::{SimulatedNetwork, State};
use crate::types::sync::Mutex;

/// The resolution of tokio's timers. An uplink schedules this far ahead, so that it never idles
/// while it waits for a timer.
pub(super) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The bytes that a connection may send in one turn, whatever the size of its writes.
pub(super) const QUANTUM: usize = 16 << 10;

/// Hands an uplink the pipes that begin to have unsent data.
pub(super) type Uplink = mpsc::UnboundedSender<Arc<Mutex<Pipe>>>;

impl SimulatedNetwork {
    /// Limits the bandwidth that all outgoing traffic of a node's machine shares, in bytes per
    /// second, or removes the limit if given `None`. Its busy connections get equal shares. Call
    /// this within the runtime of the nodes.
    ///
    /// Like the latency, the uplink is no fault, so [`SimulatedNetwork::heal`] does not change it.
    pub fn limit_uplink(&self, node: NodeId, bytes_per_second: Option<u64>) {
        self.0.lock().host(node).uplink = bytes_per_second.map(|speed| {
            let (uplink, pipes) = mpsc::unbounded_channel();
            tokio::spawn(transmit(Arc::downgrade(&self.0), speed.max(1), pipes));
            uplink
        });
    }
}

/// Runs one uplink. After its limit has changed, it still sends what its pipes have queued.
async fn transmit(
    network: Weak<Mutex<State>>,
    speed: u64,
    mut new_pipes: mpsc::UnboundedReceiver<Arc<Mutex<Pipe>>>,
) {
    let mut turns = VecDeque::new();
    let mut busy_until = Instant::now();
    loop {
        if turns.is_empty() {
            turns.extend(new_pipes.recv().await);
        }
        let Some((shared, network)) = turns.pop_front().zip(network.upgrade()) else { return };

        // The pipe whose turn it is sends at most `QUANTUM` bytes.
        let has_more = {
            let mut pipe = shared.lock();
            let network = SimulatedNetwork(network);
            let mut allowance = QUANTUM;
            while allowance > 0
                && let Some(mut data) = pipe.unsent.pop_front()
            {
                if data.len() > allowance {
                    pipe.unsent.push_front(data.split_off(allowance));
                }
                allowance -= data.len();
                let transfer = Duration::from_secs_f64(data.len() as f64 / speed as f64);
                busy_until = busy_until.max(Instant::now()) + transfer;
                pipe.queued.push_back((busy_until, data));
            }
            network.forward(&shared, &mut pipe);
            !pipe.unsent.is_empty()
        };

        if busy_until > Instant::now() + TIMER_RESOLUTION {
            sleep_until(busy_until - TIMER_RESOLUTION).await;
        }

        // New pipes get their turn before this one gets another.
        turns.extend(std::iter::from_fn(|| new_pipes.try_recv().ok()));
        if has_more {
            turns.push_back(shared);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::ip;
    use super::*;

    const SPEED: usize = 1_000_000;

    /// Makes writes of one size from the first machine to another one. Returns how long that takes.
    async fn transfer(network: &SimulatedNetwork, to: u32, writes: usize, size: usize) -> Duration {
        let (mut writer, mut reader) = network.connection(ip(0), ip(to));
        let began = Instant::now();
        tokio::spawn(async move {
            for _ in 0..writes {
                writer.write_all(&vec![7; size]).await.unwrap();
            }
        });
        assert_eq!(reader.read_to_end(&mut Vec::new()).await.unwrap(), writes * size);
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connections_share_the_uplink_and_a_quiet_one_waits_only_for_its_turn() {
        let network = SimulatedNetwork::new(7).latency(Duration::ZERO, Duration::ZERO);
        network.limit_uplink(NodeId::from_u64(1), Some(SPEED as u64));

        let ping = async {
            sleep_until(Instant::now() + Duration::from_secs(1)).await;
            transfer(&network, 3, 1, 10).await
        };
        // Each of these would take one second alone.
        let one_write = transfer(&network, 1, 1, SPEED);
        let small_writes = transfer(&network, 2, 1_000, SPEED / 1_000);
        let (one, other, ping) = tokio::join!(one_write, small_writes, ping);

        for bulk in [one, other] {
            assert!((1_950..2_050).contains(&bulk.as_millis()), "{bulk:?}");
        }
        assert!(ping < Duration::from_millis(50), "{ping:?}");
    }
}
