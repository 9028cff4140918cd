//! Host name lookups. They run on their own threads, so that no other task waits for a slow
//! resolver.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use partisan_proto::Address;
use partisan_proto::types::Host;
use tokio::sync::{Semaphore, oneshot};

/// Limits the number of concurrent lookups in this process.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(64);

/// All socket addresses for an address, in the order of the resolver and without duplicates.
///
/// # Errors
/// The error of the resolver.
pub(crate) async fn resolve(address: Address) -> io::Result<Vec<SocketAddr>> {
    let port = address.port;
    let name = match address.host {
        Host::Ip(ip) => return Ok(vec![SocketAddr::new(ip, port)]),
        Host::Name(name) => name,
    };

    let lookup = move || {
        let mut targets: Vec<SocketAddr> = Vec::new();
        for target in (&*name, port).to_socket_addrs()? {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        Ok(targets)
    };
    on_lookup_thread(lookup).await?
}

/// Runs a blocking part of a lookup.
///
/// When the caller stops waiting, the work continues on its thread, because a resolver call cannot be
/// canceled. It does not use tokio's blocking threads, because the runtime waits for those when it shuts
/// down.
pub(crate) async fn on_lookup_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    // The semaphore is never closed.
    let permit = LOOKUP_PERMITS.acquire().await.map_err(io::Error::other)?;
    let (sender, done) = oneshot::channel();
    let run = move || {
        let result = work();
        drop(permit);
        // The caller may have stopped waiting.
        let _ = sender.send(result);
    };

    std::thread::Builder::new().name("partisan-lookup".into()).spawn(run)?;
    done.await.map_err(io::Error::other)
}
