//! What the layers below the cluster services must know about them.
//!
//! Services run as ordinary actors, but they need some privileges. For example, a lease renewal
//! must not queue behind application traffic. The privileges of each service are listed in a
//! [`Declaration`], and the lower layers consult those through the functions below instead of
//! naming a service.
//!
//! The list is a constant and not a registry, for two reasons. Drivers classify frames on any
//! thread, without access to a node. And a node that only relays the traffic of a service must
//! classify it too.

pub(crate) mod services;

use bytes::Bytes;

use self::services::DECLARATIONS;
use super::marked::Mark;
use crate::types::{ExitReason, HandlerId, LossCause, LossLedger};
use crate::wire::Destination;

/// The reserved names and the special treatment of one service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Declaration {
    /// The registered name of the service's server. That process has its own limits for monitors
    /// and timers, never pauses for one slow peer, and stops after the application in a graceful
    /// shutdown.
    pub(crate) server: ServerName,
    /// Recognizes the lease names that the service reserves.
    pub(crate) is_reserved_lease: fn(&str) -> bool,
    /// The broadcast handlers that every node has for the service.
    pub(crate) handlers: &'static [&'static str],
    /// The handlers that only nodes with sessions on demand have. Each node sends few of their
    /// messages.
    pub(crate) on_demand_handlers: &'static [&'static str],
    /// The broadcast handlers whose messages are control traffic, which bypasses application
    /// traffic.
    pub(crate) control_handlers: &'static [HandlerId],
    /// Recognizes control traffic among the messages that are addressed by process identifier.
    pub(crate) is_control_message: fn(&[u8]) -> bool,
    /// Recognizes control traffic among the requests that are not for a [`ServerName::Exact`].
    pub(crate) is_control_request: fn(&[u8]) -> bool,
    /// Recognizes application traffic among the messages for a [`ServerName::Exact`].
    pub(crate) is_application_message: fn(&[u8]) -> bool,
    /// Recognizes *publications* among arbitrary messages. Those for one process can share a frame,
    /// and may be relayed if the limit on sessions on demand has been reached.
    pub(crate) is_publication: fn(&[u8]) -> bool,
    /// A cheaper `is_publication`, for a message that the service's own server has sent.
    pub(crate) is_own_publication: fn(&[u8]) -> bool,
    /// Recognizes the service's messages that have no mark, among those that may be relayed.
    pub(crate) is_unmarked_message: fn(&[u8]) -> bool,
    /// Whether a payload answers a flooded broadcast. Relays prefer the reverse path of its target's newest broadcast.
    pub(crate) is_flood_answer: fn(&[u8]) -> bool,
    /// Whether a payload answers a broadcast. Relays prefer the reverse path of its target's newest
    /// broadcast to the manager's hop.
    pub(crate) is_broadcast_answer: fn(&[u8]) -> bool,
    /// Recognizes the timers that the service sets inside application processes. They count toward
    /// no limit.
    pub(crate) is_internal_timer: fn(&[u8]) -> bool,
    /// The text of the [`ExitReason::ShutdownWith`] with which the service evicts a local process.
    /// A supervisor obeys that exit signal, although it does not come from its parent.
    pub(crate) eviction_reason: Option<&'static str>,
    /// Whether the server must hand its work over to other nodes before this one leaves or stops.
    pub(crate) hands_over: bool,
    /// Whether the server keeps the roster, if that is on. It must then learn of a leave in time.
    pub(crate) keeps_roster: bool,
    /// Whether the node delivers the votes of its peers to this server.
    pub(crate) receives_votes: bool,
    /// Whether the server calls nodes outside a partial view. If so, its node warns when sessions
    /// on demand are disabled.
    pub(crate) needs_sessions_on_demand: bool,
    /// Whether the server is told the round trip of each distant peer that connects.
    pub(crate) needs_round_trips: bool,
}

impl Declaration {
    /// A service that reserves the name of its server and nothing else.
    pub(crate) const fn new(server: ServerName) -> Self {
        Self {
            server,
            is_reserved_lease: |_| false,
            handlers: &[],
            on_demand_handlers: &[],
            control_handlers: &[],
            is_control_message: |_| false,
            is_control_request: |_| false,
            is_application_message: |_| false,
            is_publication: |_| false,
            is_own_publication: |_| false,
            is_unmarked_message: |_| false,
            is_flood_answer: |_| false,
            is_broadcast_answer: |_| false,
            is_internal_timer: |_| false,
            eviction_reason: None,
            hands_over: false,
            keeps_roster: false,
            receives_votes: false,
            needs_sessions_on_demand: false,
            needs_round_trips: false,
        }
    }

    /// The declaration of the service whose server has this name.
    pub(crate) fn of_server(name: &str) -> Option<&'static Self> {
        DECLARATIONS.iter().find(|service| match service.server {
            ServerName::Exact(server) => name == server,
            ServerName::Prefix(prefix) => name.starts_with(prefix),
        })
    }
}

