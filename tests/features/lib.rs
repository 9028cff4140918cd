//! Gives the dependencies the same cargo features, whichever crate is tested.
//!
//! Cargo enables only the features that the selected packages ask for, and builds a crate again if any
//! crate below it has other features. So `cargo test -p CRATE` would build its own copy of the core for
//! each crate. This crate is a development dependency of all others, and its manifest asks
//! for every feature that one of them needs.
//!
//! It also has what the tests of all crates need in order to pass on any machine.

mod machine;

pub use machine::{raise_open_file_limit, skip_test, socket_dir, write_private};
