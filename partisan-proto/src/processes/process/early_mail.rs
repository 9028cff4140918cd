//! Holds what peers send to a name that a starting node has not registered yet: see
//! [`ProcessConfig::hold_until_started`](crate::config::ProcessConfig::hold_until_started).
//!
//! Each name has one FIFO queue for messages, requests, monitors and exit signals. An item that
//! leaves its queue is *released*: the node then handles it as if it had just arrived. So if its name
//! is still not registered, it gets the usual answer, and no failure needs a rule of its own.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use bytes::Bytes;

use super::Processes;
use crate::interface::declaration::is_service;
use crate::interface::{Context, Delivery};
use crate::types::ordered::OrderedMap;
use crate::types::{
    ConnectionId, Instance, Instant, MonitorId, NodeId, ProcessName, RequestId, Serial, Ticket,
};
use crate::wire::{Destination, ProcessMessage, RequestHeader, ServerAt, TargetAt};

/// The bound on all queues together.
const MAX_BYTES: usize = 64 << 20;
/// Each item counts as at least this many bytes, which bounds their number at 65,536.
const MIN_ITEM_BYTES: usize = 1 << 10;
/// How many names can get a queue during one startup.
const MAX_QUEUES: usize = 4_096;
/// An application that has registered this many mailboxes and functions counts as started.
const MAX_REGISTERED: usize = 1 << 16;

/// The mail that waits for its name.
#[derive(Debug, Default)]
pub(crate) struct EarlyMail {
    has_started: bool,
    /// No entry is removed before the startup ends, so a name that found no place never gets one.
    /// Otherwise a later call to it could seem to confirm a message that was dropped.
    queues: OrderedMap<Addressee, Queue>,
    /// How many of the queues were created for mail.
    used_queues: usize,
    /// Where the requests and monitors are, because their senders can cancel them.
    positions: OrderedMap<Cancelable, (Addressee, u64)>,
    last_position: u64,
    bytes: usize,
    released: VecDeque<Early>,
}

#[derive(Debug, Default)]
struct Queue {
    items: OrderedMap<u64, Early>,
    bytes: usize,
    /// Whether new items bypass the queue: it has lost one, or the driver has registered its name.
    is_closed: bool,
}

/// A name. Functions have a namespace of their own, while processes and mailboxes share one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Addressee {
    name: Box<str>,
    is_function: bool,
}

/// Something that a peer has sent.
#[derive(Debug)]
pub(crate) enum Early {
    Message(Delivery),
    Request(EarlyRequest),
    Signal(Instance, ProcessMessage),
}

#[derive(Debug)]
pub(crate) struct EarlyRequest {
    pub(crate) peer: NodeId,
    pub(crate) connection: ConnectionId,
    pub(crate) header: Box<RequestHeader>,
    pub(crate) payload: Bytes,
    pub(crate) arrived_at: Instant,
    /// Set if the request is for a driver's own call table.
    pub(crate) ticket: Option<Ticket>,
}

/// Identifies a request or a monitor of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cancelable {
    peer: NodeId,
    is_monitor: bool,
    owner: Serial,
    number: u64,
}

impl Processes {
    /// Whether mail for unregistered names is held.
    pub(crate) fn is_starting(&self, cx: &Context<'_>) -> bool {
        cx.config.processes.holds_early_mail() && !self.early_mail.has_started
    }

    /// Holds an item if it must wait for its name. Returns it otherwise.
    pub(crate) fn hold(&mut self, cx: &Context<'_>, item: Early) -> Option<Early> {
        let is_held = cx.config.processes.hold_until_started || matches!(item, Early::Message(_));
        let name = (is_held && self.is_starting(cx)).then(|| item.addressee()).flatten();
        let is_process =
            |it: &Addressee| !it.is_function && self.registry.names.contains_key(&*it.name);
        match name.filter(|name| !is_process(name)) {
            Some(name) => self.early_mail.hold(name, item),
            None => Some(item),
        }
    }
}

