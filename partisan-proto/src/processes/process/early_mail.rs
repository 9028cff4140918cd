//! Holds what peers send to a name that a starting node has not registered yet: see
//! [`ProcessConfig::hold_until_started`](crate::config::ProcessConfig::hold_until_started).
//!
//! Each name has one FIFO queue for messages, requests, monitors and exit signals. An item that
//! leaves its queue is *released*: the node then handles it as if it had just arrived. So if its name
//! is still not registered, it gets the usual answer, and no failure needs a rule of its own.
//!
//! The broadcasts of a handler wait in the same way for its first subscriber, who is also told how many it has missed.
//! A request to a function also waits for the earlier ones with its ordering key, whatever their functions.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use bytes::Bytes;

use super::Processes;
use crate::interface::declaration::is_service;
use crate::interface::{Context, Delivery};
use crate::types::ordered::OrderedMap;
use crate::types::{
    ConnectionId, HandlerId, Instance, Instant, LossCause, MonitorId, NodeId, ProcessName,
    RequestId, Serial, Ticket,
};
use crate::wire::{
    BroadcastMessage, Destination, ProcessMessage, RequestHeader, ServerAt, TargetAt,
};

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
    /// The requests to functions that have an ordering key, by that key and their position.
    jobs: OrderedMap<(JobKey, u64), Addressee>,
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
    is_registered: bool,
    /// How many broadcasts its first subscriber has missed.
    missed: u64,
    /// How many of those did not fit. They are a fault only if a subscriber comes.
    evicted: u64,
}

/// A peer and its ordering key.
type JobKey = (NodeId, u64);

/// What an item waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Addressee {
    /// A process or a mailbox, which share one namespace.
    Receiver(Box<str>),
    Function(Box<str>),
    /// A subscriber to these broadcasts.
    Handler(HandlerId),
}

/// Something that a peer has sent.
#[derive(Debug)]
pub(crate) enum Early {
    Message(Delivery),
    Request(EarlyRequest),
    Signal(Instance, ProcessMessage),
    Broadcast(Arc<BroadcastMessage>),
    /// This many broadcasts of a handler are lost.
    Missed(HandlerId, u64),
    /// Broadcasts that did not fit, for the ledger.
    Evicted(LossCause, u64),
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
        let is_held = cx.config.processes.hold_until_started
            || item.is_message()
            || self.early_mail.is_behind(&item);
        let name = (is_held && self.is_starting(cx)).then(|| item.addressee()).flatten();
        let has_process = |name: &Addressee| match name {
            Addressee::Receiver(name) => self.registry.names.contains_key(&**name),
            Addressee::Function(_) => false,
            Addressee::Handler(handler) => self.listeners.of(*handler).next().is_some(),
        };
        match name.filter(|name| !has_process(name)) {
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
        let mut items = Vec::new();
        let mut reports = Vec::new();
        for (name, mut queue) in queues {
            reports.extend(queue.take_missed(&name, LossCause::NoSubscriber));
            items.extend(queue.items);
        }
        items.sort_by_key(|(position, _)| *position);
        released.extend(items.into_iter().map(|(_, item)| item).chain(reports));
        *self = Self { has_started: true, released, ..Self::default() };
    }

    /// Releases the mail of a name that a process has registered.
    pub(super) fn on_process_named(&mut self, name: &ProcessName) {
        if !self.queues.is_empty() {
            let name = Addressee::receiver(name.as_str());
            self.release_all(&name);
            // If that process exits during the startup, mail waits for its successor.
            self.queues.entry(name).and_modify(|queue| queue.is_closed = false);
        }
    }

    /// Releases the broadcasts to which a process has subscribed.
    pub(super) fn on_process_subscribed(&mut self, handler: HandlerId) {
        self.release_all(&Addressee::Handler(handler));
    }

    /// Releases the mail of a mailbox, a function or a subscription, which only the driver knows.
    pub(crate) fn on_registered(&mut self, name: Addressee) {
        let queue = self.queues.entry(name.clone()).or_default();
        queue.is_closed = true;
        queue.is_registered = true;
        self.release_all(&name);
        if self.queues.len() - self.used_queues >= MAX_REGISTERED {
            self.finish_startup();
        }
    }

