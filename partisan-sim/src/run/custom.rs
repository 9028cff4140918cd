//! Describes a user-defined overlay to scenarios and to the model checker.

use std::fmt::Debug;

use partisan_proto::config::ManagerConfig;
use partisan_proto::membership::Manager;
use partisan_proto::types::ConfigError;
use partisan_proto::wire::{ControlMessage, Custom};
use partisan_proto::{Node, NodeOptions};

use super::Scenario;
use crate::world::trace::ShowMessage;

/// Creates the manager of a node, at each of its starts. The options contain the stored state.
pub type CreateManager = fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>;

/// Checks the nodes of one cluster after it has converged, and describes any violation.
pub type CheckOverlay = fn(&[&Node]) -> Result<(), String>;

/// A custom manager or strategy, and the check of the overlay that it must build.
///
/// A [scenario](Self::scenario) with it has the usual faults, workloads and safety checkers. After
/// the faults, the live nodes must form one connected overlay that passes the check. Components may
/// never have been in contact, so after two minutes a simulated operator joins those that are still
/// disconnected, and [the report says so](super::Report::help). A node may then leave: the others
/// must pass the check again, and so must that node alone.
///
/// Finally, one node may be partitioned away for 15 s, and one crashes permanently. Each time the
/// overlay must heal itself within five minutes, unless it
/// [needs an operator](Self::with_operator).
///
/// The fields are plain functions, so that a scenario can be cloned and sent to other threads.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CustomOverlay {
    /// The name in reports.
    pub name: &'static str,
    /// Creates the manager.
    pub create: CreateManager,
    /// Checks the settled overlay.
    pub check: CheckOverlay,
    pub(super) needs_operator: bool,
    pub(super) show_message: Option<ShowMessage>,
}

impl CustomOverlay {
    /// Describes an overlay.
    #[must_use]
    pub const fn new(name: &'static str, create: CreateManager, check: CheckOverlay) -> Self {
        Self { name, create, check, needs_operator: false, show_message: None }
    }

    /// Lets traces show the overlay's messages as values of this type. Otherwise they are bytes.
    #[must_use]
    pub const fn with_messages<M: Custom + Debug>(mut self) -> Self {
        self.show_message = Some(|message: &ControlMessage| {
            message.clone().into_custom::<M>().ok().map(|message| format!("{message:?}"))
        });
        self
    }

    /// Declares that the overlay does not heal itself. A full mesh, for example, keeps a dead
    /// member until it is removed. The simulated operator then also removes dead nodes, and
    /// intervenes after every fault.
    #[must_use]
    pub const fn with_operator(mut self) -> Self {
        self.needs_operator = true;
        self
    }

    /// The default scenario, with this overlay on every node.
    #[must_use]
    pub fn scenario(self) -> Scenario {
        Scenario { manager: ManagerConfig::Custom, overlay: Some(self), ..Scenario::default() }
    }
}
