//! What a send has accepted arrives, or its sender is told.

mod acknowledged;
mod groups;
mod handles;
