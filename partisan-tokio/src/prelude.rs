//! The names that most services need: `use partisan_tokio::prelude::*;`.

#[doc(no_inline)]
pub use crate::behaviour::{AsyncContext, AsyncServer, Protocol};
#[doc(no_inline)]
pub use crate::{
    Activation, Keyed, KeyedOptions, Node, NodeName, SelfDescribing, Settings, Subscriber, Topic,
    TopicEvent,
};
#[cfg(feature = "service")]
#[doc(no_inline)]
pub use crate::{Service, ServiceOptions};
