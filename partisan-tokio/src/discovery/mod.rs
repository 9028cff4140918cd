//! Finding the other nodes of a cluster, so that no list of them must be kept.
//!
//! A provider knows where to look: [`Dns`], [`ContactFile`], a list of contacts, or one that
//! you write by implementing [`Discover`]. [`Node::discover`](crate::Node::discover) asks it again
//! and again, and joins the nodes that it finds. The settings file can name providers too: see
//! [`DiscoveryConfig`].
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
//! It joins each contact that is neither this node nor a member. So clusters that know only a part
//! of the nodes become one, and nodes that all start at once form one cluster. It never removes a
//! node: one that is found no longer stays a member. It does not join nodes that have left the
//! cluster, and it ends when this node leaves or is removed.
//!
//! The node is [ready](crate::Node::ready) once it has met a peer, or once the answers of all its
//! providers have named only itself. A failure never counts, and an answer without contacts is a
//! failure, except that of a list that never changes.
//!
//! An answer of a provider proves nothing: only a shared secret or certificates keep strangers out.
//!
//! The core decides what to join and when: see [`partisan_proto::membership::discovery`].

mod dns;
mod file;
mod run;

pub use dns::Dns;
pub use file::ContactFile;
pub use run::Discovery;
pub(crate) use run::Task;

pub use crate::types::discovery_error::DiscoveryError;

// The other types of its signatures.
#[doc(no_inline)]
pub use partisan_proto::types::{Address, AddressError};

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use partisan_proto::Contact;

use crate::config::discovery::DiscoveryConfig;
use crate::types::error::StartError;

/// The greatest number of addresses that one answer of a provider may have. Further ones are
/// ignored.
pub const MAX_FOUND: usize = partisan_proto::membership::discovery::MAX_FOUND;

/// The answer of a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// All nodes that exist at present, as far as the provider knows. This node may be among them.
    pub contacts: Vec<Contact>,
    /// When to ask again. At least a second and at most an hour passes. [`Duration::MAX`] says that the
    /// answer never changes.
    pub again: Duration,
}

/// The future that [`Discover::discover`] returns. Create it with `Box::pin(async { ... })`.
pub type Discovering<'a> = Pin<Box<dyn Future<Output = Result<Found, DiscoveryError>> + Send + 'a>>;

/// A provider: it finds the nodes of a cluster.
#[doc(alias("service discovery", "seed nodes", "bootstrap"))]
pub trait Discover: Send {
    /// Finds the nodes that exist at present.
    ///
    /// An answer within 30 s counts. After an error, or an answer without contacts, the node keeps
    /// the last good answer and asks again later and later, up to a minute apart.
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

/// A list that never changes.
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
    /// The providers that the settings name.
    pub(crate) fn providers(&self) -> Result<Vec<Box<dyn Discover>>, StartError> {
        let host = self.dns.as_ref().map(Dns::host);
        let service = self.srv.as_deref().map(Dns::service);
        let mut providers: Vec<Box<dyn Discover>> = Vec::new();
        for dns in host.into_iter().chain(service) {
            let resolvers = self.resolvers.iter().copied();
            providers.push(Box::new(dns?.resolvers(resolvers).every(self.every)));
        }
        if let Some(path) = &self.file {
            providers.push(Box::new(ContactFile::new(path).every(self.every)));
        }
        Ok(providers)
    }
}
