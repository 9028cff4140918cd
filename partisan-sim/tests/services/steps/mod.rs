//! The effects of one step of an actor, and its end.
