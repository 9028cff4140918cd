//! TCP sockets that [raise no SIGPIPE](super::send), and that the
//! [helper thread](crate::io::priority) can use while their runtime is too busy to poll them.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::send::send;
use crate::io::priority::or_on_helper_thread;

/// How much the helper thread reads at once. It must zero that much of the buffer for each attempt.
const MAX_DIRECT_READ: usize = 4 << 10;

/// A [`TcpStream`], or one half of it.
///
/// Tokio makes no system call until its runtime has seen that the socket is ready. The helper
/// thread makes the call anyway. At worst the runtime then reports a spurious readiness event,
/// which tokio tolerates.
#[derive(Debug)]
pub(crate) struct Tcp<S = TcpStream>(pub(crate) S);

impl<S: AsRef<TcpStream>> Tcp<S> {
    /// Like tokio's `poll_write_vectored`, whose `writev` raises SIGPIPE.
    #[inline]
    fn poll_send(&self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let stream = self.0.as_ref();
        loop {
            ready!(stream.poll_write_ready(cx))?;
            match stream.try_io(Interest::WRITABLE, || send(&stream.into(), slices)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    /// Makes a nonblocking system call. Returns `None` if it must be retried later.
    #[cold]
    fn call<T>(&self, call: impl FnOnce(SockRef<'_>) -> io::Result<T>) -> Option<io::Result<T>> {
        match call(SockRef::from(self.0.as_ref())) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                None
            }
            result => Some(result),
        }
    }
}

impl<S: AsRef<TcpStream> + AsyncRead + Unpin> AsyncRead for Tcp<S> {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.0).poll_read(cx, buffer);
        or_on_helper_thread(polled, cx, || {
            let into = buffer.initialize_unfilled_to(buffer.remaining().min(MAX_DIRECT_READ));
            let read = self.call(|socket| (&*socket).read(into))?;
            Some(read.map(|count| buffer.advance(count)))
        })
    }
}

impl<S: AsRef<TcpStream> + AsyncWrite + Unpin> AsyncWrite for Tcp<S> {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.0).poll_write(cx, bytes);
        or_on_helper_thread(polled, cx, || {
            self.call(|socket| send(&socket, &[IoSlice::new(bytes)]))
        })
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = self.poll_send(cx, slices);
        or_on_helper_thread(polled, cx, || self.call(|socket| send(&socket, slices)))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
