//! The limits on the topics of a node and of a cluster.

use futures_util::{StreamExt, TryStreamExt, stream};
use partisan_proto::Config;
use partisan_proto::processes::topics::MAX_TOPICS;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::TopicEvent;

use crate::support::{Outcome, SECOND, cluster_with, pass};

#[test]
#[ignore = "long tier"]
fn nightly_a_setting_raises_the_limit_of_the_cluster_but_not_that_of_a_node() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let mut config = Config::default();
        config.processes.max_topics = MAX_TOPICS + 1;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let topic =
            async |node, number: usize| cluster.node(node).topic::<u8>(&number.to_string()).await;
        let subscribe = async |node, number| topic(node, number).await?.subscribe().await;

        topic(1, 0).await?;
        let all = stream::iter(0..MAX_TOPICS).map(|number| subscribe(0, number));
        let _subscribers: Vec<_> = all.buffered(256).try_collect().await?;
        pass(10 * SECOND).await;
        assert!(subscribe(0, MAX_TOPICS).await.is_err());

        let mut last = subscribe(1, MAX_TOPICS).await?;
        topic(0, MAX_TOPICS).await?.publish(&7).await?;
        assert_eq!(last.recv().await, Some(TopicEvent::Message(7)));
        let error = subscribe(1, MAX_TOPICS + 1).await.unwrap_err();
        assert!(error.to_string().contains("processes.max_topics"), "{error}");
        Ok(())
    });
}
