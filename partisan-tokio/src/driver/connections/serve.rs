//! The task of one connection, from its opening to its end.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use partisan_proto::CloseReason;
use partisan_proto::connections::tls::Greeting;
use partisan_proto::types::TlsError;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::reader::Reader;
use super::writer::Writer;
use super::{Connection, Driver, Phase, certified};
use crate::driver::event_loop::LoopEvent;
use crate::io::network::stream::Stream;
use crate::io::tls::{Encrypted, close_reason};

/// Why a connection stopped running.
enum End {
    /// The event loop asked for the end, so it need not be told.
    Requested(Phase),
    ReadFailed(CloseReason),
    WriteFailed,
    /// The hellos are exchanged, and the connection turns to TLS.
    Greeted,
}

/// Serves a connection until its end. The event loop is told, unless it asked for the end.
pub(crate) async fn serve(connection: Arc<Connection>, stream: Stream, driver: Arc<Driver>) {
    // Marks the connection as ended also when this task is aborted, so that waiting tasks learn of
    // it.
    let guard = FinishOnDrop(connection);
    let connection = &guard.0;
    let _counted = driver.traffic.count(connection);
    if let Ended::For(reason) = run_plain_then_encrypted(connection, stream, &driver).await {
        fail(connection, reason, &driver).await;
    }
}

async fn run_plain_then_encrypted(
    connection: &Arc<Connection>,
    mut stream: Stream,
    driver: &Arc<Driver>,
) -> Ended {
    let mut reader = Reader::new(stream.prefers_aligned_reads());
    let mut writer = Writer::default();
    match run(connection, stream.split(), (&mut reader, &mut writer), driver).await {
        Ended::Greeted => {}
        ended => return ended,
    }
    let stream = match secure(connection, stream, (&mut reader, &mut writer), driver).await {
        Ok(stream) => stream,
        Err(ended) => return ended,
    };
    match run(connection, tokio::io::split(stream), (&mut reader, &mut writer), driver).await {
        // A second hello.
        Ended::Greeted => Ended::For(CloseReason::Tls(TlsError::Corrupt)),
        ended => ended,
    }
}

/// Ends a connection, and tells the event loop why.
pub(super) async fn fail(connection: &Connection, reason: CloseReason, driver: &Driver) {
    connection.end(false);
    let closed = LoopEvent::Closed { connection: connection.id, reason };
    // This fails when the event loop has ended; then no task needs the result.
    let _ = driver.events.send(closed).await;
}

/// What became of a connection.
enum Ended {
    /// The event loop asked for the end.
    OnRequest,
    For(CloseReason),
    /// The connection turns to TLS.
    Greeted,
}

/// Reads and writes until the connection ends or turns to TLS.
async fn run(
    connection: &Arc<Connection>,
    (mut from, mut to): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    (reader, writer): (&mut Reader, &mut Writer),
    driver: &Arc<Driver>,
) -> Ended {
    // None of the three ends in ordinary work, so each is polled every time, whatever the order.
    let end = tokio::select! {
        biased;
        phase = closing(connection) => End::Requested(phase),
        written = writer.run(connection, &mut to, driver) => match written {
            Ok(()) => End::Greeted,
            Err(_) => End::WriteFailed,
        },
        read = reader.run(connection, &mut from, driver) => match read {
            Ok(()) => End::Greeted,
            Err(reason) => End::ReadFailed(reason),
        },
    };
    // A reader that finds the gate closed may end before this task sees the request to close.
    let end = match connection.present_phase() {
        Phase::Running => end,
        requested => End::Requested(requested),
    };
    match end {
        End::Requested(Phase::Flushing) => {
            let flush = async {
                if writer.flush(connection, &mut to).await.is_ok() {
                    let _ = to.shutdown().await;
                }
            };
            let linger = async {
                if connection.can_linger(driver.limits.accept_backlog) {
                    reader.discard(&mut from).await;
                }
            };
            let both = async { tokio::join!(flush, linger) };
            let _ = timeout(driver.limits.flush_deadline, both).await;
            Ended::OnRequest
        }
        End::Requested(_) => Ended::OnRequest,
        End::ReadFailed(reason) => Ended::For(reason),
        End::Greeted => Ended::Greeted,
        End::WriteFailed => {
            // What the peer sent before the connection broke may contain the reason.
            let rest = reader.run(connection, &mut from, driver);
            let deadline = driver.limits.flush_deadline;
            tokio::select! {
                biased;
                _ = closing(connection) => Ended::OnRequest,
                rest = timeout(deadline, rest) => match rest {
                    Ok(Err(reason @ (CloseReason::Malformed(_) | CloseReason::Tls(_)))) => {
                        Ended::For(reason)
                    }
                    _ => Ended::For(CloseReason::Broken),
                },
            }
        }
    }
}