impl EarlyMail {
    pub(crate) const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Releases everything, and holds nothing from now on.
    pub(crate) fn finish_startup(&mut self) {
        let Self { queues, mut released, .. } = mem::take(self);
        for (_, queue) in queues {
            released.extend(queue.items.into_iter().map(|(_, item)| item));
        }
        *self = Self { has_started: true, released, ..Self::default() };
    }

    /// Releases the mail of a name that a process has registered. If that process exits during the
    /// startup, mail waits for its successor.
    pub(super) fn on_process_named(&mut self, name: &ProcessName) {
        if !self.queues.is_empty() {
            let name = Addressee::receiver(name.as_str());
            self.release_where(&name, &|_| true);
            self.queues.entry(name).and_modify(|queue| queue.is_closed = false);
        }
    }

    /// Releases the mail of a mailbox or a function, which only the driver knows.
    pub(crate) fn on_registered(&mut self, name: Addressee) {
        self.release_where(&name, &|_| true);
        self.queues.entry(name).or_default().is_closed = true;
        if self.queues.len() - self.used_queues >= MAX_REGISTERED {
            self.finish_startup();
        }
    }

    /// Drops a request or a monitor. Returns whether it was held.
    pub(crate) fn cancel(&mut self, key: Cancelable) -> bool {
        let position = self.positions.get(&key).cloned();
        position.is_some_and(|(name, position)| self.remove(&name, position).is_some())
    }

    /// Drops the requests and monitors of a peer, because they end with their session.
    pub(super) fn on_session_ended(&mut self, peer: NodeId) {
        let first = Cancelable { peer, is_monitor: false, owner: Serial(0), number: 0 };
        let keys = self.positions.range(first..).map(|(key, _)| *key);
        for key in Vec::from_iter(keys.take_while(|key| key.peer == peer)) {
            self.cancel(key);
        }
    }

    /// The next item that the node must handle now.
    #[inline]
    pub(crate) fn next_released(&mut self) -> Option<Early> {
        self.released.pop_front()
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        if self.has_started || !self.queues.is_empty() {
            (self.has_started, self.queues.len(), self.last_position, self.bytes).hash(hasher);
        }
    }

    fn hold(&mut self, name: Addressee, item: Early) -> Option<Early> {
        if !self.queues.contains_key(&name) {
            if self.used_queues == MAX_QUEUES {
                return Some(item);
            }
            self.used_queues += 1;
        }
        let queue = self.queues.entry(name.clone()).or_default();
        if queue.is_closed {
            return Some(item);
        }

        self.last_position += 1;
        if let Some(key) = item.key() {
            self.positions.insert(key, (name, self.last_position));
        }
        queue.bytes += item.bytes();
        self.bytes += item.bytes();
        queue.items.insert(self.last_position, item.detached());

        while self.bytes > MAX_BYTES && self.shorten_largest_queue().is_some() {}
        None
    }

    /// Gives up the newest item of the largest queue, so that a flood harms only its own name. The
    /// requests and monitors of that name fail too, because they would hide the loss.
    fn shorten_largest_queue(&mut self) -> Option<()> {
        let (name, queue) = self.queues.iter_mut().max_by_key(|(_, queue)| queue.bytes)?;
        let name = name.clone();
        let newest = *queue.items.last_key_value()?.0;
        let was_open = !mem::replace(&mut queue.is_closed, true);

        let item = self.remove(&name, newest)?;
        if was_open {
            self.release_where(&name, &|item| !item.is_one_way());
        }
        self.released.push_back(item);
        Some(())
    }

    fn release_where(&mut self, name: &Addressee, is_wanted: &dyn Fn(&Early) -> bool) {
        let Some(queue) = self.queues.get(name) else { return };
        let wanted = queue.items.iter().filter(|(_, item)| is_wanted(item));
        for position in Vec::from_iter(wanted.map(|(position, _)| *position)) {
            let item = self.remove(name, position);
            self.released.extend(item);
        }
    }