    /// Drops a request or a monitor. Returns whether it was held.
    pub(crate) fn cancel(&mut self, key: Cancelable) -> bool {
        let position = self.positions.get(&key).cloned();
        let Some(item) = position.and_then(|(name, at)| self.remove(&name, at)) else {
            return false;
        };
        self.release(self.next_job(&item).into_iter().collect());
        true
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
        let is_behind = self.is_behind(&item);
        let queue = self.queues.entry(name.clone()).or_default();
        if queue.is_closed && !is_behind {
            return Some(item);
        }

        if let Early::Missed(_, count) = item {
            queue.missed = queue.missed.saturating_add(count);
            return None;
        }

        self.last_position += 1;
        if let Some(key) = item.job_key() {
            self.jobs.insert((key, self.last_position), name.clone());
        }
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
    /// requests and monitors of that name fail too, because they would hide the loss. Broadcasts go first, because
    /// the node may never subscribe to them.
    fn shorten_largest_queue(&mut self) -> Option<()> {
        let (name, queue) = self.queues.iter_mut().max_by_key(|(name, queue)| {
            (matches!(name, Addressee::Handler(_)) && queue.bytes > 0, queue.bytes)
        })?;
        let name = name.clone();
        let (&newest, item) = queue.items.last_key_value()?;
        // Broadcasts have no order, and their subscriber is told, so the queue stays open.
        if let Early::Broadcast(message) = item {
            let count = message.message_count() as u64;
            queue.missed = queue.missed.saturating_add(count);
            queue.evicted += count;
            return self.remove(&name, newest).map(drop);
        }

        // A request to a registered function would run out of order, so the one that it waits for goes instead.
        let awaited = item.job_key().filter(|_| queue.is_registered);
        let (position, name) =
            awaited.and_then(|key| self.first_job(key)).unwrap_or((newest, name));
        let queue = self.queues.get_mut(&name)?;
        if !mem::replace(&mut queue.is_closed, true) {
            self.release(self.select(&name, &|_, item| !item.is_one_way()));
        }
        self.release([(position, name)].into_iter().collect());
        Some(())
    }

    /// Releases the mail of a name, except for the requests that wait for an earlier one with their key.
    fn release_all(&mut self, name: &Addressee) {
        self.release(self.select(name, &|position, item| {
            let first = item.job_key().and_then(|key| self.first_job(key));
            first.is_none_or(|(first, _)| first == position)
        }));
        if let Some(queue) = self.queues.get_mut(name) {
            self.released.extend(queue.take_missed(name, LossCause::BroadcastMissed));
        }
    }

    fn select(
        &self,
        name: &Addressee,
        is_wanted: &dyn Fn(u64, &Early) -> bool,
    ) -> OrderedMap<u64, Addressee> {
        let items = self.queues.get(name).into_iter().flat_map(|queue| queue.items.iter());
        let wanted = items.filter(|(position, item)| is_wanted(**position, item));
        wanted.map(|(position, _)| (*position, name.clone())).collect()
    }

    /// Releases the items at these positions, and the requests that have waited only for them, in the order of arrival.
    fn release(&mut self, mut due: OrderedMap<u64, Addressee>) {
        while let Some((position, name)) = due.pop_first() {
            if let Some(item) = self.remove(&name, position) {
                due.extend(self.next_job(&item));
                self.released.push_back(item);
            }
        }
    }

    /// Whether a new request to a registered function has the ordering key of one that is held.
    fn is_behind(&self, item: &Early) -> bool {
        item.job_key().is_some_and(|key| self.first_job(key).is_some())
            && item.addressee().is_some_and(|name| self.is_registered(&name))
    }

    fn is_registered(&self, name: &Addressee) -> bool {
        self.queues.get(name).is_some_and(|queue| queue.is_registered)
    }

    /// The oldest request with the key of an item that has left, if its function is registered.
    fn next_job(&self, item: &Early) -> Option<(u64, Addressee)> {
        let next = self.first_job(item.job_key()?);
        next.filter(|(_, name)| self.is_registered(name))
    }

    fn first_job(&self, key: JobKey) -> Option<(u64, Addressee)> {
        let ((first, position), name) = self.jobs.range((key, 0)..).next()?;
        (*first == key).then(|| (*position, name.clone()))
    }

    fn remove(&mut self, name: &Addressee, position: u64) -> Option<Early> {
        let queue = self.queues.get_mut(name)?;
        let item = queue.items.remove(&position)?;
        queue.bytes -= item.bytes();
        self.bytes -= item.bytes();
        if let Some(key) = item.key() {
            self.positions.remove(&key);
        }
        if let Some(key) = item.job_key() {
            self.jobs.remove(&(key, position));
        }
        Some(item)
    }
}

impl Queue {
    /// Returns the reports of missed broadcasts. Those that did not fit count with this cause.
    fn take_missed(&mut self, name: &Addressee, cause: LossCause) -> Vec<Early> {
        let (Addressee::Handler(handler), count @ 1..) = (name, mem::take(&mut self.missed)) else {
            return Vec::new();
        };
        [Early::Evicted(cause, mem::take(&mut self.evicted)), Early::Missed(*handler, count)].into()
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
            Self::Signal(..) | Self::Evicted(..) => return None,
            Self::Broadcast(message) => return Some(Addressee::Handler(message.target_handler())),
            Self::Missed(handler, _) => return Some(Addressee::Handler(*handler)),
        };
        // Aliases are reserved names too.
        let is_of_library = name.starts_with(ProcessName::RESERVED) || is_service(name);
        let addressee = if is_function { Addressee::Function } else { Addressee::Receiver };
        (!is_of_library).then(|| addressee(name.into()))
    }