/// Turns the connection to TLS after the hellos, and tells the core.
async fn secure(
    connection: &Arc<Connection>,
    stream: Stream,
    (reader, writer): (&mut Reader, &mut Writer),
    driver: &Arc<Driver>,
) -> Result<Encrypted, Ended> {
    let theirs = reader.take_greeting().map_err(Ended::For)?;
    // Only a node with this part offers TLS.
    let (Some(tls), Some(ours)) = (&driver.tls, writer.hello.take()) else {
        return Err(Ended::For(CloseReason::Tls(TlsError::Corrupt)));
    };
    let dialled = connection.id.is_dialled();
    let greeting = Greeting::new(&ours, &theirs);
    let secured = async {
        match dialled {
            true => tls.connect(stream, Some(&greeting)).await,
            false => tls.accept(stream, Some(&greeting)).await,
        }
    };
    let (stream, session) = tokio::select! {
        biased;
        _ = closing(connection) => return Err(Ended::OnRequest),
        secured = secured => secured.map_err(|error| Ended::For(close_reason(&error)))?,
    };
    connection.encrypted.store(true, Ordering::Relaxed);
    let secured = LoopEvent::Secured { connection: connection.id, binding: session.binding };
    reader.renewals = certified::watch(connection, session, driver);
    driver.events.send(secured).await.map_err(|_| Ended::OnRequest)?;
    if dialled {
        reader.resume(connection, theirs, driver).await.map_err(Ended::For)?;
    }
    Ok(stream)
}

/// Waits until the connection has to end. This is polled very often, so it leaves its waker only once: all
/// polls must come from the same task.
async fn closing(connection: &Connection) -> Phase {
    let mut phase = connection.phase();
    let mut change = pin!(phase.wait_for(|phase| *phase != Phase::Running));
    let mut has_waker = false;
    poll_fn(|context| {
        if mem::replace(&mut has_waker, true) && connection.present_phase() == Phase::Running {
            return Poll::Pending;
        }
        // This cannot fail: the connection holds the sender.
        change.as_mut().poll(context).map(|phase| phase.map_or(Phase::Dropping, |phase| *phase))
    })
    .await
}

