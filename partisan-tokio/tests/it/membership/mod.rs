//! Membership: how nodes find, join and leave a cluster, under each manager.

mod addresses;
mod canceled_joins;
#[cfg(feature = "dns")]
mod discovery;
mod managers;
mod recovery;
mod stored_state;
