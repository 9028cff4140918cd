//! Socket options.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Sets the options that every connection needs. An error is only logged, since the protocol has
/// its own keep-alive.
///
/// `TCP_USER_TIMEOUT` is not set, because it would also close a connection whose peer is alive but
/// has a full receive window.
pub(super) fn prepare(stream: &TcpStream, timeout: Duration) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "TCP_NODELAY refused");
    }
    let socket = SockRef::from(stream);
    let probe = timeout.max(Duration::from_secs(1));
    let keepalive =
        TcpKeepalive::new().with_time(probe).with_interval((probe / 3).max(Duration::from_secs(1)));
    if let Err(error) = socket.set_tcp_keepalive(&keepalive) {
        tracing::debug!(%error, "SO_KEEPALIVE refused");
    }
}
