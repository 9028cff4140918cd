//! The application under test: its servers, its simulated users and its invariants.

use std::fmt;
use std::rc::Rc;

use partisan_proto::Config;

use super::World;

/// An application under test.
pub trait Application: fmt::Debug {
    /// Adds what the application needs to the configuration of the nodes.
    fn configure(&self, config: &mut Config) {
        _ = config;
    }

    /// Prepares a world, before any node is added, so that its `nodes` nodes run the application.
    fn install(self: Rc<Self>, world: &mut World, nodes: usize);

    /// Performs one user operation on a live node. The random number `random` selects it.
    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64);

    /// An upper bound on the frames that the application makes `nodes` idle nodes send within
    /// `seconds`.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        _ = (nodes, seconds);
        0
    }

    /// Checks the application's invariants and reports violations. All faults are healed by then.
    fn settle(self: Rc<Self>, world: &mut World);
}

impl World {
    /// Runs an application on the nodes that are added from now on, `nodes` of them, and plans what
    /// its users do.
    pub fn run_application(&mut self, application: Rc<dyn Application>, nodes: usize) {
        self.application = Some(application.clone());
        application.install(self, nodes);
    }

    /// Lets the application check its invariants. Call it once all faults are healed.
    pub fn settle_application(&mut self) {
        if let Some(application) = self.application.clone() {
            application.settle(self);
        }
    }

    /// The application under test, if there is one.
    #[doc(alias = "application under test")]
    #[must_use]
    pub(crate) fn on_trial(&self) -> Option<&dyn Application> {
        self.application.as_deref()
    }

    /// Performs one user operation of the application, if the node is live.
    pub(crate) fn use_application(&mut self, node: usize, random: u64) {
        if let Some(application) = self.application.clone()
            && self.hosts[node].node.is_some()
        {
            application.act(self, node, random);
        }
    }
}
