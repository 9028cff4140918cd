//! Membership: how nodes find, join and leave a cluster, under each manager.

mod formation;
mod roster;
