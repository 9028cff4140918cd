//! What a send has accepted arrives, or its sender is told.

mod groups;
mod handles;
