//! A join that is canceled by its address does not merge the node that later listens there.

use std::time::Duration;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Contact, Node};

use crate::support::{address, in_network, pass, settings};

const WAIT: Duration = Duration::from_secs(120);

#[tokio::test(start_paused = true)]
async fn only_the_canceled_join_ends() {
    for manager in [ManagerConfig::default(), HyParViewConfig::default().into()] {
        let network = SimulatedNetwork::new(1);
        let start = async |name| {
            let mut settings =
                in_network(&network, settings(name)).listen([address("0.0.0.0:9000")]);
            settings.config.manager = manager.clone();
            Node::start(settings).await.unwrap()
        };

        let node = start("a@one").await;
        for contact in ["two:9000", "three:9000"] {
            node.join(Contact::at(address(contact))).await.unwrap();
        }
        pass(WAIT).await;

        assert!(node.cancel_join(address("two:9000")).await.unwrap());
        let stranger = start("b@two").await;
        pass(WAIT).await;
        let wanted = start("c@three").await;
        pass(WAIT).await;
        // `stranger` stays alone, and `wanted` forms a cluster with `node`.
        assert_eq!((stranger.members().len(), wanted.members().len()), (1, 2), "{manager:?}");
    }
}
