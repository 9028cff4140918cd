//! Tests of broadcasts over several nodes.

mod ages;
mod batches;
mod crossing;
mod exchange;
mod fetches;
mod flow;
mod former_origins;
mod hostile;
mod late_lanes;
mod losses;
pub(crate) mod net;
mod parents;
mod range_requests;
mod reports;
mod restarts;
mod rules;
mod runs;
mod shutdown;
mod slow;
mod snapshots;
pub(super) mod solo;
mod stores;
mod trees;

use crate::config::{BroadcastConfig, Config};

/// The default configuration with changed broadcast settings.
fn config(change: impl FnOnce(&mut BroadcastConfig)) -> Config {
    let mut config = Config::default();
    change(&mut config.broadcast);
    config.validate().unwrap();
    config
}
