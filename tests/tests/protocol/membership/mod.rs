//! Membership: how nodes find, join and leave a cluster, under each manager.

mod addresses;
mod client_server;
mod discovery;
mod driver_events;
mod events;
mod eviction;
mod hyparview;
mod joins;
mod recovery;
mod scamp;
mod static_lists;
mod stored_state;
