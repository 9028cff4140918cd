//! Why a service does not start.

use std::io::Write;
use std::path::PathBuf;
use std::{fmt, io};

use partisan_proto::Tag;
use thiserror::Error;

use crate::api::leases::LeaseError;
use crate::types::error::StartError;

/// Why a [`Service`](super::Service) does not start. `Debug` prints the message too, since `main` prints
/// its error in that way.
#[derive(Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// A mistake in the settings. The text says where it is, and what to write.
    #[error("{0}")]
    Settings(String),
    /// The node does not start.
    #[error("the node cannot start: {0}")]
    Start(StartError),
    /// A node of a client-server cluster has neither of the two tags, or both.
    #[error("a node is a server or a client: put either `{server}` or `{client}` into `tags`")]
    NoRole {
        /// The tag of servers.
        server: Tag,
        /// The tag of clients.
        client: Tag,
    },
    /// The application needs leases, and the settings name no voters.
    #[error(
        "the settings name no voters of leases; set `leases.voters` or PARTISAN_LEASES_VOTERS, or \
         `leases.single_node` for a node that stays alone"
    )]
    NoVoters,
    /// The lease server does not start.
    #[error(transparent)]
    Leases(LeaseError),
    /// The address in `http` cannot be used.
    #[error("cannot serve HTTP: {0}")]
    Http(StartError),
    /// Another node has this control socket.
    #[error("another node answers at {}; stop it, or choose another control socket", path.display())]
    ControlInUse {
        /// The socket.
        path: PathBuf,
    },
    /// The control socket cannot be made.
    #[error(
        "no control socket can be made at {}: {error}; choose a free path in a directory of yours \
         that exists, on a local disk",
        path.display()
    )]
    Control {
        /// The socket.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The operating system does not tell this process its signals.
    #[error("cannot watch for signals: {0}")]
    Signals(io::Error),
    /// The socket of systemd cannot be used.
    #[error("the socket in NOTIFY_SOCKET cannot be used: {0}")]
    ServiceManager(io::Error),
    /// SIGTERM or Ctrl-C came before the node had started.
    #[error("a signal has ended the start")]
    Interrupted,
}

impl ServiceError {
    /// The exit code of the program `partisan` for this error. It is 2 for wrong settings, where a restart
    /// does not help, and 0 after a signal. Otherwise it is 1: an address or a certificate that is missing
    /// at boot may be there a moment later.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Interrupted => 0,
            Self::Settings(_)
            | Self::NoRole { .. }
            | Self::NoVoters
            | Self::Start(
                StartError::NoName { .. }
                | StartError::Nameless
                | StartError::Config(_)
                | StartError::Spec(_)
                | StartError::IncompleteTls { .. }
                | StartError::Discovery(_),
            ) => 2,
            _ => 1,
        }
    }

    /// Prints the error to standard error, and ends the process with its [exit code](Self::exit_code). An error
    /// that `main` returns always gives 1, so systemd would restart a service with wrong settings forever.
    pub fn exit(&self) -> ! {
        // Standard error may be closed.
        _ = writeln!(io::stderr(), "error: {self}");
        std::process::exit(self.exit_code().into())
    }

    /// For an error of a step that reads no other files than those of secrets.
    pub(super) fn of_secret(error: StartError) -> Self {
        match error {
            StartError::SettingsFile { path, error } => Self::Settings(format!(
                "the secret file {} cannot be read: {error}",
                path.display()
            )),
            error => error.into(),
        }
    }
}

impl From<StartError> for ServiceError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Settings(error) => Self::Settings(error.message().trim().into()),
            StartError::SettingsFile { .. } | StartError::NoHome { .. } => {
                Self::Settings(error.to_string())
            }
            error => Self::Start(error),
        }
    }
}

impl fmt::Debug for ServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
