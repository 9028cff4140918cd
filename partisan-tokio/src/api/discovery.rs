//! Starting peer discovery.

use super::Node;
use crate::config::discovery::DiscoveryConfig;
use crate::discovery::{Discover, Discovery, Task, place};
use crate::types::error::StartError;

/// # Discovery
impl Node {
    /// Finds other nodes through a provider and joins them, for as long as the returned guard
    /// lives: see [`discovery`](crate::discovery). Several providers can be in use at a time.
    ///
    /// Discovery runs on the node's runtime. A provider of your own does its lookups on the caller's
    /// runtime until that ends. A current-thread runtime runs them only during `block_on`, and a
    /// lookup that waits too long for it fails.
    ///
    /// A failure of the provider is reported as [`NodeEvent::DiscoveryFailed`](crate::NodeEvent).
    ///
    /// ```
    /// # fn doc(node: &partisan_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::discovery::Dns;
    ///
    /// node.discover(Dns::host(&"store.example:9000".parse()?)?).detach();
    /// # Ok(())
    /// # }
    /// ```
    pub fn discover(&self, provider: impl Discover + 'static) -> Discovery {
        Task::new(&self.driver, place(provider, &self.driver.runtime)).spawn()
    }

    /// Like [`Node::discover`], for every provider in `config`.
    ///
    /// # Errors
    /// [`StartError::Discovery`] if a configured name is invalid; [`StartError::MissingFeature`] if a provider
    /// needs the feature `dns`.
    pub fn discover_all(&self, config: &DiscoveryConfig) -> Result<Vec<Discovery>, StartError> {
        // Create all tasks before spawning any. Otherwise the first could finish its lookup, and
        // the node could count as ready, before the others are registered.
        let providers = config.providers(&self.driver.machine)?.into_iter();
        let tasks: Vec<_> = providers.map(|provider| Task::new(&self.driver, provider)).collect();
        Ok(tasks.into_iter().map(Task::spawn).collect())
    }
}
