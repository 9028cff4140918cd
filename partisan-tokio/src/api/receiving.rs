//! [`Stream`] implementations that wrap a receiver's async receive method.
//!
//! Each poll can create a new future, because these methods are cancel safe and the waker stays
//! registered with the queue when their future is dropped.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use futures_util::Stream;

use super::calls::{RequestCollection, RequestError};
use super::process::{Input, NodeChange, NodeMonitor, Process};
use super::streams::{StreamListener, StreamReader};
use crate::driver::messaging::mailbox::{Mailbox, Message};

macro_rules! streams {
    ($($receiver:ident::$method:ident -> $item:ty;)*) => {$(
        impl Stream for $receiver {
            type Item = $item;

            fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<$item>> {
                pin!(Self::$method(self.get_mut())).poll(cx)
            }
        }
    )*};
}

streams! {
    Mailbox::recv -> Message;
    Process::receive -> Input;
    NodeMonitor::recv -> NodeChange;
    StreamListener::accept -> StreamReader;
}

/// The stream ends whenever the collection is empty.
impl<L: Unpin, R> Stream for RequestCollection<L, R> {
    type Item = (L, Result<R, RequestError>);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        pin!(Self::recv(self.get_mut())).poll(cx)
    }
}
