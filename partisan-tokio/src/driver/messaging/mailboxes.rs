//! All mailboxes of a node.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use partisan_proto::driver::host::NameRefused;
use partisan_proto::driver::mailbox::{Admission, Arrival, Load};
use partisan_proto::driver::queues::Receivers;
use partisan_proto::internals::driver::{PublicationMerger, RecordFrame};
use partisan_proto::internals::host::Directory;
use partisan_proto::internals::services::{EventRun, RunMailboxes};
use partisan_proto::processes::Offer;
use partisan_proto::processes::overview::{self, Receiver};
use partisan_proto::types::{LossCause, LossLedger, Serial, Target};
use partisan_proto::wire::{Destination, ProcessAt, ServerAt};
use partisan_proto::{ChannelId, Incarnation, Instant, NodeId, ProcessName};

use crate::config::driver::DriverConfig;
use crate::driver::connections::PeerLane;
use crate::driver::messaging::mailbox::{Mailbox, MailboxQueue, NodeFlow};
use crate::types::error::NodeError;
use crate::types::sync::RwLock;

/// A message that has arrived and is not delivered yet.
#[derive(Debug)]
pub(crate) struct Arrived {
    pub(crate) destination: Destination,
    pub(crate) payload: Bytes,
}

/// All mailboxes of a node, including those of its processes.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    max: Load,
    /// The incarnation in which the node was started.
    birth: Incarnation,
    inbox: Arc<MailboxQueue>,
    inbox_taken: AtomicBool,
    pub(crate) directory: RwLock<Directory<Arc<MailboxQueue>>>,
    closed: AtomicBool,
    flow: Arc<NodeFlow>,
}

impl Mailboxes {
    pub(crate) fn new(config: &DriverConfig, birth: Incarnation, losses: &LossLedger) -> Self {
        let max = config.mailbox();
        let flow = Arc::new(NodeFlow::new(config.overflow_bytes, losses));
        let inbox = MailboxQueue::with_admission(None, Admission::inbox(max), Arc::clone(&flow));
        Self {
            max,
            birth,
            inbox: Arc::new(inbox),
            inbox_taken: AtomicBool::new(false),
            directory: RwLock::new(Directory::new(birth)),
            closed: AtomicBool::new(false),
            flow,
        }
    }

    /// The incarnation in which the node was started. It is part of the identifiers of its
    /// processes.
    pub(crate) const fn birth(&self) -> Incarnation {
        self.birth
    }

    /// The capacity of a mailbox, in messages and in bytes.
    pub(crate) const fn limits(&self) -> (usize, usize) {
        (self.max.messages, self.max.bytes)
    }

    /// The flow control that all mailboxes of the node share.
    pub(crate) const fn flow(&self) -> &Arc<NodeFlow> {
        &self.flow
    }

    /// Called when the grace period after startup expires. If the application has not opened the
    /// inbox, it stops applying backpressure and drops what does not fit.
    pub(crate) fn abandon_inbox(&self) {
        self.inbox.update(|inbox, flow| inbox.abandon(flow));
    }

    /// Called when the event loop has delivered all messages that the core has acknowledged.
    pub(crate) fn on_promises_kept(&self) {
        self.inbox.update(|inbox, flow| inbox.on_promises_kept(flow));
    }

    fn on_no_receiver(&self, destination: &Destination, payload: &[u8]) {
        self.flow.losses.record_message(LossCause::NoReceiver, destination, payload);
    }

    /// Opens the node's inbox, which has one receiver at a time.
    pub(crate) fn inbox(self: &Arc<Self>) -> Result<Mailbox, NodeError> {
        if self.inbox_taken.swap(true, Ordering::AcqRel) {
            return Err(NodeError::InboxTaken);
        }
        self.inbox.update(|inbox, _| inbox.open());
        let queue = Arc::clone(&self.inbox);
        Ok(Mailbox::new(queue, None, Arc::downgrade(self)))
    }

