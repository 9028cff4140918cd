//! The mailboxes of one node under any senders and receivers, compared with plain lists and sets.

use std::collections::{BTreeSet, VecDeque};

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::processes::mailbox::{
    Admission, Arrival, ENTRY_BYTES, FlowControl, Load, PATIENCE, Patience, Sender,
};
use partisan_proto::wire::{Destination, ReceiverId};
use partisan_proto::{Duration, Epoch, Event, Instant, NodeId};

/// The inbox is the first mailbox.
const MAILBOXES: usize = 3;
/// The last peer has no flow control.
const PEERS: usize = 3;

/// What happens next. The first number selects a mailbox, unless a variant says otherwise.
#[derive(Debug, Arbitrary)]
enum Move {
    /// A peer sends up to eight messages of this size, plain ones or others.
    Arrive(u8, u8, u8, u8, bool),
    /// The application sends a message of this size.
    Send(u8, u8),
    /// The receiver takes up to eight messages, one by one.
    Take(u8, u8),
    /// The receiver takes all messages at once.
    TakeAll(u8),
    /// The receiver of a named mailbox ends, and another one takes the name.
    Replace(bool),
    /// This peer begins a new session.
    Reconnect(u8),
    /// The node acknowledges up to eight messages for the inbox in one step.
    Acknowledge(u8),
    /// The grace of the inbox ends, or with 0 the application opens it.
    Inbox(u8),
}

struct Mailbox {
    destination: Destination,
    admission: Admission,
    /// The sizes of the messages that wait.
    queue: VecDeque<usize>,
}

struct Game {
    max: Load,
    budget: usize,
    now: Instant,
    flow: FlowControl,
    mailboxes: [Mailbox; MAILBOXES],
    peers: [(Sender, Patience); PEERS],
    /// The requests to wait, as the peers know them.
    held: BTreeSet<(NodeId, ReceiverId)>,
    is_opened: bool,
    is_grace_over: bool,
    dropped: u64,
}

/// Any senders and receivers. No sender waits for a mailbox with room, only an inbox that was never
/// opened drops messages, and a mailbox exceeds its limit only within the budget and for peers that
/// it has asked to wait.
pub fn admission(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok((messages, bytes, budget)) = <(u8, u8, u8)>::arbitrary(&mut data) else {
        return;
    };
    let max = Load { messages: 1 + usize::from(messages % 8), bytes: 1 + 4 * usize::from(bytes) };
    let mut game = Game::new(max, 8 * usize::from(budget));
    while !data.is_empty()
        && let Ok(step) = Move::arbitrary(&mut data)
    {
        game.play(step);
        game.check();
    }
}

