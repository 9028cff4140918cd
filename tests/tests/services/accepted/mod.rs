//! What a send has accepted arrives, or its sender is told.

mod acknowledged;
mod bounds;
mod broken_lanes;
mod dropped_casts;
mod floods;
mod groups;
mod handles;
mod ledger;
