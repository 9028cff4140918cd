//! The Unix socket that serves `partisan ctl`, with one JSON request or reply per line.

#[cfg(not(unix))]
use std::path::Path;

use super::Host;
use crate::service::ServiceError;

#[cfg(unix)]
pub(crate) use unix::Control;

#[cfg(unix)]
mod unix {
    use std::fs::{self, Permissions};
    use std::io::{self, ErrorKind};
    use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
    use std::path::{Path, PathBuf};
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
    use tokio::net::{UnixListener, UnixStream};
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;

    use super::{Host, ServiceError};
    use crate::io::network::send::send_all;
    use crate::service::control::monitor::monitor;
    use crate::service::control::perform::perform;
    use crate::service::control::requests::{MAX_REQUEST_SIZE, Reply, Request};
    use crate::service::control::socket_path::SocketPath;

    /// How many clients are served at a time. Others wait.
    const MAX_CLIENTS: usize = 16;
    /// How many of them may monitor events. The lower limit leaves slots for ordinary requests.
    const MAX_MONITORS: usize = 8;
    /// How long a client may take to write a request or to read a reply.
    const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
    /// The backoff after a failed accept, which usually means that there are no free file
    /// descriptors.
    const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

    /// The control socket. It is removed when this is dropped.
    #[derive(Debug)]
    pub(crate) struct Control {
        path: PathBuf,
        /// The device and inode numbers of the socket file.
        identity: (u64, u64),
        task: JoinHandle<()>,
    }

    impl Control {
        /// Creates the socket and serves clients there.
        pub(crate) fn open(path: &Path, host: Host) -> Result<Self, ServiceError> {
            check_path_is_free(path)?;
            let failed = |error| ServiceError::Control { path: path.into(), error };
            let listener = bind(path).map_err(failed)?;
            let identity = identity(path).map_err(failed)?;
            let task = tokio::spawn(serve(listener, host));
            let control = Self { path: path.to_owned(), identity, task };
            // Test the socket, because some shared file systems create sockets that cannot be used.
            connect(path).map_err(failed)?;
            Ok(control)
        }
    }

    impl Drop for Control {
        fn drop(&mut self) {
            self.task.abort();
            // Check the inode first, because another node may have replaced the socket meanwhile.
            if identity(&self.path).is_ok_and(|found| found == self.identity) {
                let _ = fs::remove_file(&self.path);
            }
        }
    }

    fn connect(path: &Path) -> io::Result<()> {
        std::os::unix::net::UnixStream::connect(SocketPath::new(path)?.get()).map(drop)
    }

    fn identity(path: &Path) -> io::Result<(u64, u64)> {
        fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
    }

    /// Checks that the path is free, or holds only a socket without a listener.
    fn check_path_is_free(path: &Path) -> Result<(), ServiceError> {
        let Ok(found) = fs::symlink_metadata(path) else {
            return Ok(());
        };
        if !found.file_type().is_socket() {
            let advice = "choose another path for the control socket";
            let text = format!("{} exists and is not a socket; {advice}", path.display());
            return Err(ServiceError::Settings(text));
        }
        match connect(path) {
            Ok(()) => Err(ServiceError::ControlInUse { path: path.into() }),
            // Nothing listens, so the socket is stale and can be replaced.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) =>
            {
                Ok(())
            }
            Err(error) => Err(ServiceError::Control { path: path.into(), error }),
        }
    }

    /// Creates the socket in a private directory and then moves it to `path`, so that other users
    /// cannot connect before its permissions are set.
    ///
    /// The directory has a random name. A name based on the PID would collide, because in
    /// containers every node has PID 1, and a killed node leaves its directory behind.
    fn bind(path: &Path) -> io::Result<UnixListener> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or_else(|| Path::new("."));
        let private = tempfile::Builder::new()
            .prefix(".partisan-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let inner = private.path().join("s");
        let listener = UnixListener::bind(SocketPath::new(&inner)?.get())?;
        fs::set_permissions(&inner, Permissions::from_mode(0o600))?;
        fs::rename(&inner, path)?;
        Ok(listener)
    }

    async fn serve(listener: UnixListener, host: Host) {
        let permits = Arc::new(Semaphore::new(MAX_CLIENTS));
        let monitors = Arc::new(Semaphore::new(MAX_MONITORS));
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                return;
            };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let host = host.clone();
                    let monitors = Arc::clone(&monitors);
                    tokio::spawn(async move {
                        // An error means that the client is gone and needs no reply.
                        let _ = serve_client(stream, &host, &monitors).await;
                        drop(permit);
                    });
                }
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            }
        }
    }

    async fn serve_client(stream: UnixStream, host: &Host, monitors: &Semaphore) -> io::Result<()> {
        let (reader, writer) = stream.into_split();
        let socket = writer.as_ref();
        let mut reader = BufReader::new(reader);
        loop {
            let mut line = Vec::new();
            let mut bounded = (&mut reader).take(MAX_REQUEST_SIZE as u64 + 1);
            let read = bounded.read_until(b'\n', &mut line);
            if tokio::time::timeout(CLIENT_TIMEOUT, read).await?? == 0 {
                return Ok(());
            }

            // A line without a newline has exceeded the size limit, or the client has closed early.
            let is_complete = line.last() == Some(&b'\n');
            let mut should_stop = false;
            let reply = if is_complete {
                match serde_json::from_slice(&line) {
                    Ok(Request::Monitor) => match monitors.try_acquire() {
                        Ok(_permit) => return monitor(&host.node, &mut reader, socket).await,
                        Err(_) => Reply::Error(format!(
                            "{MAX_MONITORS} clients already monitor this node; close one of them"
                        )),
                    },
                    Ok(request) => {
                        should_stop = matches!(request, Request::Shutdown | Request::Retire);
                        perform(host, request).await
                    }
                    Err(error) => Reply::Error(format!("that is no request: {error}")),
                }
            } else {
                let max = MAX_REQUEST_SIZE;
                Reply::Error(format!("a request is one line of at most {max} bytes"))
            };

            let mut response = serde_json::to_vec(&reply)?;
            response.push(b'\n');
            let written = tokio::time::timeout(CLIENT_TIMEOUT, send_all(socket, &response)).await;

            // Stop after the reply, even if the client has not waited for it.
            if should_stop {
                host.stop.cancel();
            }
            written??;
            if !is_complete {
                // Close the connection, because the rest of the line would look like a request.
                return Ok(());
            }
        }
    }
}

/// A placeholder for systems without Unix sockets.
#[cfg(not(unix))]
#[derive(Debug)]
pub(crate) struct Control;

#[cfg(not(unix))]
impl Control {
    pub(crate) fn open(_: &Path, _: Host) -> Result<Self, ServiceError> {
        Err(ServiceError::Settings(
            "control sockets need a Unix system; leave `control` out".into(),
        ))
    }
}
