//! Fuzzes mailbox admission and flow control on one node, against a model of lists and sets.

use std::collections::{BTreeSet, VecDeque};

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::driver::mailbox::{
    Admission, Arrival, ENTRY_BYTES, FlowControl, Load, PATIENCE, Patience, Sender,
};
use partisan_proto::types::Epoch;
use partisan_proto::wire::{Destination, ReceiverId};
use partisan_proto::{Duration, Event, Instant, NodeId};

/// The inbox is the first mailbox.
const MAILBOXES: usize = 3;
/// The last peer has no flow control.
const PEERS: usize = 3;

/// One fuzzer step. The first field selects a mailbox, unless the variant says otherwise.
#[derive(Debug, Arbitrary)]
enum Step {
    /// A peer sends up to eight messages. The fields are mailbox, peer, count, size and `is_plain`.
    Arrive(u8, u8, u8, u8, bool),
    /// The application sends a message of this size.
    Send(u8, u8),
    /// The receiver takes up to eight messages, one by one.
    Take(u8, u8),
    /// The receiver takes all messages at once.
    TakeAll(u8),
    /// The receiver of a named mailbox exits, and a new receiver registers the name.
    Replace(bool),
    /// This peer begins a new session.
    Reconnect(u8),
    /// The node acknowledges up to eight messages for the inbox in one step.
    Acknowledge(u8),
    /// The inbox's grace period expires or, for a multiple of 8, the application opens the inbox.
    Inbox(u8),
}

struct Mailbox {
    destination: Destination,
    admission: Admission,
    /// The sizes of the queued messages.
    queue: VecDeque<usize>,
}

struct Harness {
    max: Load,
    budget: usize,
    now: Instant,
    flow: FlowControl,
    mailboxes: [Mailbox; MAILBOXES],
    peers: [(Sender, Patience); PEERS],
    /// Which peer is paused for which receiver, according to the flow control events so far.
    paused: BTreeSet<(NodeId, ReceiverId)>,
    is_opened: bool,
    is_grace_over: bool,
    dropped: u64,
}

/// Fuzzes mailbox flow control with arbitrary senders and receivers. The invariants:
///
/// - No sender is paused for a mailbox that has capacity.
/// - Only an inbox that was never opened drops messages.
/// - A mailbox exceeds its limit only within the overflow budget, and only for paused peers.
pub fn admission(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok((messages, bytes, budget)) = <(u8, u8, u8)>::arbitrary(&mut data) else {
        return;
    };
    let max = Load { messages: 1 + usize::from(messages % 8), bytes: 1 + 4 * usize::from(bytes) };
    let mut harness = Harness::new(max, 8 * usize::from(budget));
    while !data.is_empty()
        && let Ok(step) = Step::arbitrary(&mut data)
    {
        harness.apply(step);
        harness.check();
    }
}

impl Harness {
    fn new(max: Load, budget: usize) -> Self {
        let mailbox = |name| Mailbox {
            destination: Destination::name(name).unwrap_or_default(),
            admission: if name.is_empty() { Admission::inbox(max) } else { Admission::new(max) },
            queue: VecDeque::new(),
        };
        let peer = |number: usize| {
            let session = (number + 1 < PEERS).then_some(Epoch(1));
            (Sender { node: NodeId::from_u64(number as u64), session }, Patience::default())
        };
        Self {
            max,
            budget,
            now: Instant::ZERO,
            flow: FlowControl::new(budget),
            mailboxes: ["", "a", "b"].map(mailbox),
            peers: std::array::from_fn(peer),
            paused: BTreeSet::new(),
            is_opened: false,
            is_grace_over: false,
            dropped: 0,
        }
    }

