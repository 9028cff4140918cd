//! The servers of the library. A node starts each of them when it first needs it.

use alloc::boxed::Box;

use super::groups::{GROUP_SERVER, GroupServer};
use super::leases::{LEASE_SERVER, LeaseOptions, LeaseServer};
use super::topics::{TOPIC_SERVER, TopicServer};
use crate::interface::SpawnOptions;
use crate::processes::Actor;
use crate::processes::behaviour::ServerProcess;
use crate::types::ProcessName;

/// A server of the library. It works for the whole cluster, so it never pauses for one peer, has
/// limits of its own for monitors and timers, and ends after all other processes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Service {
    /// The server of [groups](crate::processes::groups) and cluster names.
    Groups,
    /// The server of [topics](crate::processes::topics). It needs that of groups.
    Topics,
    /// The server of [leases](crate::processes::leases).
    Leases(LeaseOptions),
}

impl Service {
    /// The names of all servers of the library.
    pub const NAMES: &[&str] = &[GROUP_SERVER, TOPIC_SERVER, LEASE_SERVER];

    /// The name of the server on each node.
    #[must_use]
    pub fn name(&self) -> ProcessName {
        let name = match self {
            Self::Groups => GROUP_SERVER,
            Self::Topics => TOPIC_SERVER,
            Self::Leases(_) => LEASE_SERVER,
        };
        ProcessName::new(name).expect("the constant name is valid")
    }

    /// The actor of the server, and the options to spawn it with. It traps exits, so that it can say
    /// goodbye when its node stops.
    #[must_use]
    pub fn program(self) -> (Box<dyn Actor>, SpawnOptions) {
        let options =
            SpawnOptions { name: Some(self.name()), trap_exit: true, ..SpawnOptions::default() };
        let actor: Box<dyn Actor> = match self {
            Self::Groups => Box::new(ServerProcess::new(GroupServer::default())),
            Self::Topics => Box::new(ServerProcess::new(TopicServer::default())),
            Self::Leases(options) => Box::new(ServerProcess::new(LeaseServer::new(options))),
        };
        (actor, options)
    }
}
