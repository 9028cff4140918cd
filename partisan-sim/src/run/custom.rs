//! An overlay from outside this workspace, as scenarios and the explorer take it.

use std::fmt::Debug;

use partisan_proto::config::ManagerConfig;
use partisan_proto::wire::{ControlMessage, Custom};
use partisan_proto::{ConfigError, Manager, Node, NodeOptions};

use super::Scenario;
use crate::world::trace::ShowMessage;

/// Creates the manager of a node, at each of its starts. The options contain the stored state.
pub type CreateManager = fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>;

/// Judges the nodes of one cluster once it has settled, and says what is wrong.
pub type CheckOverlay = fn(&[&Node]) -> Result<(), String>;

/// A custom manager or strategy, and the check of the overlay that it must build.
///
/// A [scenario](Self::scenario) with it has the usual faults, workloads and safety checkers. After
/// the faults, the live nodes must become one connected overlay that passes the check. Parts may
/// never have met, so after two minutes a simulated operator joins those that are still apart, and
/// [the report says so](super::Report::help). A node may then leave: the others must pass the check
/// again, and so must that node alone.
///
/// At last a node may be cut off for 15 s, and one dies for good. Each time the overlay must heal by
/// itself within five minutes, unless it [needs an operator](Self::with_operator).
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

    /// States that the overlay does not heal by itself, as a full mesh keeps a dead member until it
    /// is removed. The simulated operator then also removes dead nodes, and helps after every fault.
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
