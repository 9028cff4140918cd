//! Applications as workloads: a [`Scenario`](crate::Scenario) tests each with simulated users and
//! faults.
//!
//! An [`Application`] simulates the users of some servers, and checks the servers' guarantees.
//! Implement it to test your own. [`groups`], [`leases`] and [`streams`] test the services of
//! `partisan-proto`.
//!
//! The workloads `actors`, `cache`, `chat`, `kv` and `router` test sample applications, which are
//! documented only in their source. In your own code, use keyed servers, topics, leases and
//! `BroadcastStore` instead.

#[doc(hidden)]
pub mod actors;
#[doc(hidden)]
pub mod cache;
#[doc(hidden)]
pub mod chat;
pub mod groups;
#[doc(hidden)]
pub mod kv;
pub mod leases;
#[doc(hidden)]
pub mod router;
pub mod streams;
#[cfg(test)]
mod tests;

#[doc(inline)]
pub use crate::world::Application;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Actor;
use partisan_proto::processes::behaviour::{Protocol, ServerRef};
use partisan_proto::types::HandlerName;
use partisan_proto::{Config, Duration, ProcessName};

use crate::check::{Violation, ViolationKind, broadcast};
use crate::run::workload::Load;
use crate::world::World;

/// How long to wait for the replies to a request to all servers.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

// The variants of `Load` are public API and name the applications. This method is the only
// dependency of scenarios on the applications themselves.
impl Load {
    /// The application that the nodes run, if there is one.
    #[must_use]
    pub fn application(self) -> Option<Rc<dyn Application>> {
        match self {
            Self::Kv => Some(Rc::<kv::Trial>::default()),
            Self::Actors => Some(Rc::<actors::Trial>::default()),
            Self::Chat => Some(Rc::<chat::Trial>::default()),
            Self::Router => Some(Rc::<router::Trial>::default()),
            Self::Groups => Some(Rc::<groups::Trial>::default()),
            Self::Cache => Some(Rc::<cache::Trial>::default()),
            Self::Streams => Some(Rc::<streams::Trial>::default()),
            Self::Leases => Some(Rc::<leases::Trial>::default()),
            _ => None,
        }
    }
}

/// A named process for a [`Program`](crate::world::process_host::Program).
#[must_use]
pub fn process(name: ProcessName, actor: impl Actor + 'static) -> (Box<dyn Actor>, SpawnOptions) {
    (Box::new(actor), SpawnOptions { name: Some(name), ..SpawnOptions::default() })
}

/// The server with this name on a node.
#[must_use]
pub fn server_of<P: Protocol>(world: &World, node: usize, name: &ProcessName) -> ServerRef<P> {
    ServerRef::named(world.hosts()[node].name().id(), name.clone())
}

/// Sends the same request to the server with this name on each live node. Returns the replies that
/// arrive in time, by node.
pub fn ask_all<P: Protocol>(
    world: &mut World,
    name: &ProcessName,
    call: &P::Call,
    within: Duration,
) -> BTreeMap<usize, P::Reply> {
    let answers: Rc<RefCell<BTreeMap<usize, P::Reply>>> = Rc::default();
    let nodes: Vec<usize> = world.live().collect();
    for node in &nodes {
        let server = server_of::<P>(world, *node, name);
        let answers = answers.clone();
        let node = *node;
        world.ask(node, &server, call, Some(within), move |_, reply| {
            if let Ok(reply) = reply {
                answers.borrow_mut().insert(node, reply);
            }
        });
    }

    let all = answers.clone();
    world.run_until(move |_| all.borrow().len() == nodes.len(), within);
    answers.take()
}

/// Waits until, within each connected component, all servers with this name give the same reply.
/// Reports a violation if they do not converge in time.
pub fn agree<P: Protocol<Reply: PartialEq>>(
    world: &mut World,
    name: &ProcessName,
    call: &P::Call,
    within: Duration,
) {
    let end = world.now() + within;
    while world.violations().is_empty() {
        let replies = ask_all::<P>(world, name, call, CALL_TIMEOUT);
        // A missing reply counts as a difference.
        let differ = |component: &Vec<usize>| {
            let mut replies = component.iter().map(|node| replies.get(node));
            let first = replies.next().flatten();
            !component.is_empty() && (first.is_none() || replies.any(|reply| reply != first))
        };
        let components = broadcast::components(world);
        let Some(component) = components.iter().find(|component| differ(component)) else {
            return;
        };

        if world.now() >= end {
            let text = format!("{component:?} differ after {within:?}: {replies:?}");
            let kind = ViolationKind::Undelivered;
            let node = component.first().copied();
            return world.report(Violation::new(kind, world.now(), node, text));
        }
        world.run_for(Duration::from_secs(1));
    }
}

/// Creates a process name from a text that is known to be valid.
fn process_name(text: &str) -> ProcessName {
    ProcessName::new(text).expect("a short plain name is good")
}

/// Creates a handler name from a text that is known to be valid.
fn handler_name(text: &str) -> HandlerName {
    HandlerName::new(text).expect("a short plain name is good")
}

/// Configures that the application stores the messages of a handler.
fn use_application_store(config: &mut Config, handler: HandlerName) {
    let options = HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
    config.broadcast.handlers.insert(handler, options);
}

/// Reports that an application has violated one of its guarantees.
#[doc(alias = "report_violation")]
pub fn broken(world: &mut World, node: usize, text: String) {
    let kind = ViolationKind::Promise;
    world.report(Violation::new(kind, world.now(), Some(node), text));
}
