//! Membership: how nodes find, join and leave a cluster, under each manager.

mod concurrent_joins;
pub(crate) mod custom_overlay;
mod discovery;
mod formation;
mod full_mesh;
mod hyparview;
mod joins;
mod leave;
mod managers;
mod partitions;
mod removal;
