//! The ways to start a node.

use std::sync::Arc;

use partisan_proto::NodeOptions;
use partisan_proto::membership::Manager;
use partisan_proto::types::ConfigError;

use super::Node;
use super::simulated::WeakNode;
use crate::config::settings::Settings;
use crate::driver::events::EventStream;
use crate::driver::start::{Started, start};
use crate::types::boxed::Boxed;
use crate::types::error::StartError;

/// # Start
impl Node {
    /// Starts a node: binds its listeners, reads its stored membership and runs it in the
    /// background. For a complete service, with a settings file, joins and signal handling, use
    /// `Service::start`.
    ///
    /// The node accepts peers at once, and they may call it as soon as it is up. So load your data
    /// first, and start your servers right after the node, or let it
    /// [hold those calls](Node::finish_startup).
    ///
    /// # Cancel safety
    /// If the future is dropped, a node that has already begun to run shuts down in the background.
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start(settings: Settings) -> Result<Self, StartError> {
        Ok(Self::start_with_events(settings).await?.0)
    }

    /// Like [`Node::start`], but also returns all events since the start. [`Node::events`] may miss
    /// the first ones, because a node immediately dials its stored members and starts discovery.
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start_with_events(settings: Settings) -> Result<(Self, EventStream), StartError> {
        let will_discover = false;
        Self::start_built_in(settings, will_discover).await
    }

    /// Like [`Node::start`], with a custom membership manager instead of the configured one.
    /// `manager` creates it once the node's name, addresses and incarnation are known.
    ///
    /// ```
    /// use partisan_proto::membership::pluggable::Pluggable;
    /// use partisan_proto::config::PluggableConfig;
    /// use partisan_tokio::{Node, NodeName, Settings};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = Settings::new(NodeName::new("alice@127.0.0.1")?);
    /// let alice = Node::start_with(settings, |options| {
    ///     let (me, config) = (options.me(), PluggableConfig::default());
    ///     Ok(Box::new(Pluggable::new(&me, config, &options.seed, options.snapshot.clone())?))
    /// })
    /// .await?;
    /// # alice.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start_with(
        settings: Settings,
        manager: impl FnOnce(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>,
    ) -> Result<Self, StartError> {
        let built_in = false;
        let will_discover = false;
        let manager = |options: &NodeOptions| manager(options).map(Some);
        Ok(Self::start_as(settings, built_in, will_discover, manager).await?.0)
    }

    /// Says that the application has registered all its servers, mailboxes and functions.
    /// `Service::run` calls this.
    ///
    /// With [`hold_until_started`](partisan_proto::config::ProcessConfig::hold_until_started), what
    /// peers send to a name waits until that name is registered. This method ends that wait, so calls to
    /// all other names fail with `NoProcess` or `NoFunction`. Without the setting it does nothing.
    ///
    /// ```
    /// use std::time::Duration;
    /// use partisan_proto::config::Config;
    /// use partisan_tokio::testing::LocalCluster;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut config = Config::default();
    /// config.processes.hold_until_started = true;
    /// let cluster = LocalCluster::builder(2).config(config).start().await?;
    /// cluster.join_all(Duration::from_secs(30)).await?;
    /// let (caller, starting) = (cluster.node(0), cluster.node(1));
    ///
    /// let early_call = caller.rpc::<_, u32>(starting.id(), "double", &21_u32, Duration::from_secs(30));
    /// let startup = async {
    ///     starting.group("routes").await?.processes().await?;
    ///     starting.register_function("double", |number: u32| async move { Ok::<_, ()>(number * 2) })?;
    ///     starting.finish_startup();
    ///     Ok::<_, Box<dyn std::error::Error>>(())
    /// };
    /// let (doubled, started) = tokio::join!(early_call, startup);
    /// started?;
    /// assert_eq!(doubled?, 42);
    /// # Ok(())
    /// # }
    /// ```
    pub fn finish_startup(&self) {
        self.driver.finish_startup();
    }

    /// `will_discover` says that the caller begins a discovery that the settings do not name.
    pub(crate) fn start_built_in(
        settings: Settings,
        will_discover: bool,
    ) -> Boxed<'static, Result<(Self, EventStream), StartError>> {
        let built_in = true;
        Boxed::new(Self::start_as(settings, built_in, will_discover, |_| Ok(None)))
    }

    async fn start_as(
        settings: Settings,
        built_in: bool,
        will_discover: bool,
        manager: impl FnOnce(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError>,
    ) -> Result<(Self, EventStream), StartError> {
        let discovery = settings.driver.discovery.clone();
        let has_discovery = will_discover || discovery.has_provider();
        let Started { driver, requests, events } =
            start(settings, built_in, has_discovery, manager).await?;
        let node = Self::new(driver, requests);
        node.driver.machine.on_start(WeakNode(Arc::downgrade(&node.driver)));
        // If this fails, the first use of the roster tries again and reports the error.
        _ = node.start_roster().await;

        for discovery in node.discover_all(&discovery)? {
            discovery.detach();
        }
        Ok((node, events))
    }
}
