//! Replies that expire while they wait for a stalled lane.

use std::time::Duration;

use partisan_tokio::settings::DriverConfig;
use tokio::time::Instant;

use crate::support::hung_client::HungClient;
use crate::support::pass;

#[tokio::test(start_paused = true)]
async fn expired_replies_to_a_hung_client_do_not_delay_a_shutdown() {
    let moment = Duration::from_millis(100);
    let flush_deadline = DriverConfig::default().flush_deadline;
    for delay in [HungClient::TIMEOUT + moment, Duration::from_secs(3)] {
        let hung = HungClient::start().await;
        pass(delay).await;

        let began = Instant::now();
        hung.server.shutdown().await;
        // The frames that are already in the lane delay it until the flush deadline.
        let took = began.elapsed();
        assert!(took < flush_deadline + moment, "{took:?} after {delay:?}");
    }
}
