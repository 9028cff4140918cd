//! What the layers below must know about topics.

use super::TOPIC_SERVER;
use super::messages::is_server_message;
use super::record::{is_publication, is_record};
use crate::interface::declaration::{Declaration, ServerName};

pub(in crate::services) const DECLARATION: Declaration = Declaration {
    is_control_message: is_server_message,
    is_publication,
    is_own_publication: is_record,
    ..Declaration::new(ServerName::Exact(TOPIC_SERVER))
};
