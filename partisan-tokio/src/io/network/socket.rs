//! Socket options.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The longest keepalive time that the kernel accepts. It refuses a longer one, and then keeps its
/// default of two hours. Linux counts up to 32,767 s, and other systems at least 2³¹ ms.
const MAX_KEEPALIVE: Duration = if cfg!(any(target_os = "linux", target_os = "android")) {
    Duration::from_secs(32_767)
} else {
    Duration::from_secs(2_147_483)
};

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
    let probe = timeout.clamp(Duration::from_secs(1), MAX_KEEPALIVE);
    let keepalive =
        TcpKeepalive::new().with_time(probe).with_interval((probe / 3).max(Duration::from_secs(1)));
    if let Err(error) = socket.set_tcp_keepalive(&keepalive) {
        tracing::debug!(%error, "SO_KEEPALIVE refused");
    }
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_keepalive_time_is_clamped_to_what_the_kernel_accepts() {
        use super::*;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (wanted, set) in [(0, 1), (30, 30), (36_000, 32_767), (u64::MAX, 32_767)] {
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            prepare(&stream, Duration::from_secs(wanted));
            assert_eq!(SockRef::from(&stream).tcp_keepalive_time().unwrap().as_secs(), set);
        }
    }
}