    fn remove(&mut self, name: &Addressee, position: u64) -> Option<Early> {
        let queue = self.queues.get_mut(name)?;
        let item = queue.items.remove(&position)?;
        queue.bytes -= item.bytes();
        self.bytes -= item.bytes();
        if let Some(key) = item.key() {
            self.positions.remove(&key);
        }
        Some(item)
    }
}

impl Early {
    /// The name of the application to which this is addressed.
    fn addressee(&self) -> Option<Addressee> {
        let (name, is_function) = match self {
            Self::Message(message) => (message.destination.as_name()?, false),
            Self::Request(request) => match &request.header.to {
                ServerAt::Name(name) => (name.as_str(), false),
                ServerAt::Function(name) => (name.as_str(), true),
                ServerAt::Process(_) => return None,
            },
            Self::Signal(
                _,
                ProcessMessage::Monitor { target: TargetAt::Name(name), .. }
                | ProcessMessage::Exit { to: TargetAt::Name(name), .. },
            ) => (name.as_str(), false),
            Self::Signal(..) => return None,
        };
        // Aliases are reserved names too.
        let is_of_library = name.starts_with(ProcessName::RESERVED) || is_service(name);
        (!is_of_library).then(|| Addressee { name: name.into(), is_function })
    }

    /// Whether its sender awaits nothing that could hide a loss.
    const fn is_one_way(&self) -> bool {
        matches!(self, Self::Message(_) | Self::Signal(_, ProcessMessage::Exit { .. }))
    }

    fn key(&self) -> Option<Cancelable> {
        match self {
            Self::Request(request) if request.is_cast() => None,
            Self::Request(request) => {
                let mut header = request.header.clone();
                header.take_timeout();
                Some(Cancelable::request(request.peer, header.request))
            }
            Self::Signal(from, ProcessMessage::Monitor { monitor, .. }) => {
                Some(Cancelable::monitor(from.node, *monitor))
            }
            Self::Message(_) | Self::Signal(..) => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Message(Delivery { payload, .. })
            | Self::Request(EarlyRequest { payload, .. }) => payload.len().max(MIN_ITEM_BYTES),
            Self::Signal(..) => MIN_ITEM_BYTES,
        }
    }

    /// Copies what may share a whole read buffer, which the bound would not count.
    fn detached(mut self) -> Self {
        if let Self::Message(Delivery { payload, .. })
        | Self::Request(EarlyRequest { payload, .. }) = &mut self
        {
            *payload = Bytes::copy_from_slice(payload);
        }
        if let Self::Message(Delivery { destination, .. }) = &mut self
            && let Some(copy) = destination.as_name().and_then(Destination::name)
        {
            *destination = copy;
        }
        self
    }
}

impl EarlyRequest {
    /// Whether this may be an `rpc_cast`. It runs however late it is, although its sender withdraws it
    /// after a timeout, or has gone.
    pub(crate) fn is_cast(&self) -> bool {
        matches!(self.header.to, ServerAt::Function(_))
            && self.header.clone().take_timeout() == Some(None)
    }
}

impl Addressee {
    /// The name of a process or a mailbox.
    pub(crate) fn receiver(name: &str) -> Self {
        Self { name: name.into(), is_function: false }
    }

    pub(crate) fn function(name: &str) -> Self {
        Self { name: name.into(), is_function: true }
    }
}

impl Cancelable {
    pub(crate) const fn request(peer: NodeId, RequestId { owner, number }: RequestId) -> Self {
        Self { peer, is_monitor: false, owner, number }
    }

    pub(super) const fn monitor(peer: NodeId, MonitorId { owner, number }: MonitorId) -> Self {
        Self { peer, is_monitor: true, owner, number }
    }
}
