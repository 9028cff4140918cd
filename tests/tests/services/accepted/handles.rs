//! Calls keep their place behind the casts of the same handle.

use partisan_proto::config::{ChannelOptions, Channels};
use partisan_sim::services::Sweep;
use partisan_tokio::CallOptions;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::messaging::Lane;
use partisan_tokio::settings::Config;

use crate::support::{MINUTE, Outcome, SECOND, cluster_with, pass};

/// Counts its casts.
#[derive(Debug)]
struct Log(u32);

impl Protocol for Log {
    type Call = ();
    type Reply = u32;
    type Cast = String;
}

impl AsyncServer for Log {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u32 {
        self.0
    }

    async fn handle_cast(&mut self, _: String, _: &AsyncContext) {
        self.0 += 1;
    }
}

#[test]
fn a_call_keeps_the_lane_of_its_handle_unless_its_options_set_another() {
    Sweep::new(0..2).once().run(async |simulation| -> Outcome {
        let channels = Channels::new([("bulk".parse()?, ChannelOptions::lanes(4))])?;
        let cluster =
            cluster_with(&simulation, 2, Config { channels, ..Config::default() }).await?;
        let (client, host) = (cluster.node(0), cluster.node(1));
        pass(SECOND).await;

        let bulk = client.channel("bulk").unwrap();
        let server = host.start_async_server(Log(0)).await?.reference().clone();
        let log = client.server(server.on(Lane { channel: bulk, key: Some(3) }));
        let write = async || {
            for _ in 0..1_000 {
                log.cast(&"x".repeat(1_000)).await;
            }
        };

        write().await;
        assert_eq!(log.call_with(&(), MINUTE).await?, 1_000);
        write().await;
        assert_eq!(log.send_request(&(), MINUTE).await?.answer().await?, 2_000);
        write().await;
        assert_eq!(log.call_with(&(), CallOptions::default().channel(bulk)).await?, 3_000);

        write().await;
        let express = CallOptions::default().channel(client.channel("default").unwrap());
        assert!(log.call_with(&(), express).await? < 4_000);
        Ok(())
    });
}
