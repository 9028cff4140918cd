//! A host's mailboxes, for its processes and for the application. [`Admission`] decides what each
//! one accepts.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::iter::from_fn;

use bytes::Bytes;

use super::mailbox_map::{Key, MailboxMap};
use super::shrinking::Oversized;
use super::{Head, HostEvent, HostOptions, ProcessHost};
use crate::interface::{Delivery, Event, Receivers, Signal};
use crate::node::Node;
use crate::processes::host::{Directory, Intake, NameRefused, Queued, Runner, SignalIndex};
use crate::processes::mailbox::{
    Admission, Arrival, FlowControl, INBOX_GRACE, Load, Offerers, Revoked, Sender,
};
use crate::processes::{Actor, Input, Offer};
use crate::types::ordered::OrderedSet;
use crate::types::usage::Usage;
use crate::types::{
    HandlerId, Instant, LossCause, LossLedger, ProcessId, ProcessName, ReplyTo, Serial,
};
use crate::wire::Destination;

/// A mailbox keeps the capacity for this many entries.
const SMALL_MAILBOX: usize = 8;

#[derive(Debug)]
pub(super) struct Mailboxes {
    pub(super) directory: Directory<Key>,
    pub(super) all: MailboxMap,
    last_named: u64,
    pub(super) flow: FlowControl,
    pub(super) losses: LossLedger,
    pub(super) oversized: Oversized,
    /// The blocked effects that are ready for a retry.
    pub(super) woken: VecDeque<Head>,
    /// The processes whose turn at the mailbox of another process has begun, each with that one.
    pub(super) woken_offerers: VecDeque<(Serial, Serial)>,
    /// The processes that buffer output for a slow receiver.
    pub(super) buffering: OrderedSet<Serial>,
    /// Until this time, senders wait for a full inbox that the application has not opened yet.
    pub(super) grace_until: Option<Instant>,
    /// The open requests that no process has dequeued. `None` until a shutdown needs them.
    pub(super) queued: Option<OrderedSet<ReplyTo>>,
}

#[derive(Debug)]
pub(super) struct Mailbox {
    pub(super) destination: Destination,
    pub(super) admission: Admission,
    /// The first entry is never a revoked signal.
    entries: VecDeque<Entry>,
    pub(super) usage: Usage<SMALL_MAILBOX>,
    /// The signals that were moved out of `entries` while the actor accepted only urgent ones.
    signals: SignalIndex,
    revoked: Revoked,
    /// The local sends that are blocked on this mailbox, oldest first.
    senders: VecDeque<Head>,
    offerers: Offerers<()>,
}

#[derive(Clone, Debug)]
pub(super) enum Entry {
    Message(Delivery),
    /// A request or a signal.
    Other(Input),
}

/// What became of an entry that was added to a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Added {
    /// The inbox is full, and was not opened within the grace period.
    Dropped,
    /// The mailbox was empty.
    First,
    LaterSignal,
    LaterMessage,
}

/// The receivers that currently exist. The node acknowledges only messages for them.
#[derive(Debug)]
struct LiveReceivers<'a> {
    mailboxes: &'a Mailboxes,
    has_inbox: bool,
    has_all_names: bool,
}

impl ProcessHost {
    /// Opens the inbox or a named mailbox, with the capacity `limit`. An existing inbox keeps its
    /// messages and its capacity.
    ///
    /// # Errors
    /// If the name is not free, or the destination is a process.
    pub fn open(&mut self, destination: &Destination, limit: Load) -> Result<(), NameRefused> {
        let mailboxes = &mut self.mailboxes;
        let key = match destination {
            Destination::Inbox => {
                mailboxes.grace_until = None;
                Key::Inbox
            }
            Destination::Process(at) => return Err(NameRefused::OfProcess(at.serial)),
            Destination::Name(_) => {
                mailboxes.last_named += 1;
                let name = destination.as_name();
                let key = Key::Named(mailboxes.last_named);
                mailboxes.directory.open(name.ok_or(NameRefused::Reserved)?, key)?;
                key
            }
        };
        let new = Mailbox::new(destination.clone(), Admission::new(limit));
        mailboxes.all.get_or_insert(key, new).admission.open();
        if let Some(name) = destination.as_name() {
            self.on_registered(Event::MailboxOpened { name: name.into() });
        }
        Ok(())
    }

