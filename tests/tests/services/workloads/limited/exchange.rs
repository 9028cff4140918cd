//! The data that the source has for the others, and the check that all of it has arrived.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use partisan_proto::wire::Destination;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, Subscriber, TopicEvent};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::plan::{Exchange, Fault, Plan};
use crate::support::{MINUTE, Outcome, SECOND, ms, pass};

const GROUP: &str = "users";
const RECEIVER: &str = "receiver";
/// How many members and topics the source adds before the fault, and again during it. Each of these
/// fills more than two pages.
const MEMBERS: usize = 2_200;
const TOPICS: usize = 800;
/// The length of a member's value and of a topic's name.
const TEXT_LEN: usize = 120;
/// The relayed messages need this many seconds on the limited link, unless they reach the maximum.
const RELAYED_SECONDS: usize = 30;
const MAX_RELAYED_BYTES: usize = 16 << 20;

/// One exchange from its preparation to its end.
pub(super) struct Transfer {
    plan: Plan,
    nodes: Vec<Node>,
    /// How many of the first nodes are known to have all data.
    complete_nodes: usize,
    members: Vec<Process>,
    subscribers: Vec<Subscriber<usize>>,
    /// Sends the relayed messages, and checks their arrival.
    relaying: Option<JoinHandle<Outcome>>,
}

impl Transfer {
    /// Starts the service on all nodes, and creates the first half of the state.
    pub(super) async fn prepare(plan: &Plan, cluster: &Cluster) -> Outcome<Self> {
        for node in &cluster.nodes {
            match plan.exchange {
                Exchange::Directory => _ = node.group(GROUP).await?,
                Exchange::Subscriptions => _ = node.topic::<usize>(&text(0)).await?,
                Exchange::Relayed { .. } => {}
            }
        }
        pass(10 * SECOND).await;

        let mut transfer = Self {
            plan: *plan,
            nodes: cluster.nodes.clone(),
            complete_nodes: 0,
            members: Vec::new(),
            subscribers: Vec::new(),
            relaying: None,
        };
        transfer.add_state().await?;
        pass(30 * SECOND).await;
        Ok(transfer)
    }

    /// Creates the second half of the state, unless the source is asleep.
    pub(super) async fn during_fault(&mut self) -> Outcome {
        if !self.is_source_suspended() {
            self.add_state().await?;
            pass(10 * SECOND).await;
        }
        Ok(())
    }

    pub(super) async fn after_fault(&mut self) -> Outcome {
        if self.is_source_suspended() {
            self.add_state().await?;
        }
        if let Exchange::Relayed { size, ordered } = self.plan.exchange {
            let bytes = RELAYED_SECONDS * self.plan.limit.bytes_per_second() as usize;
            let count = bytes.min(MAX_RELAYED_BYTES) / size;
            let source = self.nodes[self.plan.source].clone();
            let sink = self.nodes[self.plan.sink].clone();
            self.relaying = Some(tokio::spawn(relay(source, sink, count, size, ordered)));
        }
        Ok(())
    }

    /// Whether the exchange has ended. It is cheap to ask often.
    pub(super) async fn poll_complete(&mut self) -> Outcome<bool> {
        while let Some(node) = self.nodes.get(self.complete_nodes)
            && self.is_complete_on(node).await?
        {
            self.complete_nodes += 1;
        }
        Ok(self.complete_nodes == self.nodes.len())
    }

    pub(super) async fn verify(mut self) -> Outcome {
        if !self.poll_complete().await? {
            return Err("the exchange has not ended".into());
        }
        match self.plan.exchange {
            Exchange::Directory => self.verify_values().await,
            Exchange::Subscriptions => self.verify_publications().await,
            Exchange::Relayed { .. } => self.relaying.take().ok_or("nothing was sent")?.await?,
        }
    }

