//! An actor that sends and receives streams.

use partisan_proto::Duration;
use partisan_proto::interface::Lane;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, OutgoingStream, Piece, Progress, opening_header,
};
use partisan_proto::processes::{Actor, ActorContext, Input};

use super::servers::named;

pub(super) const NAME: &str = "streamer";

/// Opens a stream on a message. The first byte selects the node, and the length the piece count.
#[derive(Debug, Default)]
pub(super) struct Streamer {
    /// The stream, and the number of pieces left to send.
    outgoing: Option<(OutgoingStream, usize)>,
    incoming: Option<IncomingStream>,
}

impl Actor for Streamer {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match self.incoming.as_mut().and_then(|stream| stream.handle(cx, &input)) {
            Some(Arrival::Piece(_, receipt)) => return receipt.give(cx),
            Some(Arrival::End(receipt)) => {
                self.incoming = None;
                return receipt.give(cx);
            }
            Some(Arrival::Lost(_)) => return self.incoming = None,
            Some(Arrival::Refused) => return,
            None => {}
        }
        match input {
            Input::Message { payload, .. } if self.outgoing.is_none() && !payload.is_empty() => {
                let listener = named(payload[0] & 1 == 1, NAME);
                let timeout = Some(Duration::from_secs(1));
                let stream = OutgoingStream::open(cx, listener, b"", Lane::default(), timeout);
                self.outgoing = Some((stream, payload.len() % 32));
            }
            Input::Request { reply_to, payload } if opening_header(&payload).is_some() => {
                self.incoming = Some(IncomingStream::accept(cx, reply_to));
            }
            Input::Signal(signal) => {
                let Some((stream, left)) = &mut self.outgoing else { return };
                if stream.handle(cx, &signal).is_some_and(|it| it != Progress::Continues) {
                    return self.outgoing = None;
                }
                while stream.room() > 0 {
                    let mut piece = Piece::default();
                    piece.add(&[7; 100][..if *left > 0 { 100 } else { 0 }]);
                    *left = left.saturating_sub(1);
                    assert!(stream.send(cx, piece).is_ok(), "there is room");
                }
            }
            _ => {}
        }
    }
}