    /// Creates a mailbox for the destination `name`.
    pub(crate) fn register(self: &Arc<Self>, name: &str) -> Result<Mailbox, NodeError> {
        Destination::name(name).ok_or(NodeError::BadDestination)?;
        let queue = Arc::new(MailboxQueue::new(None, self.limits(), Arc::clone(&self.flow)));
        let mut directory = self.directory.write();
        if self.closed.load(Ordering::Acquire) {
            return Err(NodeError::Stopped);
        }
        directory.open(name, Arc::clone(&queue)).map_err(|refused| name_error(name, refused))?;
        Ok(Mailbox::new(queue, Some(name.into()), Arc::downgrade(self)))
    }

    pub(crate) fn unregister(&self, queue: &MailboxQueue, name: Option<&str>) {
        let Some(name) = name else {
            return self.inbox_taken.store(false, Ordering::Release);
        };
        self.directory.write().close(name);
        // Closing releases the connections that are waiting for capacity in this queue.
        queue.close();
    }

    /// The process that is registered under a name.
    pub(crate) fn whereis(&self, name: &str) -> Option<Serial> {
        self.directory.read().whereis(name)
    }

    /// The mailbox of a process of this node.
    pub(crate) fn of_process(&self, target: &Target) -> Option<Arc<MailboxQueue>> {
        let queue = match target {
            Target::Process(process) => self.numbered(process.birth, process.serial),
            Target::Name(_, name) => self.named(name.as_str()),
        };
        queue.filter(|queue| queue.owner.is_some())
    }

    /// Whether a process has this name.
    pub(crate) fn has_process(&self, name: &str) -> bool {
        self.directory.read().named(name).is_some_and(|queue| queue.owner.is_some())
    }

    /// The mailbox of the process at this address.
    pub(crate) fn server(&self, address: &ServerAt) -> Option<Arc<MailboxQueue>> {
        let queue = match address {
            ServerAt::Process(process) => self.numbered(process.birth, process.serial),
            ServerAt::Name(name) => self.named(name.as_str()),
            ServerAt::Function(_) => None,
        };
        queue.filter(|queue| queue.owner.is_some())
    }

    /// Adds the inbox to the mailboxes of an overview.
    pub(crate) fn count_inbox(&self, all: &mut overview::Mailboxes) {
        self.inbox.count(Receiver::Inbox, &self.directory.read(), all);
    }

    /// The mailbox of the process with this serial, if `birth` is this node's start incarnation.
    fn numbered(&self, birth: Incarnation, process: Serial) -> Option<Arc<MailboxQueue>> {
        self.directory.read().process(ProcessAt { birth, serial: process }).cloned()
    }

    fn named(&self, name: &str) -> Option<Arc<MailboxQueue>> {
        self.directory.read().named(name).cloned()
    }

    pub(crate) fn find(&self, destination: &Destination) -> Option<Arc<MailboxQueue>> {
        match destination {
            Destination::Inbox => Some(Arc::clone(&self.inbox)),
            _ => self.directory.read().find(destination).cloned(),
        }
    }

    /// Delivers the messages in `arrived` in order. Fails with the mailbox to wait for if one is
    /// full.
    pub(crate) fn deliver(
        &self,
        lane: PeerLane,
        arrived: &mut VecDeque<Arrived>,
        now: impl FnOnce() -> Instant,
    ) -> Result<(), Arc<MailboxQueue>> {
        let now = LazyCell::new(now);
        while let Some(next) = arrived.front_mut() {
            // Publications for a forwarder may go straight to the subscribers' mailboxes.
            if RecordFrame::courier(&next.destination, &next.payload).is_some()
                && self.deliver_directly(*now, lane, &next.destination, &mut next.payload)
            {
                arrived.pop_front();
                continue;
            }

            match self.find(&next.destination) {
                Some(mailbox) => {
                    if !mailbox.push_run(lane, arrived) {
                        return Err(mailbox);
                    }
                }
                None => {
                    self.on_no_receiver(&next.destination, &next.payload);
                    arrived.pop_front();
                }
            }
        }
        Ok(())
    }

