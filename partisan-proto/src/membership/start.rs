//! A node's startup options, and the construction of its manager from them.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Manager;
use super::client_server::ClientServer;
use super::fixed::Static;
use super::hyparview::HyParView;
use super::pluggable::Pluggable;
use crate::config::{Config, ManagerConfig};
use crate::interface::{Me, Snapshot};
use crate::types::{ConfigError, Incarnation, Instance, NodeSpec, Seed};

/// The options with which a node starts.
#[derive(Debug)]
pub struct NodeOptions {
    /// The spec that the node advertises to its peers. Its channels must match the configuration.
    pub spec: NodeSpec,
    /// Must be greater than every earlier incarnation of the node. Use the stored incarnation plus
    /// one, or the time in milliseconds since 1970 if none is stored. Values above
    /// [`Incarnation::MAX`] are clamped to it.
    pub incarnation: Incarnation,
    /// The seed of all random numbers of the node.
    pub seed: Seed,
    /// The snapshot that the node stored in its last incarnation, if any.
    pub snapshot: Option<Snapshot>,
    /// A custom manager, which replaces the configured one.
    pub manager: Option<Box<dyn Manager>>,
}

impl NodeOptions {
    /// The node's initial identity, as passed to its manager.
    #[must_use]
    pub fn me(&self) -> Me {
        let incarnation = self.incarnation.min(Incarnation::MAX);
        let instance = Instance { node: self.spec.id(), incarnation };
        Me { instance, spec: Arc::new(self.spec.clone()), stopping: false }
    }

    /// Validates the configuration, and the options that all managers depend on.
    pub(crate) fn validate(&self, config: &Config) -> Result<(), ConfigError> {
        config.validate()?;
        if self.incarnation == Incarnation::NONE {
            return Err(ConfigError::NoIncarnation);
        }
        Ok(())
    }

    /// Takes the application's manager, or else creates the configured one from the snapshot.
    pub(crate) fn take_manager(
        &mut self,
        me: &Me,
        config: &ManagerConfig,
    ) -> Result<Box<dyn Manager>, ConfigError> {
        let seed = &self.seed;
        let snapshot = self.snapshot.take();

        Ok(match (self.manager.take(), config) {
            (Some(custom), _) => custom,
            (None, ManagerConfig::Pluggable(pluggable)) => {
                Box::new(Pluggable::new(me, pluggable.clone(), seed, snapshot)?)
            }
            (None, ManagerConfig::Static(fixed)) => {
                Box::new(Static::manager(me, fixed, seed, snapshot)?)
            }
            (None, ManagerConfig::ClientServer(star)) => {
                Box::new(ClientServer::manager(me, star, seed, snapshot)?)
            }
            (None, ManagerConfig::HyParView(hyparview)) => {
                Box::new(HyParView::new(me, hyparview.clone(), seed, snapshot)?)
            }
            (None, ManagerConfig::Custom) => return Err(ConfigError::NoManager),
        })
    }
}
