//! The task of one connection: reading and writing, the TLS upgrade, and closing.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::FutureExt;
use partisan_proto::driver::tls::Greeting;
use partisan_proto::types::{CloseReason, TlsError};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use super::exit::{Socket, writes_at_exit};
use super::reader::Reader;
use super::writer::Writer;
use super::{Connection, Driver, Phase, certified};
use crate::driver::event_loop::LoopEvent;
use crate::io::network::stream::Stream;
use crate::io::tls::{Encrypted, close_reason};
use crate::types::panics::{catch, log_panic};

/// Why a connection stopped running.
enum StopCause {
    /// The event loop requested the close, so it needs no notification.
    Requested(Phase),
    ReadFailed(CloseReason),
    WriteFailed,
    /// The hellos have been exchanged, and the TLS upgrade follows.
    UpgradeToTls,
}

/// Runs a connection until it closes. Notifies the event loop, unless that requested the close.
pub(crate) async fn serve(connection: Arc<Connection>, stream: Stream, driver: Arc<Driver>) {
    // Marks the connection as closed even if this task is aborted, so that waiting tasks wake up.
    let guard = FinishOnDrop(connection);
    let connection = &guard.0;
    let _counted = driver.traffic.count(connection);
    let outcome = catch(run_plain_then_encrypted(connection, stream, &driver)).await;
    let outcome = outcome.unwrap_or_else(|panic| {
        log_panic("the task of a connection", &panic);
        Outcome::Closed(CloseReason::Broken)
    });
    if let Outcome::Closed(reason) = outcome {
        fail(connection, reason, &driver).await;
    }
}

async fn run_plain_then_encrypted(
    connection: &Arc<Connection>,
    stream: Stream,
    driver: &Arc<Driver>,
) -> Outcome {
    let mut reader = Reader::new(stream.prefers_aligned_reads());
    let mut writer = Writer::default();
    let mut socket = Socket::new(stream, connection, driver);
    let outcome =
        run(connection, socket.stream().split(), (&mut reader, &mut writer), driver).await;
    let stream = socket.into_stream();
    if !matches!(outcome, Outcome::UpgradeToTls) {
        return outcome;
    }

    let stream = match secure(connection, stream, (&mut reader, &mut writer), driver).await {
        Ok(stream) => stream,
        Err(ended) => return ended,
    };

    let mut socket = Socket::new(stream, connection, driver);
    let halves = tokio::io::split(socket.stream());
    let outcome = run(connection, halves, (&mut reader, &mut writer), driver).await;
    drop(socket.into_stream());
    match outcome {
        // The peer sent a second hello, inside TLS.
        Outcome::UpgradeToTls => Outcome::Closed(CloseReason::Tls(TlsError::Corrupt)),
        ended => ended,
    }
}

/// Closes a connection, and reports the reason to the event loop.
pub(super) async fn fail(connection: &Connection, reason: CloseReason, driver: &Driver) {
    connection.abort();
    let closed = LoopEvent::Closed { connection: connection.id, reason };
    // This fails only if the event loop has exited, and then nobody needs the event.
    let _ = driver.events.send(closed).await;
}

/// The outcome of running a connection.
enum Outcome {
    /// The event loop requested the close.
    OnRequest,
    /// The connection failed or the peer closed it.
    Closed(CloseReason),
    /// The connection must be upgraded to TLS.
    UpgradeToTls,
}

/// Reads and writes until the connection closes or must be upgraded to TLS.
async fn run(
    connection: &Arc<Connection>,
    (from, to): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    (reader, writer): (&mut Reader, &mut Writer),
    driver: &Arc<Driver>,
) -> Outcome {
    let mut output = Output { connection, driver, writer, to, is_running: true };
    let outcome = run_with(from, reader, &mut output).await;
    output.is_running = false;
    outcome
}

/// The writing side of a connection. If its task is dropped with the runtime, as when `main` returns, it writes
/// what the socket takes without blocking.
struct Output<'a, W: AsyncWrite + Unpin> {
    connection: &'a Arc<Connection>,
    driver: &'a Arc<Driver>,
    writer: &'a mut Writer,
    to: W,
    is_running: bool,
}

