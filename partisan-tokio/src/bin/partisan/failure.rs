//! Failures of the program.

use partisan_tokio::{ServiceError, StartError};

/// The message to print, and the exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) text: String,
    pub(crate) code: u8,
}

impl Failure {
    /// An operation failed.
    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 1 }
    }

    /// The arguments or the settings file are invalid.
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 2 }
    }

    /// The node replied with an error.
    pub(crate) fn refused(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 3 }
    }

    /// No node answers at the control socket.
    pub(crate) fn no_reply(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 4 }
    }
}

/// If a command line flag can fix the error, the message names that flag.
impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        let nameless = "the node has no name; give --name NAME, set PARTISAN_NAME, or";
        let text = match &error {
            ServiceError::Start(StartError::NoName { path }) => {
                format!("{nameless} write `name = \"...\"` at the top of {}", path.display())
            }
            ServiceError::Start(StartError::Nameless) => {
                format!("{nameless} use a settings file that has one")
            }
            ServiceError::NoRole { server, client } => {
                format!("a node is a server or a client: give --tag {server} or --tag {client}")
            }
            ServiceError::Interrupted => String::new(),
            error => error.to_string(),
        };
        Self { text, code: error.exit_code() }
    }
}
