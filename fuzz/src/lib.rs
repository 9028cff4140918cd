//! The fuzz targets, one function each. A target takes the fuzzer's bytes, and panics if the
//! protocol violates an invariant.
//!
//! Ordinary tests call these functions, too, with the committed inputs ([`corpus`]). `fuzz/run`
//! looks for new inputs.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod admission;
mod arena;
mod broadcasts;
mod calls;
mod channels;
pub mod corpus;
mod deliveries;
mod discovery;
mod endpoint;
mod erlang;
mod events;
mod fingerprints;
mod handshake;
mod host;
mod messages;
mod monitors;
mod on_demand;
mod order;
mod overlay;
mod patterns;
mod processes;
mod references;
mod services;
mod settings;
pub mod statem;
mod steps;
mod stored_state;
mod watch;
mod wire;

use arbitrary::{Arbitrary, Unstructured};

pub use admission::admission;
pub use calls::calls;
pub use channels::channels;
pub use discovery::discovery;
pub use endpoint::{endpoint, tls};
pub use erlang::{erlang_machine, erlang_term};
pub use fingerprints::fingerprints;
pub use handshake::handshake;
pub use host::host;
pub use messages::messages;
pub use monitors::monitors;
pub use order::order;
pub use patterns::patterns;
pub use references::references;
pub use services::{partial_view, services};
pub use stored_state::stored_state;
pub use wire::{wire_decode, wire_round_trip};

/// A target's name, which also names its corpus, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: &[Target] = &[
    ("wire_decode", wire_decode),
    ("wire_round_trip", wire_round_trip),
    ("handshake", handshake),
    ("node", node),
    ("managers", managers),
    ("settings", settings),
    ("stored_state", stored_state),
    ("on_demand", on_demand),
    ("overlay", overlay),
    ("broadcasts", broadcasts),
    ("references", references),
    ("messages", messages),
    ("fingerprints", fingerprints),
    ("patterns", patterns),
    ("processes", processes),
    ("monitors", monitors),
    ("host", host),
    ("calls", calls),
    ("channels", channels),
    ("deliveries", deliveries),
    ("admission", admission),
    ("order", order),
    ("discovery", discovery),
    ("endpoint", endpoint),
    ("tls", tls),
    ("services", services),
    ("partial_view", partial_view),
    ("statem", statem::statem),
    ("erlang_term", erlang_term),
    ("erlang_machine", erlang_machine),
];

/// Two nodes on a network that the input controls, with forged events. Runs the input twice, and
/// both runs must have the same actions.
pub fn node(data: &[u8]) {
    let Ok(script) = arena::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = arena::run(&script);
    assert_eq!(first, arena::run(&script), "two runs of one script differ");
}

/// As [`node`], but with another manager than the full mesh. The first byte selects it.
pub fn managers(data: &[u8]) {
    let Some((which, script)) = data.split_first() else {
        return;
    };
    let Ok(script) = arena::Script::arbitrary(&mut Unstructured::new(script)) else {
        return;
    };
    let first = arena::run_managed(*which, &script);
    assert_eq!(first, arena::run_managed(*which, &script), "two runs of one script differ");
}

/// As [`managers`], and the input also sets the nodes' channels, lanes, addresses, timeouts and
/// incarnations.
pub fn settings(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok(settings) = settings::Settings::arbitrary(&mut data) else {
        return;
    };
    let Ok(script) = arena::Script::arbitrary(&mut data) else {
        return;
    };
    let first = arena::run_with(&settings, &script);
    assert_eq!(first, arena::run_with(&settings, &script), "two runs of one script differ");
}

/// Broadcasts between two connected nodes, with arbitrary input from peers and applications. Runs
/// the input twice, and both runs must have the same actions.
pub fn broadcasts(data: &[u8]) {
    let Ok(script) = broadcasts::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = broadcasts::run(&script);
    assert_eq!(first, broadcasts::run(&script), "two runs of one script differ");
}

/// Processes on two connected nodes, with arbitrary process requests and forged peer messages. Runs
/// the input twice, and both runs must have the same actions.
pub fn processes(data: &[u8]) {
    let Ok(script) = processes::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = processes::run(&script);
    assert_eq!(first, processes::run(&script), "two runs of one script differ");
}

/// Reliable and causal messages between two nodes whose connections break. Runs the input twice,
/// and both runs must have the same actions.
pub fn deliveries(data: &[u8]) {
    let Ok(script) = deliveries::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = deliveries::run(&script);
    assert_eq!(first, deliveries::run(&script), "two runs of one script differ");
}

/// Two nodes with sessions on demand, and forged on-demand messages. Runs the input twice, and both
/// runs must have the same actions.
pub fn on_demand(data: &[u8]) {
    let Ok(script) = on_demand::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = on_demand::run(&script);
    assert_eq!(first, on_demand::run(&script), "two runs of one script differ");
}

/// Three overlays on a hostile transport. Runs the input twice, and both runs must have the same
/// outputs.
pub fn overlay(data: &[u8]) {
    let Ok(script) = overlay::Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    let first = overlay::run(&script);
    assert_eq!(first, overlay::run(&script), "two runs of one script differ");
}
