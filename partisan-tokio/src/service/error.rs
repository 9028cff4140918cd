//! The errors that prevent a service from starting.

use std::io::Write;
use std::path::PathBuf;
use std::{fmt, io};

use partisan_proto::types::Tag;
use thiserror::Error;

use crate::api::leases::LeaseError;
use crate::types::error::StartError;

/// Why a [`Service`](super::Service) failed to start. `Debug` prints the same message as `Display`,
/// because an error returned from `main` is printed with `Debug`.
#[derive(Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The settings are invalid. The text says where the mistake is and how to fix it.
    #[error("{0}")]
    Settings(String),
    /// The node failed to start.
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
    /// The lease server failed to start.
    #[error(transparent)]
    Leases(LeaseError),
    /// The address in `http` cannot be used.
    #[error("cannot serve HTTP: {0}")]
    Http(StartError),
    /// Another node is already listening on this control socket.
    #[error("another node answers at {}; stop it, or choose another control socket", path.display())]
    ControlInUse {
        /// The socket.
        path: PathBuf,
    },
    /// The control socket cannot be created.
    #[error(
        "cannot create the control socket at {}: {error}; choose a free path in a directory of yours \
         that exists, on a local disk",
        path.display()
    )]
    Control {
        /// The socket.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The signal handlers cannot be installed.
    #[error("cannot watch for signals: {0}")]
    Signals(io::Error),
    /// The systemd notification socket cannot be used.
    #[error("the socket in NOTIFY_SOCKET cannot be used: {0}")]
    ServiceManager(io::Error),
    /// SIGTERM or Ctrl-C came before the node had started.
    #[error("startup was interrupted by a signal")]
    Interrupted,
}

impl ServiceError {
    /// The exit code that the `partisan` command uses for this error. It is 2 for invalid settings,
    /// where a restart does not help, and 0 after a signal. Otherwise it is 1, because an address
    /// or a certificate that is missing at boot may be available a moment later.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Interrupted => 0,
            Self::Settings(_)
            | Self::NoRole { .. }
            | Self::NoVoters
            | Self::Leases(LeaseError::NoStateDir)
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

    /// Prints the error to standard error, and exits with its [exit code](Self::exit_code).
    /// Returning the error from `main` always exits with 1, so systemd would restart a
    /// misconfigured service forever.
    pub fn exit(&self) -> ! {
        // Standard error may be closed.
        _ = writeln!(io::stderr(), "error: {self}");
        std::process::exit(self.exit_code().into())
    }

    /// Converts an error from a step that reads only secret files, so that a file error says so.
    pub(super) fn from_secret_file(error: StartError) -> Self {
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
