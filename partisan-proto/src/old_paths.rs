//! Re-exports under the paths of earlier releases, for backward compatibility.
//!
//! `deprecated` on a re-export causes no warning. It is there to make `cargo semver-checks` keep
//! checking these paths although they are hidden.

#[deprecated(note = "renamed to `NodeOptions`")]
#[doc(hidden)]
pub use crate::node::NodeOptions as Birth;
#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use crate::node::readiness;
#[deprecated(note = "moved out of the crate root; see the crate's documentation")]
#[doc(hidden)]
pub use crate::{
    connections::{ConnectionInfo, Counters, PeerInfo, RoundTrips},
    driver::{built_in, process_host},
    interface::{
        BroadcastTimer, Change, ContactId, Context, Delivery, DialError, ExchangeId, ExchangeInfo,
        ExchangeOutcome, ExchangeResult, ExchangeSelector, Fetched, Lanes, Me, Merged, Neighbors,
        Parcel, PeerRoutes, ProcessAct, Question, QuestionId, Response, Routes, Snapshot, Timer,
    },
    membership::{JoinInfo, Manager, MembershipCounters, ViewCounters, Views},
    messaging::broadcast::{BroadcastCounters, BroadcastTree},
    types::{
        CloseReason, ClusterName, ConfigError, ConnectionId, Epoch, HandlerId, HandlerName, Host,
        Instance, JoinError, LabelId, LabelName, MessageId, Misbehaviour, OpenError, Random,
        Reference, Refusal, Seed, Serial, Tag, Target, Ticket,
    },
};

macro_rules! old_paths {
    ($($old:ident => $($($new:ident)::+),+;)*) => {$(
        #[deprecated(note = "the items have moved; see the crate's documentation")]
        #[doc(hidden)]
        pub mod $old {
            $(pub use crate::$($new)::+::*;)+
        }
    )*};
}

old_paths! {
    action => interface;
    behaviour => processes::behaviour;
    broadcast => messaging::broadcast;
    call => interface, processes::call, types;
    change => interface;
    command => interface;
    context => interface;
    delivery => messaging::delivery;
    error => types;
    event => interface;
    id => types;
    interposition => messaging::interposition;
    manager => membership;
    neighbors => interface;
    notification => interface;
    partitions => messaging;
    process => interface, processes, types;
    question => interface;
    random => types;
    relay => messaging::relay;
    snapshot => interface;
    spec => types;
    time => types;
    timers => interface;
}
