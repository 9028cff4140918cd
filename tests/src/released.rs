//! The examples in the documentation of the releases, which must still compile and run.
//!
//! The files never change. An example that fails here means that a user's program breaks.
//! Those in `released/programs` come from the history, so they need `.ci/released`.

/// The examples of the README of 0.1.0.
#[doc = include_str!("../released/programs/0.1.0/README.md")]
pub struct Readme;

/// The examples of its guide for newcomers.
#[doc = include_str!("../released/newcomers.md")]
pub struct Newcomers;

/// The examples in its reference documentation of all three crates.
#[doc = include_str!("../released/reference.md")]
pub struct Reference;

/// The examples in all documentation of 0.1.1, if they differ from those above.
#[doc = include_str!("../released/6578cbd/snippets.md")]
pub struct V0_1_1;

/// The examples in all documentation of 0.1.2, if they differ from those above.
#[doc = include_str!("../released/3029a68/snippets.md")]
pub struct V0_1_2;

/// The examples in all documentation of 0.1.3, if they differ from those above.
#[doc = include_str!("../released/c93ad33/snippets.md")]
pub struct V0_1_3;

/// The examples in all documentation of 0.1.4, if they differ from those above.
#[doc = include_str!("../released/178ec70/snippets.md")]
pub struct V0_1_4;

/// The examples in all documentation of 0.1.5, if they differ from those above.
#[doc = include_str!("../released/programs/0.1.5/snippets.md")]
pub struct V0_1_5;

/// The examples in all documentation of 0.1.6, if they differ from those above.
#[doc = include_str!("../released/programs/0.1.6/snippets.md")]
pub struct V0_1_6;

/// The examples in all documentation of 0.1.7, if they differ from those above.
#[cfg(feature = "released-programs")]
#[doc = include_str!("../released/programs/0.1.7/snippets.md")]
pub struct V0_1_7;

/// The examples in all documentation of 0.1.8, if they differ from those above.
#[cfg(feature = "released-programs")]
#[doc = include_str!("../released/programs/0.1.8/snippets.md")]
pub struct V0_1_8;

/// The examples in all documentation of 0.1.9, if they differ from those above.
#[cfg(feature = "released-programs")]
#[doc = include_str!("../released/programs/0.1.9/snippets.md")]
pub struct V0_1_9;

/// The examples in all documentation of 0.1.10, if they differ from those above.
#[cfg(feature = "released-programs")]
#[doc = include_str!("../released/programs/0.1.10/snippets.md")]
pub struct V0_1_10;

/// The examples in all documentation of 0.1.11, if they differ from those above.
#[cfg(feature = "released-programs")]
#[doc = include_str!("../released/programs/0.1.11/snippets.md")]
pub struct V0_1_11;
