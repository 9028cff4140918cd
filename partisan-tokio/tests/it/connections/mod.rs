//! The sessions between nodes, and their connections.

mod failure_detection;
mod protocol_violations;
mod unauthenticated;
