//! What the process runtime must know about leases.

use super::LEASE_SERVER;
use crate::processes::declaration::{Declaration, ServerName};

pub(in crate::services) const DECLARATION: Declaration =
    Declaration { receives_votes: true, ..Declaration::new(ServerName::Exact(LEASE_SERVER)) };
