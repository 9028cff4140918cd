//! Splits a burst of requests, so that callers and servers work at the same time.
//!
//! Callers that await their replies form a convoy: all requests arrive in one read, all replies
//! leave in one write, and each node is idle while the other one works. So the reader yields within
//! a burst, which lets the first replies leave before the last requests are handled.

use std::time::Duration;

use partisan_proto::Instant;

use crate::types::scheduling::yield_once;

/// The number of requests between yields. Each batch of replies costs a system call on both nodes.
const REQUESTS_PER_YIELD: usize = 24;
/// How long a burst may keep yielding. On a busy runtime each yield waits for the whole run queue,
/// and load shedding does not see that delay.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// The requests that a connection has received since it last waited for bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pipeline {
    requests: usize,
    first_yield: Option<Instant>,
}

impl Pipeline {
    /// Counts a request that is not the last frame of its read, and yields if it completes a batch.
    pub(super) async fn on_request(&mut self, clock: impl Fn() -> Instant) {
        self.requests += 1;
        if self.requests < REQUESTS_PER_YIELD {
            return;
        }
        self.requests = 0;
        // Yield once for the servers, and once for the writer, which yields to batch their replies.
        for _ in 0..2 {
            let now = clock();
            if now.since(*self.first_yield.get_or_insert(now)) < MAX_DELAY {
                yield_once().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::iter;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use bytes::Bytes;

    use super::*;
    use crate::process::SpawnOptions;
    use crate::testing::LocalCluster;

    /// Counts the yields in a burst, if each of them takes `delay`.
    fn yields(requests: usize, delay: Duration) -> usize {
        let mut pipeline = Pipeline::default();
        let now = Cell::new(Instant::ZERO);
        let mut count = 0;
        for _ in 0..requests {
            let mut request = pin!(pipeline.on_request(|| now.get()));
            while request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                now.set(now.get() + delay);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_burst_yields_after_each_batch_but_only_once_on_a_busy_runtime() {
        assert_eq!(yields(REQUESTS_PER_YIELD - 1, Duration::ZERO), 0);
        // Each batch yields twice: for the servers and for the writer.
        assert_eq!(yields(10 * REQUESTS_PER_YIELD, Duration::ZERO), 20);
        assert_eq!(yields(10 * REQUESTS_PER_YIELD, MAX_DELAY), 1);
    }

    #[tokio::test]
    async fn a_server_starts_mid_burst_and_receives_all_requests_in_order() {
        const BURST: usize = 2 * REQUESTS_PER_YIELD;
        let timeout = Duration::from_secs(20);
        let cluster = LocalCluster::builder(2).unique_name().start().await.unwrap();
        cluster.join_all(timeout).await.unwrap();
        let mut server = cluster.node(1).attach(SpawnOptions::default()).await.unwrap();

        let mut calls = Vec::new();
        for number in 0..BURST as u8 {
            let payload = Bytes::from(vec![number]);
            let call = cluster.node(0).send_request_bytes(server.id(), payload, timeout);
            calls.push(call.await.unwrap());
        }

        let serving = tokio::spawn(async move {
            let mut inputs = vec![server.receive().await.unwrap()];
            inputs.extend(iter::from_fn(|| server.try_receive()));
            assert!(inputs.len() < BURST);
            while inputs.len() < BURST {
                inputs.push(server.receive().await.unwrap());
            }
            assert!(inputs.iter().map(|input| input.payload().unwrap()[0]).eq(0..BURST as u8));
        });
        serving.await.unwrap();
        drop(calls);
    }
}