struct FinishOnDrop(Arc<Connection>);

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        self.0.finished();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::driver::DriverConfig;
    use crate::driver::connections::{Admit, MAX_IN_RUNS, Outgoing, PeerLane, Terms};
    use crate::driver::messaging::interception::Interception;
    use crate::driver::messaging::mailboxes::Mailboxes;
    use partisan_proto::messaging::interposition::{Passing, Verdict};
    use partisan_proto::wire::{self, Accept, ControlMessage, Decoded, Frame, ReliableHeader};
    use partisan_proto::{ChannelId, ConnectionId, Epoch, NodeId};
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    struct Served {
        connection: Arc<Connection>,
        peer: TcpStream,
        mailboxes: Arc<Mailboxes>,
        interception: Arc<Interception>,
        events: mpsc::Receiver<LoopEvent>,
        task: tokio::task::JoinHandle<()>,
    }

    async fn served() -> Served {
        let config = DriverConfig { mailbox_messages: 1, ..DriverConfig::default() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (peer, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let id = ConnectionId::accepted(1);
        let connection = Arc::new(Connection::new(id, &config, None));
        let (driver, events) = Driver::without_loop(config);
        let mailboxes = Arc::clone(&driver.mailboxes);
        let accepted = Stream::Tcp(accepted.unwrap().0);
        let interception = Arc::clone(&driver.interception);
        let task = serve(Arc::clone(&connection), accepted, driver);
        Served {
            connection,
            peer: peer.unwrap(),
            mailboxes,
            interception,
            events,
            task: tokio::spawn(task),
        }
    }

    fn lane() -> PeerLane {
        PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT)
    }

    fn establish(connection: &Connection) {
        connection.assign(lane(), Terms { max_frame: 1 << 20, compressed: false });
        connection.open();
    }

    fn message(text: &'static str) -> Frame {
        Frame::App {
            destination: wire::Destination::Inbox,
            payload: bytes::Bytes::from_static(text.as_bytes()),
        }
    }

    fn encoded(frames: &[Frame]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            wire::encode(frame, &mut bytes);
        }
        bytes
    }

    #[tokio::test]
    async fn no_message_is_delivered_after_the_end_even_if_the_reader_was_waiting_for_room() {
        let mut all = served().await;
        let mut inbox = all.mailboxes.inbox().unwrap();
        establish(&all.connection);
        let bytes = encoded(&[message("1"), message("2"), message("3")]);
        all.peer.write_all(&bytes).await.unwrap();
        assert_eq!(inbox.recv().await.unwrap().payload, "1");
        assert_eq!(inbox.recv().await.unwrap().payload, "2");
        // The reader may have delivered the third message by now, or be about to.
        all.connection.end(false);
        let third = inbox.try_recv();
        all.task.await.unwrap();
        assert!(inbox.try_recv().is_none(), "after the end; before it: {third:?}");
        assert!(all.events.try_recv().is_err(), "the event loop asked for the end and is not told");
    }

    #[tokio::test]
    async fn messages_after_the_last_handshake_frame_wait_until_it_is_handled() {
        let mut all = served().await;
        let mut inbox = all.mailboxes.inbox().unwrap();
        let step = Frame::Control(ControlMessage::Ping { id: 1 });
        let bytes = encoded(&[step.clone(), message("1"), message("2")]);
        all.peer.write_all(&bytes).await.unwrap();
        let Some(LoopEvent::Frame { frame, connection, .. }) = all.events.recv().await else {
            panic!("no frame");
        };
        assert_eq!(frame, step);
        assert!(inbox.try_recv().is_none());
        establish(&connection);
        connection.on_handled(1);
        assert_eq!(inbox.recv().await.unwrap().payload, "1");
        assert_eq!(inbox.recv().await.unwrap().payload, "2");
        assert!(all.events.try_recv().is_err(), "nothing else went to the core");
    }

    /// Plays the handshake, after which the connection takes all frames of a read together.
    async fn shake_hands(all: &mut Served) {
        let accept = Accept { proof: None, spec: None, epoch: Epoch(1) };
        let accept = Frame::Control(ControlMessage::Accept(Box::new(accept)));
        all.peer.write_all(&encoded(&[accept])).await.unwrap();
        all.events.recv().await.unwrap();
        establish(&all.connection);
        all.connection.on_handled(1);
    }

    fn reliable(sequence: u64) -> Frame {
        let (terms, destination) = Default::default();
        let header = ReliableHeader { sequence, floor: 1, causal: None, terms, destination };
        Frame::Reliable { header: Box::new(header), payload: "payload".into() }
    }

    /// The frames of an event, and the room in bytes that it holds.
    fn frames_and_room(event: Option<LoopEvent>) -> (Vec<Decoded>, usize) {
        match event {
            Some(LoopEvent::Frame { frame, room: Some(room), .. }) => {
                (vec![Decoded::Frame(frame)], room.num_permits())
            }
            Some(LoopEvent::Reliable { run, room: [bytes, _], .. }) => {
                (run.frames.map(Result::unwrap).collect(), bytes.num_permits())
            }
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn acknowledged_messages_share_their_room_and_no_later_message_overtakes_them() {
        let mut all = served().await;
        shake_hands(&mut all).await;
        let frames = [reliable(1), reliable(2), message("plain"), reliable(3)];
        all.peer.write_all(&encoded(&frames)).await.unwrap();
        let first = &frames[..2];
        let plain = &frames[2..3];
        let last = &frames[3..];
        let rooms = [encoded(first).len(), plain[0].payload_frame_len(), encoded(last).len()];
        for (frames, room) in [first, plain, last].into_iter().zip(rooms) {
            let frames = frames.iter().cloned().map(Decoded::Frame).collect();
            assert_eq!(frames_and_room(all.events.recv().await), (frames, room));
        }
    }

    #[tokio::test]
    async fn a_delayed_frame_that_is_handled_lets_no_message_overtake_another_frame() {
        let mut all = served().await;
        shake_hands(&mut all).await;
        all.interception.add("delay", |passing: &Passing<'_>| match passing.payload {
            b"late" => Verdict::Delay(std::time::Duration::from_millis(1)),
            _ => Verdict::Pass,
        });
        for (sent, expected) in [(reliable(1), 2), (message("late"), 0), (message("plain"), 3)] {
            all.peer.write_all(&encoded(std::slice::from_ref(&sent))).await.unwrap();
            let Some(LoopEvent::Frame { frame, number, .. }) = all.events.recv().await else {
                panic!("no frame");
            };
            assert_eq!((frame, number), (sent, expected));
            if number == 0 {
                all.connection.on_handled(number);
            }
        }
    }

    #[tokio::test]
    async fn a_connection_waits_while_the_event_loop_has_many_acknowledged_messages() {
        let mut all = served().await;
        shake_hands(&mut all).await;
        let frames: Vec<_> = (1..=MAX_IN_RUNS as u64 + 1).map(reliable).collect();
        all.peer.write_all(&encoded(&frames)).await.unwrap();
        let mut held = Vec::new();
        let mut count = 0;
        while count < MAX_IN_RUNS {
            let Some(LoopEvent::Reliable { run, room, .. }) = all.events.recv().await else {
                panic!("no run");
            };
            count += run.count;
            held.push(room);
        }
        tokio::task::yield_now().await;
        assert!(count == MAX_IN_RUNS && all.events.is_empty());
        held.clear();
        let last = Decoded::Frame(frames[MAX_IN_RUNS].clone());
        assert_eq!(frames_and_room(all.events.recv().await).0, [last]);
    }

    #[tokio::test]
    async fn messages_during_the_handshake_go_to_the_core() {
        let mut all = served().await;
        all.peer.write_all(&encoded(&[message("early")])).await.unwrap();
        let Some(LoopEvent::Frame { frame, .. }) = all.events.recv().await else {
            panic!("no frame");
        };
        assert_eq!(frame, message("early"));
    }

    #[tokio::test]
    async fn a_flushing_end_writes_everything_and_waits_for_the_peer_to_close() {
        let mut all = served().await;
        let goodbye = Frame::Control(ControlMessage::Ping { id: 9 });
        all.connection.queue.enqueue(Outgoing::Frame(&goodbye), Admit::Always).unwrap();
        all.connection.end(true);
        // Data that the peer still sends must not reset the connection before it has read
        // everything.
        all.peer.write_all(&encoded(&[message("late")])).await.unwrap();
        let mut read = Vec::new();
        all.peer.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, encoded(&[goodbye]));
        assert!(!all.task.is_finished());
        drop(all.peer);
        all.task.await.unwrap();
        assert!(all.mailboxes.inbox().unwrap().try_recv().is_none());
    }

    #[tokio::test]
    async fn the_event_loop_is_told_why_a_connection_ended() {
        let mut all = served().await;
        all.peer.write_all(&[0, 0, 0, 0]).await.unwrap();
        let Some(LoopEvent::Closed { reason, .. }) = all.events.recv().await else {
            panic!("not closed");
        };
        let empty = wire::DecodeError::Empty;
        assert_eq!(reason, CloseReason::Malformed(empty));
        let mut all = served().await;
        drop(all.peer);
        let Some(LoopEvent::Closed { reason, .. }) = all.events.recv().await else {
            panic!("not closed");
        };
        assert_eq!(reason, CloseReason::ClosedByPeer);
    }
}
