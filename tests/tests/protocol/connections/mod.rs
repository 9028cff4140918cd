//! The sessions between nodes, and their connections.

mod control_messages;
mod failure_detection;
mod releases;
mod resets;
