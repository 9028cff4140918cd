//! The DNS records through which nodes can be discovered.

use partisan_proto::Address;
use partisan_proto::types::Host;

use crate::types::discovery_error::DiscoveryError;

/// The records to look up.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "dns"), expect(dead_code, reason = "only the resolver reads the fields"))]
pub(crate) enum Records {
    /// The addresses (A and AAAA) of a host whose nodes all use one port.
    Host(String, u16),
    /// The hosts and ports (SRV) of a service.
    Service(String),
}

impl Records {
    pub(crate) fn host(address: &Address) -> Result<Self, DiscoveryError> {
        match &address.host {
            Host::Name(name) if address.is_dialable() && is_name(name) => {
                Ok(Self::Host(name.to_string(), address.port))
            }
            _ => Err(DiscoveryError::BadName(address.to_string())),
        }
    }

    pub(crate) fn service(name: &str) -> Result<Self, DiscoveryError> {
        let mut labels = name.split('.');
        let marked = labels.by_ref().take(2).filter(|label| label.len() > 1);
        let is_service = marked.filter(|label| label.starts_with('_')).count() == 2;
        if !is_service || labels.next().is_none() || !is_name(name) {
            return Err(DiscoveryError::BadService(name.to_owned()));
        }
        Ok(Self::Service(name.to_owned()))
    }
}

#[cfg(feature = "dns")]
fn is_name(name: &str) -> bool {
    hickory_resolver::proto::rr::Name::from_str_relaxed(name).is_ok()
}

/// No name is ever looked up, because the node refuses these settings and names the missing feature.
#[cfg(not(feature = "dns"))]
const fn is_name(_name: &str) -> bool {
    true
}