    /// Delivers the merged publications of the forwarders that can be bypassed, and appends the
    /// others to `refused`.
    pub(crate) fn deliver_merged(
        &self,
        now: Instant,
        lane: PeerLane,
        publications: &mut PublicationMerger,
        refused: &mut VecDeque<Arrived>,
    ) {
        publications.drain(
            |to, mut merged| {
                self.deliver_directly(now, lane, &Destination::Process(to), &mut merged)
            },
            |to, payload| {
                refused.push_back(Arrived { destination: Destination::Process(to), payload })
            },
        );
    }

    /// Delivers publications directly to their subscribers, if their forwarder can be bypassed.
    fn deliver_directly(
        &self,
        now: Instant,
        lane: PeerLane,
        forwarder: &Destination,
        publications: &mut Bytes,
    ) -> bool {
        let directory = self.directory.read();
        let direct = directory.find(forwarder).and_then(|it| it.direct_delivery());
        let mailboxes = Locked { all: self, directory: &directory };
        let from = (lane.peer, lane.channel);
        direct.is_some_and(|it| it.try_deliver(now, &mailboxes, from, publications))
    }

    /// Delivers a local message without waiting. If the mailbox is full, returns it to wait on.
    pub(crate) fn deliver_local(
        &self,
        lane: PeerLane,
        destination: &Destination,
        mut payload: Bytes,
    ) -> Result<(), Arc<MailboxQueue>> {
        if let Some(mailbox) = self.find(destination) {
            let Err(refused) = mailbox.push_local(lane, payload) else { return Ok(()) };
            payload = refused;
            // Waiting on a closed mailbox returns immediately, so the sender would spin on retries.
            if !mailbox.update(|admission, _| admission.is_closed()) {
                return Err(mailbox);
            }
        }
        self.on_no_receiver(destination, &payload);
        Ok(())
    }

    /// Delivers a message that an actor forwards. Returns `false` if the mailbox is full.
    #[inline]
    pub(crate) fn offer(&self, offer: Offer) -> bool {
        let Offer { to, from, channel, payload, wake, ends_turn, .. } = offer;
        let at = |serial| Destination::Process(ProcessAt { birth: self.birth(), serial });
        if let Some(offerer) = wake.filter(|_| ends_turn) {
            self.find(&at(to)).inspect(|mailbox| mailbox.end_turn(offerer));
            return true;
        }
        let Err(full) = self.deliver_local(PeerLane::local(from, channel), &at(to), payload) else {
            return true;
        };
        if let Some(process) = wake
            && let Some(offerer) = self.find(&at(process))
        {
            full.add_offerer(process, &offerer);
        }
        false
    }

    /// Delivers a message even if the mailbox is full, because its connection already waited for
    /// capacity. Returns `false` if the destination does not exist.
    pub(crate) fn deliver_admitted(&self, lane: PeerLane, relayed: bool, arrived: Arrived) -> bool {
        let mailbox = self.find(&arrived.destination);
        if let Some(mailbox) = &mailbox {
            mailbox.push_admitted(lane, relayed, arrived.payload);
        } else {
            self.on_no_receiver(&arrived.destination, &arrived.payload);
        }
        mailbox.is_some()
    }

    /// Waits until the mailbox of a destination, if it exists, admits a message that the event loop
    /// will deliver.
    pub(crate) async fn admit(&self, lane: PeerLane, destination: &Destination) {
        let arrival = Arrival::Indirect(destination);
        let sender = lane.sender();
        if let Some(mailbox) = self.find(destination)
            && !mailbox.update(|mailbox, flow| mailbox.admits(arrival, sender, flow))
        {
            mailbox.room().await;
        }
    }

    /// Accepts no more messages.
    pub(crate) fn close(&self) {
        let mut directory = self.directory.write();
        self.closed.store(true, Ordering::Release);
        self.inbox.close();
        directory.mailboxes().for_each(|queue| queue.close());
        let processes: Vec<Serial> = directory.processes().map(|(process, _)| process).collect();
        for queue in processes.into_iter().filter_map(|process| directory.remove(process)) {
            queue.close();
        }
    }
}

