//! The declarations of the four cluster services, and the names and prefixes that identify their
//! traffic. All of these are part of the wire format, and the services take them from here.

use super::{Declaration, ServerName};

/// What each service asks of the layers below it.
pub(super) const DECLARATIONS: &[Declaration] =
    &[topics::DECLARATION, groups::DECLARATION, leases::DECLARATION, keyed::DECLARATION];

pub(crate) mod topics {
    use super::{Declaration, ServerName};
    use crate::interface::marked::Mark;
    use crate::types::ProcessId;

    /// The name under which each node runs its [`TopicServer`](crate::processes::topics::TopicServer).
    pub const TOPIC_SERVER: &str = "partisan-topics";
    /// Marks a message between topic servers.
    pub(crate) const SERVER_MARK: Mark = Mark::new(*b"tn");
    /// The variant of such a message that answers a round.
    pub(crate) const REPORT: u8 = 9;
    // The variants of the messages that a forwarder gets from other nodes.
    const WATERMARK: u8 = 0;
    const NEVER_SENT: u8 = 5;
    /// Marks an event for a subscriber.
    pub(crate) const EVENT_MARK: Mark = Mark::new(*b"te");
    /// The first byte of a publication's record. No other message for a forwarder begins with it.
    pub(crate) const RECORD_MARK: u8 = 0x70;
    /// The length of all that precedes the event in a record, in bytes.
    pub(crate) const RECORD_HEAD: usize = 31;

    pub(super) const DECLARATION: Declaration = Declaration {
        is_control_message: is_server_message,
        is_publication,
        is_own_publication: is_record,
        is_unmarked_message: is_stamp_message,
        is_broadcast_answer: is_report,
        is_flood_answer: is_search_answer,
        needs_round_trips: true,
        ..Declaration::new(ServerName::Exact(TOPIC_SERVER))
    };

    /// Whether a message has the form of those that tell a remote forwarder a stamp, such as a watermark.
    fn is_stamp_message(payload: &[u8]) -> bool {
        let message = postcard::take_from_bytes::<(u8, [u8; 8], u8, bool, u64, u64)>(payload);
        matches!(message, Ok(((WATERMARK | NEVER_SENT, ..), [])))
    }

    /// Whether a message answers a round.
    fn is_report(payload: &[u8]) -> bool {
        matches!(SERVER_MARK.split::<u8>(payload), Some((REPORT, _)))
    }

    /// Whether a message answers the first round of a server, which is usually its flooded search.
    fn is_search_answer(payload: &[u8]) -> bool {
        matches!(SERVER_MARK.split::<(u8, ProcessId, u64)>(payload), Some(((REPORT, _, 1), _)))
    }

    /// Whether an arbitrary message begins with a publication: a record that holds a marked event.
    #[inline]
    pub(crate) fn is_publication(payload: &[u8]) -> bool {
        is_record(payload)
            && payload.get(RECORD_HEAD..).is_some_and(|it| EVENT_MARK.is_prefix_of(it))
    }

    /// A cheaper [`is_publication`], for a message that is known to be addressed to a forwarder.
    #[inline]
    pub(crate) const fn is_record(payload: &[u8]) -> bool {
        matches!(payload, [RECORD_MARK, ..])
    }

    #[inline]
    fn is_server_message(payload: &[u8]) -> bool {
        SERVER_MARK.is_prefix_of(payload)
    }
}

pub(crate) mod groups {
    use super::{Declaration, ServerName};
    use crate::interface::marked::Mark;
    use crate::types::HandlerId;

    /// The name under which each node runs its [`GroupServer`](crate::processes::groups::GroupServer).
    pub const GROUP_SERVER: &str = "partisan-groups";
    /// The broadcast handler of the group servers. Every node has it.
    pub const GROUP_HANDLER: &str = "partisan-groups";
    /// The broadcast handler for presence values, challenges and searches.
    pub(crate) const NEWS_HANDLER: &str = "partisan-news";
    /// The exit reason of the process that loses a conflict over a cluster name.
    pub const NAME_LOST: &str = "another process of the cluster has the same name";
    /// Marks a message between group servers.
    pub(crate) const SERVER_MARK: Mark = Mark::new(*b"gn");
    /// The variant of such a message that carries a message of the application.
    pub(crate) const OFFER: u8 = 2;

