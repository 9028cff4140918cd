//! Deprecated module paths, re-exported for backward compatibility.

#[deprecated(note = "moved to `showcase`")]
#[doc(hidden)]
pub use crate::showcase::{applications, paper};

macro_rules! old_paths {
    ($($old:ident => $($new:ident)::+;)*) => {$(
        #[deprecated(note = "moved into `network`, `run` or `world`")]
        #[doc(hidden)]
        pub mod $old {
            pub use crate::$($new)::+::*;
        }
    )*};
}

old_paths! {
    fault => run::fault;
    latency => network::latency;
    node_host => world::node_host;
    processes => world::process_host;
    queue => world::queue;
    rules => network::rules;
    shrink => run::shrink;
    sparse => run::sparse;
    store => world::store;
    story => run::story;
    trace => world::trace;
    workload => run::workload;
}