impl RunMailboxes for Mailboxes {
    fn has_room(&self, process: Serial, load: Load) -> bool {
        Locked { all: self, directory: &self.directory.read() }.has_room(process, load)
    }

    fn add(&self, process: Serial, from: (NodeId, ChannelId), run: EventRun) {
        Locked { all: self, directory: &self.directory.read() }.add(process, from, run);
    }
}

/// The mailboxes, for a thread that holds the lock of their directory.
#[derive(Debug)]
struct Locked<'a> {
    all: &'a Mailboxes,
    directory: &'a Directory<Arc<MailboxQueue>>,
}

impl Locked<'_> {
    fn of_process(&self, serial: Serial) -> Option<&Arc<MailboxQueue>> {
        self.directory.process(ProcessAt { birth: self.all.birth, serial })
    }
}

impl RunMailboxes for Locked<'_> {
    fn has_room(&self, process: Serial, load: Load) -> bool {
        self.of_process(process).is_none_or(|mailbox| mailbox.has_room_for(load))
    }

    fn add(&self, process: Serial, from: (NodeId, ChannelId), run: EventRun) {
        // A subscriber that has exited misses nothing.
        _ = self.of_process(process).map(|mailbox| mailbox.push_events(from, run));
    }
}

impl Receivers for Mailboxes {
    fn accepts(&self, destination: &Destination) -> bool {
        match destination {
            Destination::Inbox => self.inbox.update(|inbox, _| inbox.promise()),
            _ => self.directory.read().find(destination).is_some(),
        }
    }
}

