//! The names that most services need: `use partisan_tokio::prelude::*;`.

#[doc(no_inline)]
pub use crate::behaviour::{AsyncContext, AsyncServer, Messages, Never, Protocol, spawn_blocking};
#[doc(no_inline)]
pub use crate::{
    Activation, Keyed, KeyedOptions, Node, NodeName, Settings, Subscriber, Topic, TopicEvent,
    self_describing,
};
#[cfg(feature = "service")]
#[doc(no_inline)]
pub use crate::{Service, ServiceOptions};