    /// Takes the next message from the inbox, or from a mailbox of [`ProcessHost::open`].
    pub fn recv(&mut self, destination: &Destination) -> Option<Delivery> {
        match self.mailboxes.take(self.mailboxes.find_open(destination)?)? {
            Entry::Message(delivery) => Some(delivery),
            Entry::Other(_) => None,
        }
    }

    /// Removes the inbox or a mailbox of [`ProcessHost::open`], and drops its messages. Blocked
    /// senders resume.
    pub fn close(&mut self, destination: &Destination) {
        if let Some(key) = self.mailboxes.find_open(destination) {
            destination.as_name().and_then(|name| self.mailboxes.directory.close(name));
            self.mailboxes.record_unhandled(key);
            self.mailboxes.remove(key);
        }
    }

    /// The destinations of the inbox and of the mailboxes of [`ProcessHost::open`].
    pub fn opened(&self) -> impl Iterator<Item = &Destination> {
        self.mailboxes.all.of_application().map(|(_, mailbox)| &mailbox.destination)
    }

    /// Whether a mailbox of [`ProcessHost::open`] has this name. The node does not know these
    /// names.
    pub(crate) fn has_mailbox(&self, name: &ProcessName) -> bool {
        matches!(self.mailboxes.directory.named(name.as_str()), Some(Key::Named(_)))
    }

    /// Returns how much is queued in a destination's mailbox, or `None` if it has no mailbox.
    #[must_use]
    pub fn waiting(&self, destination: &Destination) -> Option<Load> {
        Some(self.mailboxes.get(self.mailboxes.find(destination)?)?.admission.load())
    }

    /// The process that receives the messages for a destination.
    #[must_use]
    pub fn process_at(&self, destination: &Destination) -> Option<Serial> {
        match self.mailboxes.find(destination)? {
            Key::Process(process) => Some(process),
            Key::Inbox | Key::Named(_) => None,
        }
    }

    /// Returns the admission control of a destination's mailbox. A driver that can pause reading
    /// from a connection consults it before passing a frame to the node: see
    /// [`mailbox`](crate::processes::mailbox).
    pub fn admission(
        &mut self,
        destination: &Destination,
    ) -> Option<(&mut Admission, &mut FlowControl)> {
        let key = self.mailboxes.find(destination)?;
        Some((&mut self.mailboxes.all.get_mut(key)?.admission, &mut self.mailboxes.flow))
    }

    /// The flow control of the node, for the driver's own subscriptions to broadcasts.
    pub const fn flow(&mut self) -> &mut FlowControl {
        &mut self.mailboxes.flow
    }

    /// Puts a message into its mailbox even if that is full, because the node may already have
    /// acknowledged it. Returns the message if the driver must handle it.
    pub(super) fn deliver(&mut self, node: &Node, delivery: Delivery) -> Option<Delivery> {
        let Delivery { from, destination, .. } = &delivery;
        let Some(key) = self.mailboxes.find(destination) else {
            let is_returned =
                self.options.returns_unclaimed && !matches!(destination, Destination::Process(_));
            // A returned inbox message is not counted, because the driver always has a receiver for
            // it.
            if !(is_returned && *destination == Destination::Inbox) {
                self.mailboxes.losses.record_message(
                    LossCause::NoReceiver,
                    destination,
                    &delivery.payload,
                );
            }
            return is_returned.then_some(delivery);
        };

        let Mailboxes { all, flow, .. } = &mut self.mailboxes;
        let mailbox = all.get_mut(key)?;
        let admission = &mut mailbox.admission;
        if matches!(key, Key::Process(_)) {
            self.counters.delivered += 1;
            self.counters.overflowed += u64::from(!admission.has_room());
        }

        // A driver that cannot pause reading from a connection has skipped admission control. Only
        // a `Hold` message can slow down the peer then, so the mailbox requests one immediately.
        if !admission.admits_local() && *from != self.me.node {
            let sender = Sender::of(node.routes(), *from);
            admission.admits(Arrival::Indirect(destination), sender, flow);
        }

        let added = mailbox.add(Entry::Message(delivery), flow);
        self.on_added(key, added);
        None
    }

    /// Delivers a broadcast to a subscribed process, unless its mailbox is full.
    pub(super) fn deliver_broadcast(&mut self, handler: HandlerId, delivery: Delivery) {
        let Some(key) = self.mailboxes.find(&delivery.destination) else { return };
        match self.put_if_room(key, Entry::Message(delivery)) {
            true => self.counters.delivered += 1,
            false => {
                self.mailboxes.losses.record(LossCause::FullProcess, 1);
                self.report_missed(key, handler, 1);
            }
        }
    }

