//! The state that one machine owns, and that all others replicate.

use std::collections::BTreeMap;

use partisan_sim::draw::Stream;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, ProcessId, Subscriber};

use crate::support::Outcome;

pub(super) const GROUP: &str = "lobby";
/// One user in this many has a cluster name and a subscription.
const NAMED_RATIO: usize = 7;
/// Three hundred topics with names of this length fill more than two messages.
const TOPIC_LEN: usize = 240;

/// The users of one run of a machine.
pub(super) struct Population {
    node: Node,
    /// Keeps the names of different runs and machines apart.
    prefix: String,
    pub(super) users: Vec<User>,
    /// The cluster names of the users that have ended.
    pub(super) freed_names: Vec<String>,
    created: usize,
}

/// A member of [`GROUP`].
pub(super) struct User {
    process: Process,
    value: usize,
    pub(super) name: Option<String>,
    /// Subscribed to the [`topic`] of the name.
    pub(super) subscriber: Option<Subscriber<usize>>,
}

impl Population {
    pub(super) const fn new(node: Node, prefix: String) -> Self {
        Self { node, prefix, users: Vec::new(), freed_names: Vec::new(), created: 0 }
    }

    pub(super) async fn add_users(&mut self, count: usize) -> Outcome {
        let group = self.node.group(GROUP).await?;
        for _ in 0..count {
            let process = self.node.attach(SpawnOptions::default()).await?;
            let value = self.created;
            self.created += 1;
            group.join_with(process.id(), &value).await?;

            let mut user = User { process, value, name: None, subscriber: None };
            if value.is_multiple_of(NAMED_RATIO) {
                let name = format!("{}-{value}", self.prefix);
                self.node.register_in_cluster(&name, user.id()).await?;
                user.subscriber = Some(self.node.topic(&topic(&name)).await?.subscribe().await?);
                user.name = Some(name);
            }
            self.users.push(user);
        }
        Ok(())
    }

    /// Ends some users, adds as many, and gives one a new value.
    pub(super) async fn replace_users(&mut self, random: &mut Stream) -> Outcome {
        let count = 1 + random.below(self.users.len() / 2).min(40);
        for _ in 0..count {
            let user = self.users.swap_remove(random.below(self.users.len()));
            self.freed_names.extend(user.name);
        }

        let index = random.below(self.users.len());
        let user = &mut self.users[index];
        user.value += 1_000_000;
        self.node.group(GROUP).await?.join_with(user.id(), &user.value).await?;
        self.add_users(count).await
    }

    pub(super) fn values(&self) -> BTreeMap<ProcessId, usize> {
        self.users.iter().map(|user| (user.id(), user.value)).collect()
    }
}

impl User {
    pub(super) fn id(&self) -> ProcessId {
        self.process.id()
    }
}

pub(super) fn topic(name: &str) -> String {
    format!("{name:.<TOPIC_LEN$}")
}