    fn apply(&mut self, step: Step) {
        let index = |number: u8| usize::from(number) % MAILBOXES;

        match step {
            Step::Arrive(to, from, count, bytes, is_plain) => {
                self.now += Duration::from_millis(bytes.into());
                for _ in 0..=count % 8 {
                    if self.is_admitted(index(to), usize::from(from) % PEERS, is_plain) {
                        self.add(index(to), bytes.into());
                    }
                }
            }
            Step::Send(to, bytes) if self.mailboxes[index(to)].admission.admits_local() => {
                assert!(!self.is_full(index(to)) || self.may_drop(index(to)));
                self.add(index(to), bytes.into());
            }
            Step::Send(to, _) => assert!(self.is_full(index(to)), "a sender waits for nothing"),
            Step::Take(from, count) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[index(from)];
                let taken = queue.drain(..queue.len().min(1 + usize::from(count % 8)));
                taken.for_each(|bytes| admission.remove(bytes, &mut self.flow));
            }
            Step::TakeAll(from) => {
                self.mailboxes[index(from)].queue.clear();
                self.mailboxes[index(from)].admission.set_load(Load::default(), &mut self.flow);
            }
            Step::Replace(second) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[1 + usize::from(second)];
                admission.close(&mut self.flow);
                assert!(admission.admits_local() && !admission.add(1, &mut self.flow));
                *admission = Admission::new(self.max);
                *queue = VecDeque::new();
            }
            Step::Reconnect(peer) => {
                let (sender, _) = &mut self.peers[usize::from(peer) % PEERS];
                sender.session = sender.session.map(|epoch| Epoch(epoch.0 + 1));
                self.paused.retain(|(node, _)| *node != sender.node);
            }
            Step::Acknowledge(count) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[0];
                let promised = (0..=count % 8).filter(|_| admission.promise()).count();
                for _ in 0..promised {
                    assert!(admission.add(1, &mut self.flow), "an acknowledged message is lost");
                    queue.push_back(1);
                }
                admission.on_promises_kept(&mut self.flow);
            }
            Step::Inbox(number) if number % 8 == 0 => {
                self.mailboxes[0].admission.open();
                self.is_opened = true;
            }
            Step::Inbox(_) => {
                self.mailboxes[0].admission.abandon(&mut self.flow);
                self.is_grace_over = true;
            }
        }
    }

    /// Offers a frame as a connection does. If the mailbox refuses it, lets the wait time out
    /// without the receiver taking a message, and offers it once more.
    fn is_admitted(&mut self, to: usize, from: usize, is_plain: bool) -> bool {
        let needs_budget = self.is_full(to) && !self.may_drop(to);
        let Mailbox { destination, admission, .. } = &mut self.mailboxes[to];
        let (sender, timeout) = &mut self.peers[from];
        let arrival =
            if is_plain { Arrival::Plain(destination) } else { Arrival::Indirect(destination) };
        let mut is_admitted = admission.admits(arrival, *sender, &mut self.flow);
        if !is_admitted {
            if let Some(deadline) = timeout.begin(self.now, admission) {
                assert!(self.now < deadline && deadline <= self.now + PATIENCE);
                self.now = deadline;
                timeout.expire(deadline, admission);
            }
            is_admitted = admission.admits(arrival, *sender, &mut self.flow);
        }
        let sender = *sender;
        let receiver = ReceiverId::of(destination);
        self.notify_peers();
        let may_overflow = sender.session.is_some() && self.flow.overflow() < self.budget;
        assert_eq!(is_admitted, !needs_budget || may_overflow);
        let is_paused = self.paused.contains(&(sender.node, receiver));
        assert_eq!(is_paused, needs_budget && sender.session.is_some());
        is_admitted
    }

    fn add(&mut self, to: usize, bytes: usize) {
        let is_kept = self.mailboxes[to].admission.add(bytes, &mut self.flow);
        assert_eq!(is_kept, !(self.is_full(to) && self.may_drop(to)));
        self.mailboxes[to].queue.extend(is_kept.then_some(bytes));
        self.dropped += u64::from(!is_kept);
    }

    fn notify_peers(&mut self) {
        while let Some(event) = self.flow.next_event() {
            match event {
                Event::ReceiverFull { node, receiver } => {
                    assert!(self.paused.insert((node, receiver)), "a peer is asked twice");
                }
                Event::ReceiverReady { node, receiver } => {
                    _ = self.paused.remove(&(node, receiver))
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn check(&mut self) {
        self.notify_peers();
        let mut overflow = 0;
        for (index, mailbox) in self.mailboxes.iter().enumerate() {
            let load = self.load(index);
            assert_eq!(mailbox.admission.load(), load);
            overflow += load.bytes.saturating_sub(self.max.bytes);
            overflow += load.messages.saturating_sub(self.max.messages) * ENTRY_BYTES;
            let receiver = ReceiverId::of(&mailbox.destination);
            if self.paused.iter().any(|(_, paused)| *paused == receiver) {
                assert!(self.is_full(index) && !self.may_drop(index), "a peer waits for nothing");
            }
        }
        assert_eq!(self.flow.overflow(), overflow);
        assert_eq!(self.mailboxes[0].admission.dropped(), self.dropped);
    }

    fn load(&self, mailbox: usize) -> Load {
        let queue = &self.mailboxes[mailbox].queue;
        Load { messages: queue.len(), bytes: queue.iter().sum() }
    }

    fn is_full(&self, mailbox: usize) -> bool {
        let load = self.load(mailbox);
        load.messages >= self.max.messages || load.bytes >= self.max.bytes
    }

    const fn may_drop(&self, mailbox: usize) -> bool {
        mailbox == 0 && self.is_grace_over && !self.is_opened
    }
}
