//! Peer discovery: finding the other nodes of a cluster without maintaining a list of them.
//!
//! A provider is a source of addresses: `Dns`, [`ContactFile`], a list of contacts, or your own
//! implementation of [`Discover`]. [`Node::discover`](crate::Node::discover) polls it periodically,
//! and joins the nodes that it returns. The settings file can configure providers too: see
//! [`DiscoveryConfig`].
//!
//! `Dns` needs the cargo feature `dns`, which the default features and `service` include. A contact
//! may have a host name without that feature, because each dial asks the system's resolver.
//!
//! ```
//! use partisan_tokio::discovery::{Discover, Discovering, Found};
//! use partisan_tokio::Contact;
//!
//! /// Asks the registry of a data center.
//! struct Registry;
//!
//! impl Discover for Registry {
//!     fn discover(&mut self) -> Discovering<'_> {
//!         Box::pin(async {
//!             let contacts = vec![Contact::at("10.0.0.1:9000".parse()?)];
//!             Ok(Found { contacts, again: std::time::Duration::from_secs(30) })
//!         })
//!     }
//! }
//!
//! # fn doc(node: &partisan_tokio::Node) {
//! node.discover(Registry).detach();
//! # }
//! ```
//!
//! # What discovery does
//!
//! Discovery joins each contact that is neither this node nor a member. So separate clusters that
//! find each other merge, and nodes that all start at once form one cluster. It never removes a
//! member, even if the provider stops returning it. It does not join nodes that have left the
//! cluster, and it stops when this node leaves, or is removed while it runs.
//!
//! Under HyParView and SCAMP, a node joins only the first reachable contact after its own, so every
//! listed node must run the same discovery.
//!
//! The node is [ready](crate::Node::ready) once it has connected to a peer, or once all its
//! providers have returned only the node itself. A failed lookup never makes it ready. An empty
//! result counts as a failure, unless it comes from a static list.
//!
//! Discovery does not authenticate anyone: only a shared secret or certificates keep unauthorized
//! nodes out.
//!
//! The core decides what to join and when: see [`partisan_proto::driver::discovery`].

#[cfg(feature = "dns")]
mod dns;
mod file;
#[cfg(feature = "dns")]
mod host_name;
#[cfg(feature = "dns")]
mod hosts_file;
#[cfg(feature = "dns")]
mod name_servers;
mod on_caller;
mod run;

#[cfg(feature = "dns")]
pub use dns::Dns;
pub use file::ContactFile;
pub(crate) use on_caller::place;
pub use run::Discovery;
pub(crate) use run::Task;

pub use crate::types::discovery_error::DiscoveryError;

// Other types that appear in this module's signatures.
#[doc(no_inline)]
pub use partisan_proto::types::{Address, AddressError};

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use partisan_proto::Contact;

#[cfg(feature = "dns")]
use self::host_name::HostName;
use crate::config::discovery::DiscoveryConfig;
use crate::io::Machine;
use crate::types::error::StartError;

/// The maximum number of addresses in one lookup result. Any further ones are ignored.
pub const MAX_FOUND: usize = partisan_proto::driver::discovery::MAX_FOUND;

/// The result of a provider's lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// All nodes that exist at present, as far as the provider knows. This node may be among them.
    pub contacts: Vec<Contact>,
    /// The delay until the next lookup, which is clamped to between a second and an hour.
    /// [`Duration::MAX`] means that the result never changes. Otherwise a lookup comes sooner if a
    /// known address is to be joined again.
    pub again: Duration,
}

/// The future that [`Discover::discover`] returns. Create it with `Box::pin(async { ... })`.
pub type Discovering<'a> = Pin<Box<dyn Future<Output = Result<Found, DiscoveryError>> + Send + 'a>>;

/// A discovery provider, which finds the nodes of a cluster.
#[doc(alias("service discovery", "seed nodes", "bootstrap"))]
pub trait Discover: Send {
    /// Looks up the nodes that currently exist.
    ///
    /// A lookup times out after 30 s. After an error or an empty result, the node keeps the last
    /// good result, and retries with a backoff of up to a minute.
    fn discover(&mut self) -> Discovering<'_>;

    /// The name of the provider for log events and errors.
    fn name(&self) -> String {
        "provider".into()
    }
}

impl fmt::Debug for dyn Discover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Discover({})", self.name())
    }
}

impl Discover for Box<dyn Discover> {
    fn discover(&mut self) -> Discovering<'_> {
        (**self).discover()
    }

    fn name(&self) -> String {
        (**self).name()
    }
}

/// A static list of contacts.
impl Discover for Vec<Contact> {
    fn discover(&mut self) -> Discovering<'_> {
        let found = Found { contacts: self.clone(), again: Duration::MAX };
        Box::pin(std::future::ready(Ok(found)))
    }

    fn name(&self) -> String {
        "list of contacts".into()
    }
}

impl DiscoveryConfig {
    /// Creates the providers that these settings configure.
    pub(crate) fn providers(
        &self,
        machine: &Machine,
    ) -> Result<Vec<Box<dyn Discover>>, StartError> {
        let mut providers = self.dns_providers(machine)?;
        if let Some(path) = &self.file {
            providers.push(Box::new(ContactFile::new(path).every(self.every)));
        }
        Ok(providers)
    }

    #[cfg(feature = "dns")]
    fn dns_providers(&self, machine: &Machine) -> Result<Vec<Box<dyn Discover>>, StartError> {
        let mut host = self.dns.as_ref().map(Dns::host);
        let service = self.srv.as_deref().map(Dns::service);
        let mut providers: Vec<Box<dyn Discover>> = Vec::new();

        // A machine that cannot query DNS gets a `HostName` provider instead.
        if let Some(address) = self.dns.clone()
            && host.take_if(|dns| dns.is_ok() && !machine.can_query_dns()).is_some()
        {
            let machine = machine.clone();
            providers.push(Box::new(HostName { machine, address, every: self.every }));
        }

        for dns in host.into_iter().chain(service) {
            let resolvers = self.resolvers.iter().copied();
            providers.push(Box::new(dns?.resolvers(resolvers).every(self.every)));
        }
        Ok(providers)
    }

    #[cfg(not(feature = "dns"))]
    fn dns_providers(&self, _machine: &Machine) -> Result<Vec<Box<dyn Discover>>, StartError> {
        self.refuse_dns().map(|()| Vec::new())
    }
}
