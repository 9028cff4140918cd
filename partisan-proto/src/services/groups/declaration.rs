//! What the process runtime must know about groups.

use super::messages::{is_offer, meaning};
use super::{GROUP_SERVER, NAME_LOST};
use crate::processes::declaration::{Declaration, ServerName};
use crate::types::HandlerId;

/// The identifiers of `GROUP_HANDLER` and `NEWS_HANDLER`. They are written out because a constant
/// cannot hash a name. A test in `messaging/share.rs` compares them.
const HANDLERS: &[HandlerId] =
    &[HandlerId::from_u64(0xFEBF_3178_BF14_ECB4), HandlerId::from_u64(0xEF25_2CAF_D05F_51BE)];

pub(in crate::services) const DECLARATION: Declaration = Declaration {
    control_handlers: HANDLERS,
    is_application_message: is_offer,
    eviction_reason: Some(NAME_LOST),
    describe: meaning,
    ..Declaration::new(ServerName::Exact(GROUP_SERVER))
};