impl Game {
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
            held: BTreeSet::new(),
            is_opened: false,
            is_grace_over: false,
            dropped: 0,
        }
    }

    fn play(&mut self, step: Move) {
        let index = |number: u8| usize::from(number) % MAILBOXES;
        match step {
            Move::Arrive(to, from, count, bytes, is_plain) => {
                self.now += Duration::from_millis(bytes.into());
                for _ in 0..=count % 8 {
                    if self.is_admitted(index(to), usize::from(from) % PEERS, is_plain) {
                        self.add(index(to), bytes.into());
                    }
                }
            }
            Move::Send(to, bytes) if self.mailboxes[index(to)].admission.admits_local() => {
                assert!(!self.is_full(index(to)) || self.may_drop(index(to)));
                self.add(index(to), bytes.into());
            }
            Move::Send(to, _) => assert!(self.is_full(index(to)), "a sender waits for nothing"),
            Move::Take(from, count) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[index(from)];
                let taken = queue.drain(..queue.len().min(1 + usize::from(count % 8)));
                taken.for_each(|bytes| admission.remove(bytes, &mut self.flow));
            }
            Move::TakeAll(from) => {
                self.mailboxes[index(from)].queue.clear();
                self.mailboxes[index(from)].admission.set_load(Load::default(), &mut self.flow);
            }
            Move::Replace(second) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[1 + usize::from(second)];
                admission.close(&mut self.flow);
                assert!(admission.admits_local() && !admission.add(1, &mut self.flow));
                (*admission, *queue) = (Admission::new(self.max), VecDeque::new());
            }
            Move::Reconnect(peer) => {
                let (sender, _) = &mut self.peers[usize::from(peer) % PEERS];
                sender.session = sender.session.map(|epoch| Epoch(epoch.0 + 1));
                self.held.retain(|(node, _)| *node != sender.node);
            }
            Move::Acknowledge(count) => {
                let Mailbox { admission, queue, .. } = &mut self.mailboxes[0];
                for _ in 0..(0..=count % 8).filter(|_| admission.promise()).count() {
                    assert!(admission.add(1, &mut self.flow), "an acknowledged message is lost");
                    queue.push_back(1);
                }
                admission.on_promises_kept(&mut self.flow);
            }
            Move::Inbox(number) if number % 8 == 0 => {
                self.mailboxes[0].admission.open();
                self.is_opened = true;
            }
            Move::Inbox(_) => {
                self.mailboxes[0].admission.abandon(&mut self.flow);
                self.is_grace_over = true;
            }
        }
    }

    /// Offers a frame as a connection does. If it is refused, the receiver makes no room.
    fn is_admitted(&mut self, to: usize, from: usize, is_plain: bool) -> bool {
        let needs_budget = self.is_full(to) && !self.may_drop(to);
        let Mailbox { destination, admission, .. } = &mut self.mailboxes[to];
        let (sender, patience) = &mut self.peers[from];
        let arrival =
            if is_plain { Arrival::Plain(destination) } else { Arrival::Indirect(destination) };
        let mut is_admitted = admission.admits(arrival, *sender, &mut self.flow);
        if !is_admitted {
            if let Some(deadline) = patience.begin(self.now, admission) {
                assert!(self.now < deadline && deadline <= self.now + PATIENCE);
                self.now = deadline;
                patience.expire(deadline, admission);
            }
            is_admitted = admission.admits(arrival, *sender, &mut self.flow);
        }
        let sender = *sender;
        let receiver = ReceiverId::of(destination);
        self.tell_peers();
        let may_overflow = sender.session.is_some() && self.flow.overflow() < self.budget;
        assert_eq!(is_admitted, !needs_budget || may_overflow);
        let is_held = self.held.contains(&(sender.node, receiver));
        assert_eq!(is_held, needs_budget && sender.session.is_some());
        is_admitted
    }

    fn add(&mut self, to: usize, bytes: usize) {
        let is_kept = self.mailboxes[to].admission.add(bytes, &mut self.flow);
        assert_eq!(is_kept, !(self.is_full(to) && self.may_drop(to)));
        self.mailboxes[to].queue.extend(is_kept.then_some(bytes));
        self.dropped += u64::from(!is_kept);
    }

    fn tell_peers(&mut self) {
        while let Some(event) = self.flow.next_event() {
            match event {
                Event::ReceiverFull { node, receiver } => {
                    assert!(self.held.insert((node, receiver)), "a peer is asked twice");
                }
                Event::ReceiverReady { node, receiver } => _ = self.held.remove(&(node, receiver)),
                other => panic!("{other:?}"),
            }
        }
    }

    fn check(&mut self) {
        self.tell_peers();
        let mut overflow = 0;
        for (index, mailbox) in self.mailboxes.iter().enumerate() {
            let load = self.load(index);
            assert_eq!(mailbox.admission.load(), load);
            overflow += load.bytes.saturating_sub(self.max.bytes);
            overflow += load.messages.saturating_sub(self.max.messages) * ENTRY_BYTES;
            let receiver = ReceiverId::of(&mailbox.destination);
            if self.held.iter().any(|(_, held)| *held == receiver) {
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
