//! What the layers below must know about groups.

use super::messages::is_offer;
use super::{GROUP_HANDLER, GROUP_SERVER, NAME_LOST, NEWS_HANDLER};
use crate::interface::declaration::{Declaration, ServerName};
use crate::types::HandlerId;

/// The identifiers of `GROUP_HANDLER` and `NEWS_HANDLER`. They are written out because a constant
/// cannot hash a name. A test in `messaging/share.rs` compares them.
const HANDLERS: &[HandlerId] =
    &[HandlerId::from_u64(0xFEBF_3178_BF14_ECB4), HandlerId::from_u64(0xEF25_2CAF_D05F_51BE)];

pub(in crate::services) const DECLARATION: Declaration = Declaration {
    handlers: &[GROUP_HANDLER, NEWS_HANDLER],
    control_handlers: HANDLERS,
    is_application_message: is_offer,
    eviction_reason: Some(NAME_LOST),
    ..Declaration::new(ServerName::Exact(GROUP_SERVER))
};
