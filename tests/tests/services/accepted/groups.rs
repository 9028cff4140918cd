//! A group message that cannot be sent fails.

use partisan_proto::CommandError;
use partisan_sim::services::Sweep;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{GroupError, SendError, SendOptions};

use crate::support::{Outcome, SECOND, cluster_with, pass};

#[test]
fn a_message_that_is_too_large_for_a_node_fails() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.connections.max_frame = 1 << 16;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let member = cluster.node(1).attach(SpawnOptions::default()).await?;
        cluster.node(1).group("room").await?.join(member.id()).await?;
        let group = cluster.node(0).group("room").await?;
        pass(SECOND).await;

        let large = "x".repeat(1 << 16);
        let offered = group.offer(&large, &SendOptions::default()).await;
        for error in [group.send(&large).await.unwrap_err(), offered.unwrap_err()] {
            let GroupError::Send(SendError::Command(error)) = error else { panic!("{error}") };
            assert!(matches!(error, CommandError::PayloadTooLarge { .. }), "{error}");
        }
        assert_eq!(group.send("small").await?, 1);
        Ok(())
    });
}