    /// Tells a subscribed process that it has missed broadcasts.
    pub(super) fn report_missed(&mut self, key: Key, handler: HandlerId, count: u64) {
        let Some(mailbox) = self.mailboxes.all.get_mut(key) else { return };
        let trailing = mailbox.entries.iter_mut().rev().map_while(|entry| match entry {
            Entry::Other(Input::Signal(signal)) => Some(signal),
            _ => None,
        });
        if let Some(signal) = Signal::report_missed(trailing, handler, count) {
            self.put(key, signal.into());
        }
    }

    /// Returns `false` if the mailbox is full.
    pub(super) fn put_if_room(&mut self, key: Key, entry: Entry) -> bool {
        let Mailboxes { all, flow, .. } = &mut self.mailboxes;
        let Some(mailbox) = all.get_mut(key) else { return true };
        let has_room = match &entry {
            Entry::Other(Input::Request { payload, .. }) => {
                mailbox.admission.admits_request(payload)
            }
            _ => mailbox.admission.has_room(),
        };
        if has_room {
            let added = mailbox.add(entry, flow);
            self.on_added(key, added);
        } else {
            self.counters.overflowed += 1;
        }
        has_room
    }

    /// Adds an entry to a mailbox, and wakes its receiver if necessary.
    pub(super) fn put(&mut self, key: Key, entry: Entry) {
        let Mailboxes { all, flow, .. } = &mut self.mailboxes;
        if let Some(added) = all.get_mut(key).map(|mailbox| mailbox.add(entry, flow)) {
            self.on_added(key, added);
        }
    }

    #[inline]
    fn on_added(&mut self, key: Key, added: Added) {
        match added {
            Added::First | Added::LaterSignal => self.on_entry(key, added == Added::First),
            // A message behind other entries cannot make the receiver runnable.
            Added::LaterMessage | Added::Dropped => {}
        }
    }

    /// Tells a process that the mailbox of `receiver` has room. The signal goes to the front of its
    /// own mailbox, because that queue may be long.
    pub(super) fn notify_capacity(&mut self, process: Serial, receiver: Serial) {
        let key = Key::Process(process);
        if let Some(mailbox) = self.mailboxes.all.get_mut(key) {
            if let Some(signal) = mailbox.signals.push_front(Offer::room_in(receiver)) {
                mailbox.entries.push_front(signal.into());
            }
            let is_first = false;
            self.on_entry(key, is_first);
        }
    }

    /// Wakes the receiver of a mailbox that has new entries: schedules its actor, or emits
    /// [`HostEvent::Readable`].
    pub(super) fn on_entry(&mut self, key: Key, is_first: bool) {
        match key {
            Key::Process(process)
                if self.processes.get(&process).is_some_and(|one| !one.is_attached()) =>
            {
                self.schedule(process);
            }
            _ if is_first => {
                let destination = self.mailboxes.get(key).map(|it| it.destination.clone());
                self.events.extend(destination.map(HostEvent::Readable));
            }
            _ => {}
        }
    }
}

impl Mailboxes {
    pub(super) fn new(now: Instant, node: &Node, options: &HostOptions) -> Self {
        let has_inbox = !options.returns_unclaimed;
        let mut all = MailboxMap::default();
        if has_inbox {
            let inbox = Mailbox::new(Destination::Inbox, Admission::inbox(options.mailbox));
            all.get_or_insert(Key::Inbox, inbox);
        }
        Self {
            directory: Directory::new(node.own_process().birth),
            all,
            last_named: 0,
            flow: FlowControl::new(options.overflow_bytes).with_losses(node.loss_ledger()),
            losses: node.loss_ledger().clone(),
            oversized: Oversized::default(),
            woken: VecDeque::new(),
            woken_offerers: VecDeque::new(),
            buffering: OrderedSet::new(),
            grace_until: has_inbox.then(|| now + INBOX_GRACE),
            queued: None,
        }
    }

    pub(super) fn add_process(
        &mut self,
        process: ProcessId,
        limit: Load,
        name: Option<&ProcessName>,
        supervisor: Option<Serial>,
        is_of_library: bool,
    ) -> Result<(), NameRefused> {
        let key = Key::Process(process.serial);
        self.directory.add(process.serial, key, name, supervisor, is_of_library)?;
        let mailbox = Mailbox::new(Destination::of(&process.into()), Admission::new(limit));
        self.all.get_or_insert(key, mailbox);
        Ok(())
    }

