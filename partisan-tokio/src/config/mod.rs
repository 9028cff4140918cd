//! The settings of a node, the limits of the driver, and the files that hold them.

mod app;
pub(crate) mod complaint;
pub(crate) mod discovery;
pub(crate) mod driver;
pub(crate) mod environment;
pub(crate) mod file;
mod kubernetes;
pub(crate) mod layers;
mod leases;
pub(crate) mod literal;
pub(crate) mod secret;
pub(crate) mod settings;
pub(crate) mod shape;
pub(crate) mod unapplied;
mod warnings;
