//! The application that is on trial in a world: its servers, its users and its promises.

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

    /// Lets the users on a live node do something. `dice` is a random number that decides what.
    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64);

    /// The maximum number of frames that this number of nodes sends for the application at rest
    /// within `seconds`.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        _ = (nodes, seconds);
        0
    }

    /// Reports broken promises. All faults are healed at this time.
    fn settle(self: Rc<Self>, world: &mut World);
}

impl World {
    /// Runs an application on the nodes that are added from now on, `nodes` of them, and plans what
    /// its users do.
    pub fn run_application(&mut self, application: Rc<dyn Application>, nodes: usize) {
        self.application = Some(application.clone());
        application.install(self, nodes);
    }

    /// Lets the application report broken promises once all faults are healed.
    pub fn settle_application(&mut self) {
        if let Some(application) = self.application.clone() {
            application.settle(self);
        }
    }

    /// The application that the nodes run, if there is one.
    #[must_use]
    pub fn on_trial(&self) -> Option<&dyn Application> {
        self.application.as_deref()
    }

    /// Lets the users of the application on a node do something, if the node is live.
    pub(crate) fn use_application(&mut self, node: usize, dice: u64) {
        if let Some(application) = self.application.clone()
            && self.hosts[node].node.is_some()
        {
            application.act(self, node, dice);
        }
    }
}