    pub(super) fn remove_process(&mut self, process: Serial) {
        if !self.directory.is_of_library(process) {
            self.record_unhandled(Key::Process(process));
        }
        self.buffering.remove(&process);
        self.directory.remove(process);
        self.remove(Key::Process(process));
    }

    fn record_unhandled(&self, key: Key) {
        let entries = self.all.get(key).into_iter().flat_map(|mailbox| &mailbox.entries);
        self.losses.record_payloads(LossCause::Unhandled, entries.filter_map(Entry::as_message));
    }

    fn remove(&mut self, key: Key) {
        if let Some(mut mailbox) = self.all.remove(key) {
            mailbox.admission.close(&mut self.flow);
            self.oversized.mailboxes.remove(&key);
            self.woken_offerers.extend(from_fn(|| mailbox.next_offerer(key, &self.directory)));
            self.woken.extend(mailbox.senders.drain(..));
        }
    }

    pub(super) fn update_name(&mut self, node: &Node, name: &ProcessName) {
        self.directory.update(name, node.whereis(name).map(|process| process.serial));
    }

    #[inline]
    pub(super) fn find(&self, destination: &Destination) -> Option<Key> {
        match destination {
            Destination::Inbox => self.all.get(Key::Inbox).map(|_| Key::Inbox),
            _ => self.directory.find(destination).copied(),
        }
    }

    /// As [`Mailboxes::find`], for a mailbox of the application.
    fn find_open(&self, destination: &Destination) -> Option<Key> {
        self.find(destination).filter(|key| !matches!(key, Key::Process(_)))
    }

    #[inline]
    pub(super) fn get(&self, key: Key) -> Option<&Mailbox> {
        self.all.get(key)
    }

    /// Counts the inputs that an actor has buffered as a use of its mailbox.
    pub(super) fn record_backlog(&mut self, process: Serial, backlog: usize) {
        let key = Key::Process(process);
        if let Some(mailbox) = self.all.get_mut(key) {
            self.oversized.record(key, mailbox, backlog);
        }
    }

    /// Removes the first entry of a mailbox.
    pub(super) fn take(&mut self, key: Key) -> Option<Entry> {
        self.take_with(key, Mailbox::take_first)
    }

    /// Removes the entry that an actor handles next.
    pub(super) fn take_for(&mut self, runner: &Runner) -> Option<Entry> {
        self.take_with(Key::Process(runner.me().serial), |mailbox| match runner.intake() {
            Intake::All => mailbox.take_first(),
            Intake::Urgent => mailbox.scanned().take_urgent(runner.actor()).map(Entry::from),
            Intake::Nothing => None,
        })
    }

    fn take_with(
        &mut self,
        key: Key,
        take: impl FnOnce(&mut Mailbox) -> Option<Entry>,
    ) -> Option<Entry> {
        let mailbox = self.all.get_mut(key)?;
        self.oversized.record(key, mailbox, mailbox.len());
        let entry = take(mailbox)?;
        if let Some(bytes) = entry.bytes() {
            mailbox.admission.remove(bytes, &mut self.flow);
        }
        if mailbox.offerers.has_sleeper() || !mailbox.senders.is_empty() {
            self.wake_senders(key);
        }
        Some(entry)
    }

    /// Counts what an actor has buffered in place of its mailbox.
    pub(super) fn set_buffered(&mut self, process: Serial, buffered: Load) {
        let key = Key::Process(process);
        if let Some(mailbox) = self.all.get_mut(key) {
            mailbox.admission.set_buffered(buffered, &mut self.flow);
            self.wake_senders(key);
        }
    }

    /// Wakes the next offerer and the oldest blocked sender of a mailbox, if it has capacity.
    fn wake_senders(&mut self, key: Key) {
        let Some(mailbox) = self.all.get_mut(key) else { return };
        if mailbox.offerers.has_sleeper() {
            self.woken_offerers.extend(mailbox.next_offerer(key, &self.directory));
        }
        if !mailbox.admission.has_room() {
            return;
        }

        // Wake all senders once the mailbox is empty. A single woken sender may have exited, and
        // the others would then wait forever.
        match mailbox.admission.load().messages {
            0 => self.woken.extend(mailbox.senders.drain(..)),
            _ => self.woken.extend(mailbox.senders.pop_front()),
        }
    }

