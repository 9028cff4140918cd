//! The requests about the roster.

use alloc::vec::Vec;

use super::request::{Call, Reply, TIMEOUT};
use super::source::Origin;
use super::{Request, ServiceError, Source};
use crate::config::Config;
use crate::services::groups::{NAME_PATIENCE, RosterCall, RosterEntry, RosterEvent};
use crate::types::ProcessId;

impl Request<Vec<RosterEntry>> {
    /// Reads the roster of a node with this configuration; for drivers.
    #[doc(hidden)]
    pub fn roster(config: &Config) -> Self {
        let call = check(config).map(|()| Call::Roster(RosterCall::Read));
        Self::new(call, NAME_PATIENCE * 3, |_, reply| match reply {
            Reply::Roster(entries) => Some(Ok(entries)),
            _ => None,
        })
    }
}

impl Source<RosterEvent> {
    /// The events of the roster of a node with this configuration; for drivers. With `with_entries`,
    /// they begin with the current entries.
    ///
    /// # Errors
    /// [`ServiceError::RosterOff`].
    #[doc(hidden)]
    pub fn roster(config: &Config, with_entries: bool) -> Result<Self, ServiceError> {
        check(config)?;
        let read = |payload: &[u8]| RosterEvent::read(payload).map(Ok);
        Ok(Self { origin: Origin::Roster { with_entries }, read })
    }
}

/// Subscribes a local process to the roster's events.
pub(super) fn follow(process: ProcessId, with_entries: bool) -> Request<()> {
    let call = Call::Roster(RosterCall::Follow { process: process.serial, with_entries });
    Request::new(Ok(call), TIMEOUT, |_, reply| matches!(reply, Reply::Roster(_)).then_some(Ok(())))
}

const fn check(config: &Config) -> Result<(), ServiceError> {
    if config.roster { Ok(()) } else { Err(ServiceError::RosterOff) }
}
