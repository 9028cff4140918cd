//! The events that the core emits through `tracing`, if that feature is enabled.
//!
//! ```text
//! debug!(cx, "dial delayed", peer = node, delay = wait, reason = "backoff");
//! ```
//!
//! `debug!` records a decision with its reason, and `trace!` an input or output. `cx` is a `Context`
//! or an `ActorContext`, which supplies the field `node`. The target is the calling module, unless
//! the arguments begin with `target: TARGET,`.
//!
//! Each value must be a [`Field`], which payloads and borrowed strings are not. A
//! [`NodeId`](super::NodeId) appears as the node's name. Values are evaluated only if the event is
//! enabled, and cannot mutate anything, so a run is the same with any subscriber. With the feature
//! `std`, that holds even for one that panics.

mod field;
mod names;

pub(crate) use field::{Field, Text, Value, Variant};
pub use names::NodeNames;

use super::NodeId;

/// The context of an event: the node that emits it, and the names that it knows.
pub(crate) trait Scope {
    fn local_node(&self) -> NodeId;

    fn name_of(&self, node: NodeId) -> Option<super::NodeName>;
}

/// Whether any subscriber may want `debug` events. This costs one atomic load.
#[inline(always)]
pub(crate) fn is_enabled() -> bool {
    #[cfg(feature = "tracing")]
    {
        use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
        LevelFilter::DEBUG <= STATIC_MAX_LEVEL && LevelFilter::DEBUG <= LevelFilter::current()
    }
    #[cfg(not(feature = "tracing"))]
    false
}

/// Keeps the code of an event out of the function that emits it. A subscriber that panics loses
/// only the event, because a built-in server that it ended would leave its node half working.
#[cold]
#[inline(never)]
pub(crate) fn out_of_line(emit: impl Fn()) {
    super::panics::caught(emit);
}

macro_rules! event {
    ($level:ident, target: $target:expr, $cx:expr, $message:literal $(, $name:ident = $value:expr)* $(,)?) => {
        if $crate::types::log::is_enabled() {
            $crate::types::log::out_of_line(|| {
                let scope: &dyn $crate::types::log::Scope = &*$cx;
                #[cfg(feature = "tracing")]
                tracing::event!(
                    target: $target,
                    tracing::Level::$level,
                    node = $crate::types::log::Field::value(&scope.local_node(), scope).as_tracing(),
                    $($name = $crate::types::log::Field::value(&$value, scope).as_tracing(),)*
                    $message
                );
                // Never runs, but checks the types and keeps the arguments in use.
                #[cfg(not(feature = "tracing"))]
                let _ = ($target, scope.local_node(), $($crate::types::log::Field::value(&$value, scope),)*);
            });
        }
    };
    ($level:ident, $cx:expr, $($rest:tt)*) => {
        $crate::types::log::event!($level, target: module_path!(), $cx, $($rest)*)
    };
}

macro_rules! debug {
    ($($arguments:tt)*) => { $crate::types::log::event!(DEBUG, $($arguments)*) };
}

macro_rules! trace {
    ($($arguments:tt)*) => { $crate::types::log::event!(TRACE, $($arguments)*) };
}

pub(crate) use {debug, event, trace};
