//! Internals that the `partisan` command needs in addition to [`Service`]. They are not stable.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::driver::host::PROCESS_GRACE;

pub use super::control::overlay::{HANDLER, name};
pub use super::control::perform::perform;
#[cfg(unix)]
pub use super::control::socket_path::SocketPath;
pub use super::control::{Host, events, requests};
pub use super::flags::{Flags, ManagerName, Provider, take_variable};
pub use super::operator::Operator;
pub use super::plan::Plan;
pub use super::signals::Signals;
pub use super::text::{harmless, time};
use super::{Service, ServiceError, ServiceOptions};
use crate::api::Node;
pub use crate::config::secret::open_file_error;
use crate::driver::events::EventStream;

/// The allowance for shutdown phases without a setting. It makes the default deadline 29 s.
const FIXED_PHASES: Duration = Duration::from_secs(9);

pub fn options(variables: Vec<(OsString, OsString)>, flags: Flags) -> ServiceOptions {
    ServiceOptions::for_command(variables, flags)
}

/// Starts a service. `on_start` is called with the node before it joins a cluster.
pub async fn start<T>(
    mut plan: Plan,
    operator: Arc<dyn Operator>,
    on_start: impl FnOnce(&Node, EventStream) -> T,
) -> Result<(Service, Host, T), ServiceError> {
    let limits = &plan.settings.driver;
    // The processes get two grace periods. `FIXED_PHASES` has the default one.
    let extension = limits.process_grace.saturating_sub(PROCESS_GRACE);
    let processes = limits.process_grace.saturating_add(extension);
    let configured = processes.saturating_add(limits.store_grace());
    let deadline = configured.saturating_add(plan.stop_grace).saturating_add(FIXED_PHASES);
    plan.options = plan.options.exit_within(deadline);
    let (service, started) = Service::launch(plan, operator, on_start).await?;
    let host = service.host.clone();
    Ok((service, host, started))
}
