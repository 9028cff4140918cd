//! A TCP relay that limits the rate of each connection, in each direction.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

pub(crate) const BYTES_PER_SECOND: f64 = 4e6;
/// How much unused time a connection can make up for, because timers fire late.
const MAX_CREDIT: Duration = Duration::from_millis(20);

/// Relays the connections of `listener` to `target`, and counts their bytes.
pub(crate) async fn run(
    listener: TcpListener,
    target: SocketAddr,
    bytes: Arc<AtomicUsize>,
) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        let server = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;

        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::spawn(forward(from_client, to_server, bytes.clone()));
        tokio::spawn(forward(from_server, to_client, bytes.clone()));
    }
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    bytes: Arc<AtomicUsize>,
) -> io::Result<()> {
    let mut buffer = vec![0; 32 << 10];
    let mut due = Instant::now();
    while let length @ 1.. = from.read(&mut buffer).await? {
        due = due.max(Instant::now() - MAX_CREDIT)
            + Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND);
        sleep_until(due).await;
        to.write_all(&buffer[..length]).await?;
        bytes.fetch_add(length, Ordering::Relaxed);
    }
    Ok(())
}