/// The error for a name that the directory has rejected.
pub(crate) fn name_error(name: &str, refused: NameRefused) -> NodeError {
    match (refused, ProcessName::new(name)) {
        (NameRefused::Reserved, _) => NodeError::ReservedName(name.to_owned()),
        (NameRefused::OfProcess(_), Ok(name)) => refused.error(name).into(),
        _ => NodeError::Registered(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::types::Epoch;

    fn mailboxes(messages: usize, bytes: usize) -> Arc<Mailboxes> {
        let config = DriverConfig {
            mailbox_messages: messages,
            mailbox_bytes: bytes,
            ..DriverConfig::default()
        };
        Arc::new(Mailboxes::new(&config, Incarnation(1), &LossLedger::default()))
    }

    fn lane() -> PeerLane {
        PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT)
    }

    fn arrived(texts: &[(&str, &'static str)]) -> VecDeque<Arrived> {
        let one = |(name, text): &(&str, &'static str)| Arrived {
            destination: Destination::name(name).unwrap_or_default(),
            payload: Bytes::from_static(text.as_bytes()),
        };
        texts.iter().map(one).collect()
    }

    fn received(mailbox: &mut Mailbox) -> Vec<Bytes> {
        std::iter::from_fn(|| mailbox.try_recv()).map(|message| message.payload).collect()
    }

    #[test]
    fn messages_reach_their_mailboxes_in_fifo_order() {
        let all = mailboxes(10, 1000);
        let mut inbox = all.inbox().unwrap();
        let mut named = all.register("n").unwrap();

        // The empty name is the inbox, and nobody has registered "x".
        let mut batch = arrived(&[("", "1"), ("n", "2"), ("x", "3"), ("n", "4"), ("", "5")]);
        all.deliver(lane(), &mut batch, Instant::default).unwrap();

        assert_eq!(received(&mut inbox), ["1", "5"]);
        assert_eq!(received(&mut named), ["2", "4"]);
        assert_eq!(all.flow.losses.count(LossCause::NoReceiver), 1);
    }

    #[test]
    fn a_full_mailbox_leaves_the_rest_of_the_batch_undelivered() {
        // A limit of two messages, then one of two bytes.
        for all in [mailboxes(2, 1000), mailboxes(1000, 2)] {
            let mut inbox = all.inbox().unwrap();
            let mut batch = arrived(&[("", "1"), ("", "2"), ("", "3")]);
            assert!(all.deliver(lane(), &mut batch, Instant::default).is_err());
            assert_eq!(batch.len(), 1);

            assert_eq!(received(&mut inbox), ["1", "2"]);
            all.deliver(lane(), &mut batch, Instant::default).unwrap();
            assert_eq!(received(&mut inbox), ["3"]);
        }
    }

    #[test]
    fn a_mailbox_accepts_more_than_its_limit_only_while_its_receiver_pauses() {
        let all = mailboxes(2, 1000);
        let mut inbox = all.inbox().unwrap();
        let lane = PeerLane { session: Some(Epoch(1)), ..lane() };
        let mut batch = arrived(&[("", "1"), ("", "2"), ("", "3")]);
        let full = all.deliver(lane, &mut batch, Instant::default).unwrap_err();
        assert_eq!(batch.len(), 1);

        full.update(|full, _| full.pause());
        all.deliver(lane, &mut batch, Instant::default).unwrap();
        all.deliver(lane, &mut arrived(&[("", "4"), ("", "5")]), Instant::default).unwrap();
        assert_eq!(received(&mut inbox), ["1", "2", "3", "4", "5"]);

        let mut batch = arrived(&[("", "6"), ("", "7"), ("", "8")]);
        assert!(all.deliver(lane, &mut batch, Instant::default).is_err());
        assert_eq!(received(&mut inbox), ["6", "7"]);
    }

    #[test]
    fn names_are_unique_until_their_mailbox_is_dropped() {
        let all = mailboxes(10, 1000);
        let one = all.register("n").unwrap();
        assert_eq!(all.register("n").unwrap_err(), NodeError::Registered("n".into()));
        drop(one);
        all.register("n").unwrap();
        assert_eq!(all.register("").unwrap_err(), NodeError::BadDestination);

        let inbox = all.inbox().unwrap();
        assert_eq!(all.inbox().unwrap_err(), NodeError::InboxTaken);
        drop(inbox);
        all.inbox().unwrap();
    }

    #[test]
    fn unreceived_messages_survive_dropping_and_reopening_the_inbox() {
        let all = mailboxes(10, 1000);
        let mut inbox = all.inbox().unwrap();
        all.deliver(lane(), &mut arrived(&[("", "1"), ("", "2")]), Instant::default).unwrap();
        assert_eq!(inbox.try_recv().unwrap().payload, "1");

        drop(inbox);
        assert_eq!(received(&mut all.inbox().unwrap()), ["2"]);
    }

    #[tokio::test]
    async fn dropping_a_full_named_mailbox_releases_blocked_senders() {
        let all = mailboxes(1, 1000);
        let named = all.register("n").unwrap();
        let mut batch = arrived(&[("n", "1"), ("n", "2")]);
        let full = all.deliver(lane(), &mut batch, Instant::default).unwrap_err();
        let waiting = tokio::spawn(async move { full.room().await });
        tokio::task::yield_now().await;

        drop(named);
        waiting.await.unwrap();

        all.deliver(lane(), &mut batch, Instant::default).unwrap();
        assert_eq!(all.flow.losses.count(LossCause::NoReceiver), 1);
    }

    #[test]
    fn a_local_sender_does_not_block_on_an_exited_process_that_is_still_registered() {
        let all = mailboxes(10, 1000);
        let serial = Serial(1);
        let queue = Arc::new(MailboxQueue::new(Some(serial), all.limits(), Arc::default()));
        all.directory.write().add(serial, Arc::clone(&queue), None, None, false).unwrap();
        queue.close();

        let process = Destination::Process(ProcessAt { birth: all.birth(), serial });
        all.deliver_local(lane(), &process, Bytes::new()).unwrap();
        assert_eq!(all.flow.losses.count(LossCause::NoReceiver), 1);
    }

    #[tokio::test]
    async fn a_closed_mailbox_returns_none_after_its_last_message() {
        let all = mailboxes(10, 1000);
        let mut inbox = all.inbox().unwrap();
        all.deliver(lane(), &mut arrived(&[("", "1")]), Instant::default).unwrap();

        all.close();
        assert_eq!(inbox.recv().await.unwrap().payload, "1");
        assert_eq!(inbox.recv().await, None);
        assert_eq!(all.register("late").unwrap_err(), NodeError::Stopped);
    }
}
