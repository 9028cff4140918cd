//! The traffic of patterns, which only the present code can compile.

use partisan_tokio::messaging::TopicRefusal;
use partisan_tokio::{Node, TopicError, TopicEvent};
use tokio::time::sleep;

use crate::Outcome;
use crate::journal::{Item, Record, Writer};
use crate::traffic::{INTERVAL, id};

/// Subscribes to all topics, and does so again after each refusal.
pub(crate) async fn follow(node: &Node, journal: &Writer, nodes: usize) -> Outcome {
    let pattern = node.pattern("#").await?;
    loop {
        let refusal = match pattern.subscribe().await {
            Ok(mut subscriber) => loop {
                match subscriber.recv().await {
                    Some(TopicEvent::Message(message)) => {
                        journal.record(&Record::Matched(message.decode::<Item>()?));
                    }
                    Some(TopicEvent::Missed(_) | TopicEvent::Gap) => {}
                    Some(TopicEvent::Refused(refusal)) => break *refusal,
                    other => return Err(format!("the pattern got {other:?}").into()),
                }
            },
            Err(TopicError::Refused(refusal)) => refusal,
            Err(error) => return Err(error.into()),
        };
        let old = (0..nodes).find(|it| refusal == TopicRefusal::OldNode(id(*it))).ok_or(refusal)?;
        journal.record(&Record::PatternRefused(old));
        sleep(INTERVAL).await;
    }
}
