//! What all benchmarks share: the command line, nodes, rounds and their statistics, and tables.
//!
//! Each benchmark includes this module by `#[path]`. The folder has no `main.rs`, because cargo
//! would treat that as another benchmark.
#![allow(dead_code, unused_imports, reason = "each benchmark uses only a part of the harness")]

mod arguments;
mod nodes;
mod rounds;
mod table;
pub(crate) mod usage;

pub(crate) use arguments::Arguments;
pub(crate) use nodes::{TIMEOUT, await_peers, join, node_name, run_on, runtime, start_node};
pub(crate) use rounds::{Latency, Plan, Rounds, repeat_until};
pub(crate) use table::{Table, figure, text};