    /// The identifiers of `GROUP_HANDLER` and `NEWS_HANDLER`. They are written out because a constant
    /// cannot hash a name. A test in `messaging/share.rs` compares them.
    const HANDLERS: &[HandlerId] =
        &[HandlerId::from_u64(0xFEBF_3178_BF14_ECB4), HandlerId::from_u64(0xEF25_2CAF_D05F_51BE)];

    pub(super) const DECLARATION: Declaration = Declaration {
        handlers: &[GROUP_HANDLER, NEWS_HANDLER],
        control_handlers: HANDLERS,
        is_application_message: is_offer,
        eviction_reason: Some(NAME_LOST),
        keeps_roster: true,
        ..Declaration::new(ServerName::Exact(GROUP_SERVER))
    };

    pub(crate) fn is_offer(payload: &[u8]) -> bool {
        matches!(SERVER_MARK.split(payload), Some((OFFER, _)))
    }
}

pub(crate) mod leases {
    use super::{Declaration, ServerName};

    /// The name under which each node runs its [`LeaseServer`](crate::processes::leases::LeaseServer).
    pub const LEASE_SERVER: &str = "partisan-leases";

    pub(super) const DECLARATION: Declaration =
        Declaration { receives_votes: true, ..Declaration::new(ServerName::Exact(LEASE_SERVER)) };
}

pub(crate) mod keyed {
    use super::{Declaration, ServerName};
    use crate::interface::marked::Mark;

    /// The prefix of router names and of the names of shard leases.
    pub const KEYED_PREFIX: &str = "partisan-keyed-";
    /// The broadcast handler of the news about hosts.
    pub(crate) const HOST_HANDLER: &str = "partisan.hosts";
    /// Marks the message and the timer that make a server check its work. Nothing follows.
    pub(crate) const CHECK: Mark = Mark::new(*b"kl");
    /// Marks a request that the handler of a keyed server makes. The request follows.
    pub(crate) const NESTED: Mark = Mark::new(*b"kn");

    /// The first byte of a call that one router passes to another.
    pub(crate) const RELAYED: u8 = 7;

    // The first bytes of the control requests between routers.
    pub(crate) const QUESTION: u8 = 2;
    pub(crate) const RESTART: u8 = 4;
    pub(crate) const PROBATION: u8 = 5;
    pub(crate) const PROBE_OF: u8 = 6;
    pub(crate) const HAS_CALL: u8 = 8;

    pub(super) const DECLARATION: Declaration = Declaration {
        is_reserved_lease: is_shard,
        on_demand_handlers: &[HOST_HANDLER],
        is_control_request: is_question,
        is_internal_timer: is_check,
        hands_over: true,
        needs_sessions_on_demand: true,
        ..Declaration::new(ServerName::Prefix(KEYED_PREFIX))
    };

    /// Returns the content of a nested request. `None` for any other.
    #[inline]
    pub(crate) fn as_nested(payload: &[u8]) -> Option<&[u8]> {
        NESTED.split(payload).map(|((), request)| request)
    }

    /// Whether a timer is a keyed server's watchdog, which is exempt from the node's limit on timers.
    pub(crate) fn is_check(payload: &[u8]) -> bool {
        CHECK.read(payload) == Some(())
    }

    /// Whether a router's request is internal, as opposed to an application call that it forwards.
    #[inline]
    fn is_question(request: &[u8]) -> bool {
        let request = as_nested(request).unwrap_or(request);
        matches!(request, [] | [QUESTION | RESTART | PROBATION | PROBE_OF | HAS_CALL, ..])
    }

    /// Whether a name looks like that of a shard's lease, such as `partisan-keyed-rooms-007`.
    fn is_shard(name: &str) -> bool {
        let parts = name.strip_prefix(KEYED_PREFIX).and_then(|rest| rest.rsplit_once('-'));
        parts.is_some_and(|(_, shard)| shard.len() == 3 && shard.parse::<u8>().is_ok())
    }
}
