//! A TCP proxy between two nodes that can record, corrupt and black-hole their traffic.

use std::sync::{Arc, Mutex};

use partisan_tokio::membership::Address;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The directions that are cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cut {
    /// From the dialing node to the accepting node.
    pub(crate) there: bool,
    /// From the accepting node to the dialing node.
    pub(crate) back: bool,
}

/// Forwards data until it is told to stop. Its sockets stay open then, as after a cable was pulled
/// out.
#[derive(Debug)]
pub(crate) struct Proxy {
    /// The address at which the proxy listens.
    pub(crate) address: Address,
    cut: watch::Sender<Cut>,
    passing: Arc<Mutex<Passing>>,
    _tasks: JoinSet<()>,
}

/// The traffic through the proxy.
#[derive(Debug, Default)]
struct Passing {
    seen: Vec<u8>,
    /// Whether to flip a bit in the next chunk.
    spoil: bool,
}

impl Proxy {
    /// Starts a proxy. Each connection goes to the current address in `target`.
    pub(crate) async fn start(target: watch::Receiver<Option<Address>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::from(listener.local_addr().unwrap());
        let cut = watch::Sender::new(Cut::default());
        let mut tasks = JoinSet::new();
        let cuts = cut.subscribe();
        let passing = Arc::new(Mutex::new(Passing::default()));
        let all = Arc::clone(&passing);

        tasks.spawn(async move {
            let mut ways = JoinSet::new();
            while let Ok((from, _)) = listener.accept().await {
                let target = target.borrow().clone().expect("a target");
                let Ok(to) = TcpStream::connect(target.to_string()).await else { continue };
                let (from_read, from_write) = from.into_split();
                let (to_read, to_write) = to.into_split();
                let there = (from_read, to_write);
                let back = (to_read, from_write);
                ways.spawn(pass(there, Arc::clone(&all), cuts.clone(), |cut| cut.there));
                ways.spawn(pass(back, Arc::clone(&all), cuts.clone(), |cut| cut.back));
            }
        });

        Self { address, cut, passing, _tasks: tasks }
    }

    /// Stops forwarding in these directions from now on.
    pub(crate) fn cut(&self, cut: Cut) {
        self.cut.send_replace(cut);
    }

    /// Whether the proxy has forwarded these bytes.
    pub(crate) fn saw(&self, bytes: &[u8]) -> bool {
        let passing = self.passing.lock().unwrap();
        passing.seen.windows(bytes.len()).any(|seen| seen == bytes)
    }

    /// Flips one bit in the next chunk that is forwarded.
    pub(crate) fn spoil(&self) {
        self.passing.lock().unwrap().spoil = true;
    }
}

/// Forwards one direction of a connection, until it closes or `is_cut` applies.
async fn pass(
    (mut from, mut to): (OwnedReadHalf, OwnedWriteHalf),
    passing: Arc<Mutex<Passing>>,
    mut cuts: watch::Receiver<Cut>,
    is_cut: fn(&Cut) -> bool,
) {
    let mut buffer = vec![0; 16 << 10];
    loop {
        tokio::select! {
            biased;
            cut = async { cuts.wait_for(is_cut).await.is_ok() } => {
                if cut {
                    // Keep both connections open, and forward nothing more, not even EOF.
                    std::future::pending::<()>().await;
                }
                return;
            }
            read = from.read(&mut buffer) => match read {
                Ok(count @ 1..) => {
                    passing.lock().unwrap().handle(&mut buffer[..count]);
                    if to.write_all(&buffer[..count]).await.is_err() {
                        return;
                    }
                }
                _ => return,
            },
        }
    }
}

impl Passing {
    fn handle(&mut self, bytes: &mut [u8]) {
        self.seen.extend_from_slice(bytes);
        if std::mem::take(&mut self.spoil) {
            bytes[bytes.len() / 2] ^= 1;
        }
    }
}
