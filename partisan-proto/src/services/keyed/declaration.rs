//! What the layers below must know about keyed servers.

use super::host_list::HOST_HANDLER;
use super::{KEYED_PREFIX, is_check, is_question};
use crate::interface::declaration::{Declaration, ServerName};

pub(in crate::services) const DECLARATION: Declaration = Declaration {
    is_reserved_lease: is_shard,
    on_demand_handlers: &[HOST_HANDLER],
    is_control_request: is_question,
    is_internal_timer: is_check,
    hands_over: true,
    needs_sessions_on_demand: true,
    ..Declaration::new(ServerName::Prefix(KEYED_PREFIX))
};

/// Whether a name looks like that of a shard's lease, such as `partisan-keyed-rooms-007`.
fn is_shard(name: &str) -> bool {
    let parts = name.strip_prefix(KEYED_PREFIX).and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(_, shard)| shard.len() == 3 && shard.parse::<u8>().is_ok())
}