/// How the servers of a service are named.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerName {
    /// Each node runs one server. Messages and requests to this name are control traffic by
    /// default.
    Exact(&'static str),
    /// A node may run several servers. Their traffic is the application's by default.
    Prefix(&'static str),
}

/// Whether this is the name of a [`Service`](crate::driver::host::Service), or of a router of
/// [keyed servers](crate::processes::keyed).
#[must_use]
#[doc(hidden)]
pub fn is_service(name: &str) -> bool {
    Declaration::of_server(name).is_some()
}

/// Whether traffic to this name is control traffic by default.
#[inline]
pub(crate) fn is_control_server(name: &str) -> bool {
    DECLARATIONS.iter().any(|it| matches!(it.server, ServerName::Exact(server) if server == name))
}

/// Whether a message goes from one server of a service to another, and carries no application data.
#[inline]
pub(crate) fn is_between_servers(destination: &Destination, payload: &[u8]) -> bool {
    let mut services = DECLARATIONS.iter();
    match destination {
        Destination::Inbox => false,
        Destination::Process(_) => services.any(|service| (service.is_control_message)(payload)),
        Destination::Name(_) => {
            destination.as_name().is_some_and(is_control_server)
                && !services.any(|service| (service.is_application_message)(payload))
        }
    }
}

/// Whether only monitors and links can report the loss of a message. That holds for the application's casts
/// and plain messages, but not for publications and the other messages of the library's services.
///
/// `may_relay` is [`Send::relay`](crate::Send::relay). If it is unknown, `false` is safe.
#[inline]
#[must_use]
pub fn is_unreported_message(destination: &Destination, payload: &[u8], may_relay: bool) -> bool {
    let is_unmarked = || DECLARATIONS.iter().any(|service| (service.is_unmarked_message)(payload));
    match destination {
        Destination::Inbox => true,
        Destination::Process(_) => is_application_payload(payload) && !(may_relay && is_unmarked()),
        Destination::Name(_) => !destination.as_name().is_some_and(is_service),
    }
}

/// Whether a message for a process is neither a publication nor a marked message of the library.
#[inline]
pub(crate) fn is_application_payload(payload: &[u8]) -> bool {
    !is_publication(payload) && !Mark::is_on(payload)
}

/// The library repairs or reports the loss of its own messages, so these count only those of the application.
impl LossLedger {
    /// Records that a message for this destination was dropped.
    #[cold]
    #[doc(hidden)]
    pub fn record_message(&self, cause: LossCause, destination: &Destination, payload: &[u8]) {
        let may_relay = true;
        self.record(cause, is_unreported_message(destination, payload, may_relay).into());
    }

    /// Records that messages were dropped at a mailbox of the application.
    #[doc(hidden)]
    pub fn record_payloads<'a>(
        &self,
        cause: LossCause,
        payloads: impl IntoIterator<Item = &'a Bytes>,
    ) {
        let count = payloads.into_iter().filter(|payload| is_application_payload(payload)).count();
        self.record(cause, count as u64);
    }
}

/// Whether a request looks like control traffic. An application's payload may look the same.
#[inline]
pub(crate) fn is_control_request(payload: &[u8]) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_control_request)(payload))
}

pub(crate) fn is_control_handler(handler: HandlerId) -> bool {
    DECLARATIONS.iter().any(|service| service.control_handlers.contains(&handler))
}

pub(crate) fn is_library_handler(handler: HandlerId) -> bool {
    is_control_handler(handler)
        || on_demand_handlers().any(|it| HandlerId::of_library(it) == handler)
}

pub(crate) fn is_reserved_lease(name: &str) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_reserved_lease)(name))
}

pub(crate) fn is_internal_timer(payload: &[u8]) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_internal_timer)(payload))
}

pub(crate) fn is_eviction(reason: &ExitReason) -> bool {
    let mut texts = DECLARATIONS.iter().filter_map(|service| service.eviction_reason);
    texts.any(|text| ExitReason::shutdown_with(text.as_bytes()).as_ref() == Some(reason))
}

/// The broadcast handlers that every node has.
pub(crate) fn handlers() -> impl Iterator<Item = &'static str> {
    DECLARATIONS.iter().flat_map(|service| service.handlers).copied()
}

/// The broadcast handlers that nodes with sessions on demand have too.
pub(crate) fn on_demand_handlers() -> impl Iterator<Item = &'static str> {
    DECLARATIONS.iter().flat_map(|service| service.on_demand_handlers).copied()
}

#[inline]
pub(crate) fn is_publication(payload: &[u8]) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_publication)(payload))
}

#[inline]
pub(crate) fn is_flood_answer(payload: &[u8]) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_flood_answer)(payload))
}

/// See [`Declaration::is_broadcast_answer`].
pub(crate) fn is_broadcast_answer(payload: &[u8]) -> bool {
    DECLARATIONS.iter().any(|service| (service.is_broadcast_answer)(payload))
}

/// The server name of the service that recognizes this payload as one of its own publications.
#[inline]
pub(crate) fn publisher_of(payload: &[u8]) -> Option<&'static str> {
    let service = DECLARATIONS.iter().find(|service| (service.is_own_publication)(payload))?;
    match service.server {
        ServerName::Exact(name) => Some(name),
        ServerName::Prefix(_) => None,
    }
}