    async fn is_complete_on(&self, node: &Node) -> Outcome<bool> {
        Ok(match self.plan.exchange {
            // The values arrive after their members.
            Exchange::Directory if node.group_counts().members == self.members.len() => {
                let group = node.group(GROUP).await?;
                let last = self.members[self.members.len() - 1].id();
                group.value::<String>(last).await?.is_some()
                    && group.values::<String>().await?.len() == self.members.len()
            }
            Exchange::Directory => false,
            Exchange::Subscriptions => node.topic_counts().topics == self.subscribers.len(),
            Exchange::Relayed { .. } => self.relaying.as_ref().is_some_and(JoinHandle::is_finished),
        })
    }

    fn is_source_suspended(&self) -> bool {
        matches!(self.plan.fault, Fault::Sleep(_)) && self.plan.source == self.plan.nodes - 1
    }

    async fn add_state(&mut self) -> Outcome {
        let source = &self.nodes[self.plan.source];
        match self.plan.exchange {
            Exchange::Directory => {
                let group = source.group(GROUP).await?;
                for _ in 0..MEMBERS {
                    let member = source.attach(SpawnOptions::default()).await?;
                    group.join_with(member.id(), &text(self.members.len())).await?;
                    self.members.push(member);
                }
            }
            Exchange::Subscriptions => {
                let numbers = self.subscribers.len()..self.subscribers.len() + TOPICS;
                let subscribe = async |number| source.topic(&text(number)).await?.subscribe().await;
                self.subscribers.extend(try_join_all(numbers.map(subscribe)).await?);
            }
            Exchange::Relayed { .. } => {}
        }
        Ok(())
    }

    async fn verify_values(&self) -> Outcome {
        let members = self.members.iter().enumerate();
        let expected = BTreeSet::from_iter(members.map(|(number, it)| (it.id(), text(number))));
        for (number, node) in self.nodes.iter().enumerate() {
            let values = node.group(GROUP).await?.values::<String>().await?;
            if values.len() != expected.len() || !values.iter().all(|it| expected.contains(it)) {
                return Err(format!("node {number} has wrong values").into());
            }
        }
        Ok(())
    }

    /// Each node publishes to one of the last topics.
    async fn verify_publications(&mut self) -> Outcome {
        let subscribers = self.subscribers.iter_mut().enumerate().rev();
        for (node, (number, subscriber)) in self.nodes.iter().zip(subscribers) {
            node.topic(&text(number)).await?.publish(&number).await?;
            loop {
                match timeout(MINUTE, subscriber.recv()).await {
                    Ok(Some(TopicEvent::Gap)) => {}
                    Ok(Some(TopicEvent::Message(it))) if it == number => break,
                    other => return Err(format!("topic {number} gets {other:?}").into()),
                }
            }
        }
        Ok(())
    }
}

/// Sends a burst of acknowledged messages. Each must arrive once, and in order if it is `ordered`.
async fn relay(source: Node, sink: Node, count: usize, size: usize, ordered: bool) -> Outcome {
    let mut mailbox = sink.register(RECEIVER)?;
    let message = |number: usize| {
        let mut payload = vec![0; size];
        payload[..8].copy_from_slice(&(number as u64).to_le_bytes());
        let destination = Destination::name(RECEIVER).unwrap();
        SendReliable { relay: true, ordered, destination, ..SendReliable::new(sink.id(), payload) }
    };
    // Otherwise the time would depend on where in the sender's backoff the overlay heals.
    while source.peers().is_empty() || sink.peers().is_empty() {
        pass(ms(100)).await;
    }

    let send = async {
        let mut deliveries = Vec::new();
        for number in 0..count {
            deliveries.push(source.begin_reliable(message(number)).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        Outcome::Ok(())
    };
    let receive = async {
        let mut numbers = Vec::new();
        while numbers.len() < count
            && let Some(message) = mailbox.recv().await
        {
            numbers.extend(message.payload.first_chunk().copied().map(u64::from_le_bytes));
        }
        Ok(numbers)
    };
    let ((), mut numbers) = tokio::try_join!(send, receive)?;

    if !ordered {
        numbers.sort_unstable();
    }
    match numbers.into_iter().eq(0..count as u64) && mailbox.try_recv().is_none() {
        true => Ok(()),
        false => Err("a message arrived twice or out of order".into()),
    }
}

fn text(number: usize) -> String {
    format!("{number:.<TEXT_LEN$}")
}
