//! Several real nodes on this machine, for tests and demonstrations.

use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::{Address, Config, Contact, NodeId, NodeName};

use crate::api::Node;
use crate::config::driver::DriverConfig;
use crate::config::settings::Settings;
use crate::driver::view::View;
use crate::types::error::{NodeError, StartError};

/// Several real nodes on this machine, each on a free port. They are named `n1@127.0.0.1`,
/// `n2@127.0.0.1` and so on, but this type's methods index them from 0.
#[derive(Debug)]
#[doc(alias = "test cluster")]
pub struct LocalCluster {
    nodes: Vec<Node>,
    settings: Vec<Settings>,
}

/// The configuration that the nodes of a [`LocalCluster`] share.
#[derive(Clone, Debug, Default)]
pub struct LocalClusterBuilder {
    count: usize,
    config: Config,
    driver: DriverConfig,
    state_dir: Option<PathBuf>,
}

impl LocalClusterBuilder {
    /// The configuration of the protocol.
    #[must_use]
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// The limits of the driver.
    #[must_use]
    pub fn driver(mut self, driver: DriverConfig) -> Self {
        self.driver = driver;
        self
    }

    /// The directory in which all nodes keep their membership, each in its own file.
    #[must_use]
    pub fn state_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.state_dir = Some(directory.into());
        self
    }

    /// Gives the cluster a name that no other test has. Call this after [`Self::config`].
    #[cfg(test)]
    pub(crate) fn unique_name(mut self) -> Self {
        let name = format!("test-{}-{:?}", std::process::id(), std::thread::current().id());
        self.config.cluster = name.parse().expect("the generated name is valid");
        self
    }

    /// Starts the nodes, without joining them to each other.
    ///
    /// # Errors
    /// The first [`StartError`].
    pub async fn start(self) -> Result<LocalCluster, StartError> {
        let mut cluster = LocalCluster { nodes: Vec::new(), settings: Vec::new() };
        for number in 1..=self.count {
            let name = NodeName::new(&format!("n{number}@127.0.0.1"));
            let mut settings = Settings::new(name.expect("the generated name is valid"))
                .config(self.config.clone())
                .driver(self.driver.clone());
            settings.state_dir.clone_from(&self.state_dir);
            cluster.nodes.push(Node::start(settings.clone()).await?);
            cluster.settings.push(settings);
        }
        Ok(cluster)
    }
}

impl LocalCluster {
    /// Starts `count` nodes with the default configuration.
    ///
    /// # Errors
    /// The first [`StartError`].
    pub async fn start(count: usize) -> Result<Self, StartError> {
        Self::builder(count).start().await
    }

    /// Returns a builder for a cluster of `count` nodes.
    #[must_use]
    pub fn builder(count: usize) -> LocalClusterBuilder {
        LocalClusterBuilder { count, ..LocalClusterBuilder::default() }
    }

    /// All nodes, killed and stopped ones included.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The node with this index.
    ///
    /// # Panics
    /// If the index is out of bounds.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number]
    }

    /// The address at which a node listens.
    #[must_use]
    pub fn address(&self, number: usize) -> Address {
        let spec = self.nodes[number].spec();
        spec.addresses().first().cloned().expect("every node of a local cluster listens")
    }

    /// The contact through which other nodes join this one.
    #[must_use]
    pub fn contact(&self, number: usize) -> Contact {
        Contact::from(&*self.nodes[number].spec())
    }

    /// Joins all nodes through the first one, and waits until each is connected to every other.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn join_all(&self, deadline: Duration) -> Result<(), NodeError> {
        for node in self.nodes.iter().skip(1) {
            node.join(self.contact(0)).await?;
        }
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.await_members(&all, deadline).await
    }

    /// Waits until these nodes have exactly each other as members, and all their lanes are open.
    ///
    /// # Errors
    /// [`NodeError::Deadline`], [`NodeError::Stopped`].
    pub async fn await_members(
        &self,
        numbers: &[usize],
        deadline: Duration,
    ) -> Result<(), NodeError> {
        let began = tokio::time::Instant::now();
        let mut expected: Vec<NodeId> = numbers.iter().map(|n| self.nodes[*n].id()).collect();
        expected.sort_unstable();
        for number in numbers {
            let node = &self.nodes[*number];
            let left = deadline.saturating_sub(began.elapsed());
            node.wait_until(left, |view| has_converged(view, &expected)).await?;
        }
        Ok(())
    }

    /// Simulates a crash: the node closes its sockets without notifying its peers.
    pub async fn kill(&self, number: usize) {
        self.nodes[number].abort().await;
    }

    /// Starts a killed or stopped node again, on another free port.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn restart(&mut self, number: usize) -> Result<(), StartError> {
        self.nodes[number] = Node::start(self.settings[number].clone()).await?;
        Ok(())
    }

    /// Shuts down all nodes gracefully and concurrently.
    pub async fn shutdown(self) {
        let mut stopping = tokio::task::JoinSet::new();
        for node in self.nodes {
            stopping.spawn(async move { node.shutdown().await });
        }
        stopping.join_all().await;
    }
}

fn has_converged(view: &View, expected: &[NodeId]) -> bool {
    let mut members: Vec<NodeId> = view.members.iter().map(|m| m.spec.id()).collect();
    members.sort_unstable();
    let others = |id: &&NodeId| **id != view.instance.node;
    members == expected && expected.iter().filter(others).all(|id| view.is_fully_connected(*id))
}
