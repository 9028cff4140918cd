//! A connection stays open while bytes move, however slowly.
//!
//! The link moves the clock by the time that its bytes take. All timeouts are long, so real time
//! hardly counts.

use std::time::Duration;

use crate::support::{DEADLINE, contact, reserved_address, settings, skip, soon};
use bytes::Bytes;
use partisan_tokio::membership::{Address, Notification};
use partisan_tokio::{Node, NodeEvent, SendOptions, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Bytes per second.
const RATE: usize = 10_000;
/// The size of the message, which takes three times as long as a lane may be silent.
const SIZE: usize = 3 << 20;

/// Forwards connections to `target` slowly. Returns the address of this link.
async fn slow_link(target: Address) -> Address {
    // With small buffers, data is still in flight long after the sender has written it.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener: TcpListener = socket.listen(64).unwrap();
    let address = Address::from(listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((from, _)) = listener.accept().await {
            let to = TcpStream::connect(target.to_string()).await.unwrap();
            let (from_read, from_write) = from.into_split();
            let (to_read, to_write) = to.into_split();
            tokio::spawn(pass_slowly(from_read, to_write));
            tokio::spawn(pass_slowly(to_read, from_write));
        }
    });
    address
}

async fn pass_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    // Nagle's algorithm would hold a pong back in real time, while the clock runs ahead.
    to.as_ref().set_nodelay(true).unwrap();
    let mut buffer = vec![0; RATE];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        skip(transfer_time(count));
        tokio::task::yield_now().await;
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / RATE as f64)
}

/// Settings with which a silent peer or lane is declared dead after 100 seconds.
fn impatient(name: &str) -> Settings {
    let mut settings = settings(name);
    let keep_alive = &mut settings.config.connections.keep_alive;
    keep_alive.idle_timeout = Duration::from_secs(25);
    keep_alive.ping_timeout = Duration::from_secs(25);
    keep_alive.lane_timeout = Duration::from_secs(100);
    settings
}

#[tokio::test]
async fn a_long_message_arrives_over_a_slow_link_without_losing_the_session() {
    let port = reserved_address();
    let link = slow_link(Address::from(port)).await;
    let b = impatient("b@127.0.0.1").listen([Address::from(port)]).advertise([link]);
    let b = Node::start(b).await.unwrap();
    let a = Node::start(impatient("a@127.0.0.1")).await.unwrap();
    let mut events = a.events();
    soon(a.sync_join(contact(&b), DEADLINE)).await.unwrap();

    let mut inbox = b.inbox().unwrap();
    let payload = Bytes::from(vec![1; SIZE]);
    a.send_bytes(b.id(), payload.clone(), &SendOptions::default()).await.unwrap();
    let received = tokio::time::timeout(transfer_time(SIZE) + DEADLINE, inbox.recv()).await;
    assert!(received.unwrap().unwrap().payload == payload);

    a.shutdown().await;
    while let Some(event) = events.next().await {
        if let NodeEvent::Notification(told) = event {
            let lost = matches!(told, Notification::ChannelDown { .. } | Notification::Stopped);
            if lost {
                assert_eq!(told, Notification::Stopped);
                return;
            }
        }
    }
}
