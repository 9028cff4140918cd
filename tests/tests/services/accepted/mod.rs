//! What a send has accepted arrives, or its sender is told.

mod acknowledged;
mod broken_lanes;
mod groups;
mod handles;
