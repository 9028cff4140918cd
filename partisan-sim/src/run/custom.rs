//! An overlay from outside this workspace, as scenarios and the explorer take it.

use partisan_proto::config::ManagerConfig;
use partisan_proto::{ConfigError, Manager, Node, NodeOptions};

use super::Scenario;

/// Creates the manager of a node, at each of its starts. The options contain the stored state.
pub type CreateManager = fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>;

/// Judges the nodes of one cluster once it has settled, and says what is wrong.
pub type CheckOverlay = fn(&[&Node]) -> Result<(), String>;

/// A custom manager or strategy, and the check of the overlay that it must build.
///
/// A [scenario](Self::scenario) with it has the usual faults, workloads and safety checkers. After
/// the faults, the live nodes must become one connected overlay that passes the check. They get two
/// minutes to do so alone. Then a simulated operator joins parts that are still apart, and removes
/// the dead nodes. A node may then leave: the others must pass the check again, and so must that
/// node alone.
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
}

impl CustomOverlay {
    /// Describes an overlay.
    #[must_use]
    pub const fn new(name: &'static str, create: CreateManager, check: CheckOverlay) -> Self {
        Self { name, create, check }
    }

    /// The default scenario, with this overlay on every node.
    #[must_use]
    pub fn scenario(self) -> Scenario {
        Scenario { manager: ManagerConfig::Custom, overlay: Some(self), ..Scenario::default() }
    }
}