    /// Adds a message that an actor forwards. Returns `false` if the mailbox is full. If the
    /// mailbox was empty, its key is added to `filled`.
    pub(super) fn offer(&mut self, offer: Offer, filled: &mut Vec<Key>) -> bool {
        let Offer { to, from, channel, payload, wake, ends_turn } = offer;
        let key = Key::Process(to);
        // If the receiver has exited, drop the message, because the sender has nothing to wait for.
        let Some(mailbox) = self.all.get_mut(key) else {
            self.losses.record_payloads(LossCause::NoReceiver, (!ends_turn).then_some(&payload));
            return true;
        };
        if let Some(offerer) = wake.filter(|_| ends_turn) {
            mailbox.offerers.remove(offerer);
            self.woken_offerers.extend(mailbox.next_offerer(key, &self.directory));
            return true;
        }
        if !mailbox.admission.has_room() {
            if let Some(offerer) = wake {
                mailbox.offerers.wait(offerer, (), |other, ()| self.directory.contains(other));
            }
            return false;
        }
        mailbox.admission.add(payload.len(), &mut self.flow);
        filled.extend(mailbox.entries.is_empty().then_some(key));
        mailbox.entries.push_back(Entry::Other(Input::Message { from, channel, payload }));
        true
    }

    pub(super) fn wait_for_room(&mut self, key: Key, head: Head) {
        let Some(Mailbox { senders, .. }) = self.all.get_mut(key) else { return };
        if senders.len() == senders.capacity() {
            senders.retain(|(sender, _)| self.directory.contains(*sender));
            // Double the capacity, so that this scan for exited senders stays rare.
            senders.reserve(senders.len());
        }
        senders.push_back(head);
    }

    /// Removes the queued signals of a monitor, call or timer that the process has canceled.
    pub(super) fn revoke(&mut self, process: Serial, number: u64) {
        let Some(mailbox) = self.all.get_mut(Key::Process(process)) else { return };
        mailbox.signals.revoke(number);
        if mailbox.has_signal_entries() {
            mailbox.revoked.revoke(number, &mut mailbox.entries, Entry::as_signal);
        }
    }

    /// Returns the receivers for one event of the node. If the inbox is reported as accepting, it
    /// stays so until [`Mailboxes::on_actions_performed`].
    #[inline]
    pub(super) fn receivers(&mut self, options: &HostOptions) -> impl Receivers + use<'_> {
        let has_all_names = options.returns_unclaimed;
        let inbox = self.all.get_mut(Key::Inbox);
        let has_inbox = inbox.map_or(has_all_names, |inbox| inbox.admission.promise());
        LiveReceivers { mailboxes: self, has_inbox, has_all_names }
    }

    #[inline]
    pub(super) fn on_actions_performed(&mut self, now: Instant) {
        let is_grace_over = self.grace_until.take_if(|until| *until <= now).is_some();
        let Some(inbox) = self.all.get_mut(Key::Inbox) else { return };
        inbox.admission.on_promises_kept(&mut self.flow);
        // If the application has not opened the inbox in time, senders stop waiting for it.
        if is_grace_over {
            inbox.admission.abandon(&mut self.flow);
            self.woken.extend(inbox.senders.drain(..));
        }
    }
}

impl Mailbox {
    pub(super) fn has_waiting_senders(&self) -> bool {
        !self.senders.is_empty() || self.admission.has_waiting_peer()
    }

