//! What the process runtime must know about topics.

use super::messages::is_server_message;
use super::{TOPIC_SERVER, meaning};
use crate::processes::declaration::{Declaration, ServerName};

pub(in crate::services) const DECLARATION: Declaration = Declaration {
    is_control_message: is_server_message,
    describe: meaning,
    ..Declaration::new(ServerName::Exact(TOPIC_SERVER))
};
