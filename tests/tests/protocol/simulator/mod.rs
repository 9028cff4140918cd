//! The simulator itself: its faults, its determinism, and how it finds and reports a failure.

mod applications;
mod checkers;
mod determinism;
mod explore;
mod faults;
mod planted_protocol;
