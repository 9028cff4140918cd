//! What a send has accepted arrives, or its sender is told.

mod acknowledged;
mod bounds;
mod broken_lanes;
mod floods;
mod groups;
mod handles;
