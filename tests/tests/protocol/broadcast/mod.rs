//! Broadcasts to all nodes of a cluster.

mod catch_up;
mod checkers;
mod tree_checker;
