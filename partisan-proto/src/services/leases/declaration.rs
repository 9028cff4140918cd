//! What the layers below must know about leases.

use super::LEASE_SERVER;
use crate::interface::declaration::{Declaration, ServerName};

pub(in crate::services) const DECLARATION: Declaration =
    Declaration { receives_votes: true, ..Declaration::new(ServerName::Exact(LEASE_SERVER)) };
