//! Writes to sockets without raising SIGPIPE.
//!
//! A write to a connection that its peer has closed raises that signal, which kills a host program
//! that does not ignore it, such as one in C. The standard library prevents that only for some
//! writes, and not for vectored ones.

use std::ffi::c_int;
use std::io::{self, IoSlice};

use socket2::SockRef;

#[cfg(all(unix, not(target_vendor = "apple")))]
const FLAGS: c_int = libc::MSG_NOSIGNAL;
/// Apple's systems have `SO_NOSIGPIPE`, which tokio sets on each socket. Windows has no such signal.
#[cfg(not(all(unix, not(target_vendor = "apple"))))]
const FLAGS: c_int = 0;

/// The kernel refuses a write with more slices than this (`IOV_MAX`).
const MAX_SLICES: usize = 1024;

/// Makes one system call, and returns how many bytes it has written.
#[inline]
pub(super) fn send(socket: &SockRef<'_>, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    socket.send_vectored_with_flags(&slices[..slices.len().min(MAX_SLICES)], FLAGS)
}

/// Writes all bytes to a Unix socket, whose own `write` raises the signal before Rust 1.90.
#[cfg(all(unix, feature = "service"))]
pub(crate) async fn send_all(stream: &tokio::net::UnixStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let write = || send(&stream.into(), &[IoSlice::new(bytes)]);
        let count = stream.async_io(tokio::io::Interest::WRITABLE, write).await?;
        bytes = &bytes[count..];
    }
    Ok(())
}
