//! The files of a node, and the membership that it stores in them.

pub(crate) mod claim;
pub(crate) mod disk;
pub(crate) mod fence;
pub(crate) mod store;
pub(crate) mod worker;
pub(crate) mod writer;