impl<W: AsyncWrite + Unpin> Drop for Output<'_, W> {
    fn drop(&mut self) {
        let Self { connection, driver, writer, to, is_running } = self;
        let shutdown = &driver.shutdown;
        if shutdown.report.lock().is_some() {
            shutdown.unflushed.fetch_add(connection.queue.load(), Ordering::Relaxed);
        } else if *is_running && writes_at_exit(driver) {
            _ = unconstrained(writer.flush_at_exit(connection, to)).now_or_never();
        }
    }
}

async fn run_with(
    mut from: impl AsyncRead + Unpin,
    reader: &mut Reader,
    output: &mut Output<'_, impl AsyncWrite + Unpin>,
) -> Outcome {
    let Output { connection, driver, writer, to, .. } = output;
    // `biased` starves no branch: all three normally stay pending, so each is polled every time.
    let cause = tokio::select! {
        biased;
        phase = closing(connection) => StopCause::Requested(phase),
        written = writer.run(connection, to, driver) => match written {
            Ok(()) => StopCause::UpgradeToTls,
            Err(_) => StopCause::WriteFailed,
        },
        read = reader.run(connection, &mut from, driver) => match read {
            Ok(()) => StopCause::UpgradeToTls,
            Err(reason) => StopCause::ReadFailed(reason),
        },
    };

    // Race: the reader may fail on the closed gate before `closing` sees the request to close.
    let cause = match connection.current_phase() {
        Phase::Running => cause,
        requested => StopCause::Requested(requested),
    };

    match cause {
        StopCause::Requested(Phase::Flushing) => {
            // Errors and the timeout are ignored, because the connection closes anyway. A shutdown reports
            // what is left in the queue.
            let flush = async {
                if writer.flush(connection, to).await.is_ok() {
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
            Outcome::OnRequest
        }
        StopCause::Requested(_) => Outcome::OnRequest,
        StopCause::ReadFailed(reason) => Outcome::Closed(reason),
        StopCause::UpgradeToTls => Outcome::UpgradeToTls,
        StopCause::WriteFailed => {
            // Read what the peer sent before the connection broke, because it may reveal the cause.
            let rest = reader.run(connection, &mut from, driver);
            let deadline = driver.limits.flush_deadline;
            tokio::select! {
                biased;
                _ = closing(connection) => Outcome::OnRequest,
                rest = timeout(deadline, rest) => match rest {
                    Ok(Err(reason @ (CloseReason::Malformed(_) | CloseReason::Tls(_)))) => {
                        Outcome::Closed(reason)
                    }
                    _ => Outcome::Closed(CloseReason::Broken),
                },
            }
        }
    }
}

/// Upgrades the connection to TLS after the hellos, and notifies the core.
async fn secure(
    connection: &Arc<Connection>,
    stream: Stream,
    (reader, writer): (&mut Reader, &mut Writer),
    driver: &Arc<Driver>,
) -> Result<Encrypted, Outcome> {
    let peer_hello = reader.take_greeting().map_err(Outcome::Closed)?;
    // A node offers TLS only if it has `driver.tls`.
    let (Some(tls), Some(local_hello)) = (&driver.tls, writer.hello.take()) else {
        return Err(Outcome::Closed(CloseReason::Tls(TlsError::Corrupt)));
    };

    let is_dialed = connection.id.is_dialled();
    let greeting = Greeting::new(&local_hello, &peer_hello);
    let handshake = async {
        match is_dialed {
            true => tls.connect(stream, Some(&greeting)).await,
            false => tls.accept(stream, Some(&greeting)).await,
        }
    };
    let (stream, session) = tokio::select! {
        biased;
        _ = closing(connection) => return Err(Outcome::OnRequest),
        secured = handshake => secured.map_err(|error| Outcome::Closed(close_reason(&error)))?,
    };

    connection.encrypted.store(true, Ordering::Relaxed);
    let event = LoopEvent::Secured { connection: connection.id, binding: session.binding };
    reader.renewals = certified::watch(connection, session, driver);
    driver.events.send(event).await.map_err(|_| Outcome::OnRequest)?;

    // The connector's reader withheld the peer's hello from the core until now.
    if is_dialed {
        reader.resume(connection, peer_hello, driver).await.map_err(Outcome::Closed)?;
    }
    Ok(stream)
}

/// Waits until the connection must close. This is polled very often, so it registers its waker only
/// once. All polls must therefore come from the same task.
async fn closing(connection: &Connection) -> Phase {
    let mut phase = connection.phase();
    let mut change = pin!(phase.wait_for(|phase| *phase != Phase::Running));
    let mut has_waker = false;
    poll_fn(|context| {
        if mem::replace(&mut has_waker, true) && connection.current_phase() == Phase::Running {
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
    use crate::driver::connections::{
        Admit, LaneParams, MAX_QUEUED_RUN_MESSAGES, Outgoing, PeerLane,
    };
    use crate::driver::messaging::interception::Interception;
    use crate::driver::messaging::mailboxes::Mailboxes;
    use partisan_proto::messaging::interposition::{Passing, Verdict};
    use partisan_proto::types::{ConnectionId, Epoch};
    use partisan_proto::wire::{self, Accept, ControlMessage, Decoded, Frame, ReliableHeader};
    use partisan_proto::{ChannelId, NodeId};
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    struct Fixture {
        connection: Arc<Connection>,
        peer: TcpStream,
        mailboxes: Arc<Mailboxes>,
        interception: Arc<Interception>,
        events: mpsc::Receiver<LoopEvent>,
        task: tokio::task::JoinHandle<()>,
    }

    async fn served() -> Fixture {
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
        Fixture {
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
        connection.assign(lane(), LaneParams { max_frame: 1 << 20, compressed: false });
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
    async fn nothing_is_delivered_after_close_even_if_the_reader_was_under_backpressure() {
        let mut fixture = served().await;
        let mut inbox = fixture.mailboxes.inbox().unwrap();
        establish(&fixture.connection);

        let bytes = encoded(&[message("1"), message("2"), message("3")]);
        fixture.peer.write_all(&bytes).await.unwrap();
        assert_eq!(inbox.recv().await.unwrap().payload, "1");
        assert_eq!(inbox.recv().await.unwrap().payload, "2");

        // The reader may have delivered the third message by now, or be about to.
        fixture.connection.abort();
        let third = inbox.try_recv();
        fixture.task.await.unwrap();
        assert!(inbox.try_recv().is_none(), "after the end; before it: {third:?}");
        assert!(fixture.events.try_recv().is_err(), "a requested close is not reported");
    }

    #[tokio::test]
    async fn messages_after_the_last_handshake_frame_wait_until_it_is_handled() {
        let mut fixture = served().await;
        let mut inbox = fixture.mailboxes.inbox().unwrap();
        let step = Frame::Control(ControlMessage::Ping { id: 1 });
        let bytes = encoded(&[step.clone(), message("1"), message("2")]);
        fixture.peer.write_all(&bytes).await.unwrap();

        let Some(LoopEvent::Frame { frame, connection, .. }) = fixture.events.recv().await else {
            panic!("no frame");
        };
        assert_eq!(frame, step);
        assert!(inbox.try_recv().is_none());

        establish(&connection);
        connection.on_handled(1);
        assert_eq!(inbox.recv().await.unwrap().payload, "1");
        assert_eq!(inbox.recv().await.unwrap().payload, "2");
        assert!(fixture.events.try_recv().is_err(), "nothing else went to the core");
    }

    /// Simulates the handshake, after which the reader decodes all frames of a read together.
    async fn shake_hands(fixture: &mut Fixture) {
        let accept = Accept { proof: None, spec: None, epoch: Epoch(1) };
        let accept = Frame::Control(ControlMessage::Accept(Box::new(accept)));
        fixture.peer.write_all(&encoded(&[accept])).await.unwrap();
        fixture.events.recv().await.unwrap();
        establish(&fixture.connection);
        fixture.connection.on_handled(1);
    }

    fn reliable(sequence: u64) -> Frame {
        let (terms, destination) = Default::default();
        let header = ReliableHeader { sequence, floor: 1, causal: None, terms, destination };
        Frame::Reliable { header: Box::new(header), payload: "payload".into() }
    }

    /// The frames of an event, and the bytes of event loop capacity that it holds.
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
    async fn acknowledged_messages_are_batched_and_never_overtaken() {
        let mut fixture = served().await;
        shake_hands(&mut fixture).await;
        let frames = [reliable(1), reliable(2), message("plain"), reliable(3)];
        fixture.peer.write_all(&encoded(&frames)).await.unwrap();

        let first = &frames[..2];
        let plain = &frames[2..3];
        let last = &frames[3..];
        let rooms = [encoded(first).len(), plain[0].payload_frame_len(), encoded(last).len()];
        for (frames, room) in [first, plain, last].into_iter().zip(rooms) {
            let frames = frames.iter().cloned().map(Decoded::Frame).collect();
            assert_eq!(frames_and_room(fixture.events.recv().await), (frames, room));
        }
    }

    #[tokio::test]
    async fn handling_a_delayed_frame_does_not_let_messages_overtake_other_frames() {
        let mut fixture = served().await;
        shake_hands(&mut fixture).await;
        fixture.interception.add("delay", |passing: &Passing<'_>| match passing.payload {
            b"late" => Verdict::Delay(std::time::Duration::from_millis(1)),
            _ => Verdict::Pass,
        });

        // The handshake was frame 1, and a delayed frame has the number 0. Frame 2 is never
        // handled, so the plain message must follow it through the event loop.
        for (sent, expected) in [(reliable(1), 2), (message("late"), 0), (message("plain"), 3)] {
            fixture.peer.write_all(&encoded(std::slice::from_ref(&sent))).await.unwrap();
            let Some(LoopEvent::Frame { frame, number, .. }) = fixture.events.recv().await else {
                panic!("no frame");
            };
            assert_eq!((frame, number), (sent, expected));
            if number == 0 {
                fixture.connection.on_handled(number);
            }
        }
    }

    #[tokio::test]
    async fn too_many_queued_acknowledged_messages_apply_backpressure() {
        let mut fixture = served().await;
        shake_hands(&mut fixture).await;
        let frames: Vec<_> = (1..=MAX_QUEUED_RUN_MESSAGES as u64 + 1).map(reliable).collect();
        fixture.peer.write_all(&encoded(&frames)).await.unwrap();

        // Keep the permits, like an event loop that has not handled the runs yet.
        let mut held = Vec::new();
        let mut count = 0;
        while count < MAX_QUEUED_RUN_MESSAGES {
            let Some(LoopEvent::Reliable { run, room, .. }) = fixture.events.recv().await else {
                panic!("no run");
            };
            count += run.count;
            held.push(room);
        }
        tokio::task::yield_now().await;
        assert!(count == MAX_QUEUED_RUN_MESSAGES && fixture.events.is_empty());

        held.clear();
        let last = Decoded::Frame(frames[MAX_QUEUED_RUN_MESSAGES].clone());
        assert_eq!(frames_and_room(fixture.events.recv().await).0, [last]);
    }

    #[tokio::test]
    async fn messages_during_the_handshake_go_to_the_core() {
        let mut fixture = served().await;
        fixture.peer.write_all(&encoded(&[message("early")])).await.unwrap();
        let Some(LoopEvent::Frame { frame, .. }) = fixture.events.recv().await else {
            panic!("no frame");
        };
        assert_eq!(frame, message("early"));
    }

    #[tokio::test]
    async fn a_graceful_close_flushes_and_waits_for_the_peer_to_close() {
        let mut fixture = served().await;
        let goodbye = Frame::Control(ControlMessage::Ping { id: 9 });
        fixture.connection.queue.enqueue(Outgoing::Frame(&goodbye), Admit::Always).unwrap();

        fixture.connection.flush_and_close();
        // Data that the peer still sends must not reset the connection before it has read
        // everything.
        fixture.peer.write_all(&encoded(&[message("late")])).await.unwrap();

        let mut read = Vec::new();
        fixture.peer.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, encoded(&[goodbye]));
        assert!(!fixture.task.is_finished());

        drop(fixture.peer);
        fixture.task.await.unwrap();
        assert!(fixture.mailboxes.inbox().unwrap().try_recv().is_none());
    }

    #[tokio::test]
    async fn the_close_reason_is_reported_to_the_event_loop() {
        let mut fixture = served().await;
        // A frame of length zero.
        fixture.peer.write_all(&[0, 0, 0, 0]).await.unwrap();
        let Some(LoopEvent::Closed { reason, .. }) = fixture.events.recv().await else {
            panic!("not closed");
        };
        let empty = wire::DecodeError::Empty;
        assert_eq!(reason, CloseReason::Malformed(empty));

        let mut fixture = served().await;
        drop(fixture.peer);
        let Some(LoopEvent::Closed { reason, .. }) = fixture.events.recv().await else {
            panic!("not closed");
        };
        assert_eq!(reason, CloseReason::ClosedByPeer);
    }
}
