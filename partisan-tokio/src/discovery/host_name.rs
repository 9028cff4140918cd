//! The provider that only asks the machine's resolver, exactly as a dial does.

use std::time::Duration;

use partisan_proto::{Address, Contact};

use super::{Discover, Discovering, DiscoveryError, Found};
use crate::io::Machine;

/// All addresses of a host name. Unlike [`Dns`](super::Dns), it ignores the records' TTL.
pub(super) struct HostName {
    pub(super) machine: Machine,
    pub(super) address: Address,
    /// The interval between lookups.
    pub(super) every: Duration,
}

impl Discover for HostName {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async move {
            let found = self.machine.resolve(self.address.clone()).await.map_err(|error| {
                let name = self.address.to_string();
                DiscoveryError::Lookup { name, reason: error.to_string() }
            })?;
            let contacts = found.into_iter().map(|address| Contact::at(address.into()));
            Ok(Found { contacts: contacts.collect(), again: self.every })
        })
    }

    fn name(&self) -> String {
        format!("dns:{}", self.address)
    }
}