    /// Whether this is a message, a cast, an `rpc_cast` or about broadcasts. Its sender would not learn of a loss.
    fn is_message(&self) -> bool {
        match self {
            Self::Request(request) => request.id().is_cast(),
            Self::Signal(..) | Self::Evicted(..) => false,
            Self::Message(_) | Self::Broadcast(_) | Self::Missed(..) => true,
        }
    }

    /// Whether its sender awaits nothing that could hide a loss.
    fn is_one_way(&self) -> bool {
        self.is_message() || matches!(self, Self::Signal(_, ProcessMessage::Exit { .. }))
    }

    fn key(&self) -> Option<Cancelable> {
        match self {
            Self::Request(request) if request.is_cast() => None,
            Self::Request(request) => Some(Cancelable::request(request.peer, request.id())),
            Self::Signal(from, ProcessMessage::Monitor { monitor, .. }) => {
                Some(Cancelable::monitor(from.node, *monitor))
            }
            _ => None,
        }
    }

    fn job_key(&self) -> Option<JobKey> {
        let Self::Request(EarlyRequest { peer, header, payload, .. }) = self else { return None };
        let key =
            header.ordering_key(payload).filter(|_| matches!(header.to, ServerAt::Function(_)));
        Some((*peer, key?))
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Message(Delivery { payload, .. })
            | Self::Request(EarlyRequest { payload, .. }) => payload.len().max(MIN_ITEM_BYTES),
            Self::Broadcast(it) => (it.key.len() + it.payload.len()).max(MIN_ITEM_BYTES),
            Self::Signal(..) | Self::Missed(..) | Self::Evicted(..) => MIN_ITEM_BYTES,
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
        if let Self::Broadcast(message) = &mut self {
            let message = Arc::make_mut(message);
            message.key = Bytes::copy_from_slice(&message.key);
            message.payload = Bytes::copy_from_slice(&message.payload);
        }
        self
    }
}

impl EarlyRequest {
    fn id(&self) -> RequestId {
        let mut header = self.header.clone();
        header.take_timeout();
        header.request
    }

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
        Self::Receiver(name.into())
    }

    pub(crate) fn function(name: &str) -> Self {
        Self::Function(name.into())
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