    const fn new(destination: Destination, admission: Admission) -> Self {
        Self {
            destination,
            admission,
            entries: VecDeque::new(),
            usage: Usage::NONE,
            signals: SignalIndex::NONE,
            revoked: Revoked::NONE,
            senders: VecDeque::new(),
            offerers: Offerers::NONE,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
        self.senders.shrink_to_fit();
    }

    /// Begins the turn of the next offerer, if there is room. Returns it with the mailbox's process.
    fn next_offerer(&mut self, key: Key, directory: &Directory<Key>) -> Option<(Serial, Serial)> {
        let (Key::Process(receiver), true) = (key, self.admission.admits_local()) else {
            return None;
        };
        let (offerer, ()) = self.offerers.wake_next(|other, ()| directory.contains(other))?;
        Some((offerer, receiver))
    }

    #[inline]
    fn add(&mut self, entry: Entry, flow: &mut FlowControl) -> Added {
        let added = match entry.bytes() {
            Some(bytes) if !self.admission.add(bytes, flow) => return Added::Dropped,
            _ if self.entries.is_empty() => Added::First,
            Some(_) => Added::LaterMessage,
            None => Added::LaterSignal,
        };
        self.entries.push_back(entry);
        added
    }

    /// Whether the actor accepts one of the entries now.
    pub(super) fn has_input_for(&mut self, runner: &Runner) -> bool {
        match runner.intake() {
            Intake::All => !self.entries.is_empty() || self.signals.due().is_some(),
            Intake::Urgent => self.scanned().urgent(runner.actor()).is_some(),
            Intake::Nothing => false,
        }
    }

    /// A copy of the entry that [`Mailboxes::take_for`] would return.
    pub(super) fn peek(&self, runner: &Runner) -> Option<Entry> {
        match runner.intake() {
            Intake::All => {
                let due = self.signals.due().cloned().map(Entry::from);
                due.or_else(|| self.entries.front().cloned())
            }
            Intake::Urgent => self.peek_urgent(runner.actor()).map(Entry::from),
            Intake::Nothing => None,
        }
    }

    fn peek_urgent(&self, actor: &dyn Actor) -> Option<Signal> {
        let indexed = self.signals.urgent(actor).cloned();
        if indexed.is_some() || !self.has_signal_entries() {
            return indexed;
        }
        // This is rare, because a scan precedes each `HostEvent::Ready` of a full actor.
        let mut signals = self.signals.clone();
        signals.scan([&mut self.entries.clone()], &self.revoked);
        signals.take_urgent(actor)
    }

    fn take_first(&mut self) -> Option<Entry> {
        if let Some(signal) = self.signals.take_due() {
            return Some(signal.into());
        }
        let entry = self.entries.pop_front()?;
        self.signals.on_entry_taken();
        self.revoked.trim(&mut self.entries, Entry::as_signal);
        Some(entry)
    }

    /// Returns the index, with all signals of the mailbox in it.
    fn scanned(&mut self) -> &mut SignalIndex {
        if self.has_signal_entries() {
            self.signals.scan([&mut self.entries], &self.revoked);
        }
        &mut self.signals
    }

    fn has_signal_entries(&self) -> bool {
        self.entries.len() > self.admission.load().messages
    }
}

impl Entry {
    const fn as_message(&self) -> Option<&Bytes> {
        match self {
            Self::Message(delivery) => Some(&delivery.payload),
            Self::Other(input) => input.as_message(),
        }
    }

    const fn as_signal(&self) -> Option<&Signal> {
        match self {
            Self::Message(_) => None,
            Self::Other(input) => input.as_signal(),
        }
    }

    /// The payload length, or `None` for a signal, because signals do not count toward the limit.
    fn bytes(&self) -> Option<usize> {
        match self {
            Self::Message(Delivery { payload, .. })
            | Self::Other(Input::Message { payload, .. } | Input::Request { payload, .. }) => {
                Some(payload.len())
            }
            Self::Other(Input::Signal(_)) => None,
        }
    }
}

impl From<Signal> for Entry {
    fn from(signal: Signal) -> Self {
        Self::Other(Input::Signal(signal))
    }
}

impl From<Entry> for Input {
    fn from(entry: Entry) -> Self {
        match entry {
            Entry::Message(Delivery { from, channel, payload, .. }) => {
                Self::Message { from, channel, payload }
            }
            Entry::Other(input) => input,
        }
    }
}

impl<'a> From<&'a Entry> for Queued<'a> {
    fn from(entry: &'a Entry) -> Self {
        match entry {
            Entry::Message(delivery) => Self::Work(delivery.from),
            Entry::Other(input) => input.into(),
        }
    }
}

impl Receivers for LiveReceivers<'_> {
    fn accepts(&self, destination: &Destination) -> bool {
        match destination {
            Destination::Inbox => self.has_inbox,
            Destination::Name(_) if self.has_all_names => true,
            _ => self.mailboxes.directory.find(destination).is_some(),
        }
    }

    fn admits_detached(&self, destination: &Destination) -> bool {
        let mailbox = self.mailboxes.find(destination).and_then(|key| self.mailboxes.get(key));
        mailbox.is_none_or(|mailbox| mailbox.admission.admits_detached())
    }

    fn defer_exit(&self, process: Serial) -> bool {
        self.mailboxes.buffering.contains(&process)
    }

    fn is_queued(&self, request: &ReplyTo) -> bool {
        self.mailboxes.queued.as_ref().is_some_and(|queued| queued.contains(request))
    }
}
