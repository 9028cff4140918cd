//! A collection of in-flight requests that returns their replies in arrival order.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use tokio::task::coop;

use super::{RequestError, RequestHandle};
use crate::types::sync::Mutex;

/// A set of in-flight requests, each with a label that identifies its reply
/// (`gen_server:reqids_new/0` and related functions). [`recv`](Self::recv) returns whichever
/// request completes first.
///
/// Dropping the collection cancels its requests. So `recv` within `tokio::time::timeout` is
/// `wait_response/3`, and dropping the collection after a timeout makes it `receive_response/3`.
/// The cost per reply does not depend on the number of requests.
///
/// ```
/// # async fn doc(node: &partisan_tokio::Node, shops: Vec<partisan_tokio::NodeId>)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// use partisan_tokio::calls::RequestCollection;
/// use partisan_tokio::{CallOptions, ProcessName};
///
/// let name = ProcessName::new("stock")?;
/// let mut pending = RequestCollection::new();
/// for shop in shops {
///     let stock = node.send_request((shop, name.clone()), "apples?", CallOptions::default());
///     pending.add(shop, stock.await?);
/// }
/// while let Some((shop, stock)) = pending.recv().await {
///     let stock: u64 = stock?;
///     println!("{shop} has {stock}");
/// }
/// # Ok(())
/// # }
/// ```
pub struct RequestCollection<L, R> {
    requests: OrderedMap<u64, Entry<L, R>>,
    /// The key of the most recently added request.
    last: u64,
    woken: Arc<Mutex<Woken>>,
}

/// The identifier of a request in a [`RequestCollection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey(u64);

struct Entry<L, R> {
    label: L,
    request: RequestHandle<R>,
    waker: Waker,
}

/// The requests that have to be polled, and the task to wake for them.
#[derive(Debug, Default)]
struct Woken {
    requests: OrderedSet<u64>,
    waiting: Option<Waker>,
}

/// Marks one request as ready, and wakes the task that waits for the collection.
struct WakeOne {
    number: u64,
    woken: Arc<Mutex<Woken>>,
}

impl<L, R> RequestCollection<L, R> {
    /// An empty collection.
    #[must_use]
    pub fn new() -> Self {
        Self { requests: OrderedMap::new(), last: 0, woken: Arc::default() }
    }

    /// Adds a request. Several requests may have the same label (`reqids_add/3`).
    pub fn add(&mut self, label: L, request: RequestHandle<R>) -> RequestKey {
        self.last += 1;
        let number = self.last;
        let woken = Arc::clone(&self.woken);
        let waker = Waker::from(Arc::new(WakeOne { number, woken }));
        // Poll it once in any case, because the reply may have arrived already.
        self.woken.lock().requests.insert(number);
        self.requests.insert(number, Entry { label, request, waker });
        RequestKey(number)
    }

    /// Removes a request without waiting for its reply. Returns `None` if `next` has returned it,
    /// or if it was already removed.
    pub fn remove(&mut self, key: RequestKey) -> Option<(L, RequestHandle<R>)> {
        let Entry { label, request, .. } = self.requests.remove(&key.0)?;
        Some((label, request))
    }

    /// How many requests are in progress (`reqids_size/1`).
    #[must_use]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether no request is in progress.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// All requests in progress, in the order in which they were added (`reqids_to_list/1`).
    pub fn labels(&self) -> impl Iterator<Item = (RequestKey, &L)> {
        self.requests.iter().map(|(number, entry)| (RequestKey(*number), &entry.label))
    }

    /// Waits for the next outcome. Returns it with the label of its request, which is removed from
    /// the collection. `None` if the collection is empty.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no outcome is lost.
    pub async fn recv(&mut self) -> Option<(L, Result<R, RequestError>)> {
        coop::cooperative(poll_fn(|cx| self.poll_next(cx))).await
    }

    /// As [`RequestCollection::recv`].
    pub async fn next(&mut self) -> Option<(L, Result<R, RequestError>)> {
        self.recv().await
    }

    /// The next outcome, if one has arrived (`check_response/3`).
    pub fn check(&mut self) -> Option<(L, Result<R, RequestError>)> {
        match self.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<(L, Result<R, RequestError>)>> {
        if self.requests.is_empty() {
            return Poll::Ready(None);
        }
        self.woken.lock().waiting = Some(cx.waker().clone());
        // Poll only the requests that were woken, and skip those that were removed since.
        loop {
            let Some(number) = self.woken.lock().requests.pop_first() else {
                return Poll::Pending;
            };
            let Some(entry) = self.requests.get_mut(&number) else { continue };
            // Unconstrained, because with an exhausted coop budget this loop would spin forever.
            let polled = pin!(coop::unconstrained(entry.request.outcome()))
                .poll(&mut Context::from_waker(&entry.waker));
            if let Poll::Ready(outcome) = polled {
                let label = self.requests.remove(&number).map(|entry| entry.label);
                return Poll::Ready(label.map(|label| (label, outcome)));
            }
        }
    }
}

impl<L, R> Default for RequestCollection<L, R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<L: fmt::Debug, R> fmt::Debug for RequestCollection<L, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.labels()).finish()
    }
}

impl Wake for WakeOne {
    fn wake(self: Arc<Self>) {
        let mut woken = self.woken.lock();
        woken.requests.insert(self.number);
        let waiting = woken.waiting.take();
        drop(woken);
        if let Some(waiting) = waiting {
            waiting.wake();
        }
    }
}
