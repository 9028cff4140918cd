//! The types with which a node communicates. With the driver: [`Event`], [`Command`], [`Action`],
//! [`Notification`] and [`Question`]. Between the node's components: [`Context`] and [`Change`].

mod action;
mod alias;
mod call;
pub(crate) mod call_counters;
mod change;
mod command;
pub(crate) mod context;
pub(crate) mod declaration;
mod describe;
mod environment;
mod event;
pub(crate) mod held;
pub(crate) mod load;
mod log;
pub(crate) mod marked;
mod neighbors;
pub(crate) mod notification;
pub(crate) mod on_demand;
pub(crate) mod oversize;
pub(crate) mod process;
mod question;
pub(crate) mod room;
mod routes;
pub(crate) mod sender;
mod snapshot;
mod spread;
#[cfg(test)]
pub(crate) mod testing;
mod timers;
mod transport;

pub use action::{Action, Answer, Delivery, Outbox};
pub use alias::{Alias, AliasUntil, MonitorOptions};
pub use call::{Call, Request, Servant, Server};
pub use change::{Change, ContactId, Parcel};
pub use command::{Broadcast, Command, Contact, ExchangeSelector, Send, SendReliable};
pub use context::{Context, Me};
pub(crate) use environment::Environment;
pub use event::{Event, TlsBinding};
pub use neighbors::Neighbors;
pub use notification::{
    DialError, ExchangeOutcome, LaneFault, LeaseLoss, LeaseStatus, Notification,
};
pub(crate) use on_demand::{OnDemandChange, Peer, Step};
pub(crate) use process::ReachNews;
pub use process::{Lane, NodeFilter, ProcessAct, ProcessInfo, Signal, SpawnOptions};
pub use question::{
    ExchangeId, ExchangeInfo, ExchangeResult, Fetched, Merged, Question, QuestionId, Response,
};
pub(crate) use routes::Gate;
pub use routes::{Lanes, PeerRoutes, Routes};
pub use snapshot::Snapshot;
pub(crate) use spread::Dissemination;
pub use timers::{BroadcastTimer, Timer, Timers};

pub(crate) use transport::{RelayTransport, SEND_QUEUE_BYTES, Transport};
pub(crate) use {
    context::Receivers,
    held::HeldSenders,
    room::{Room, Share, SubscriberState},
};
