//! A forwarder whose state is shared with the connections of its node.
//!
//! Waking the process for a publication costs more than delivering it. So a connection delivers a
//! publication itself if that needs no message, no timer and no waiting. The process handles all other
//! cases: a new feed, a loss, a full subscriber, a confirmation that is due. Later publications then
//! queue in its mailbox until it is idle again, which preserves both order and backpressure.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use core::panic::RefUnwindSafe;

use bytes::Bytes;

use super::Forwarder;
use crate::processes::description::Description;
use crate::processes::offer::{DirectDelivery, RunMailboxes};
use crate::processes::{Actor, ActorContext, Input};
use crate::services::topics::TopicName;
use crate::types::sync::Mutex;
use crate::types::{ChannelId, Instant, NodeId, ProcessId};

/// A larger fan-out is left to the process, so that it does not delay the connection's other traffic.
const MAX_DIRECT_SUBSCRIBERS: usize = 16;

/// The process of a [`Forwarder`].
#[derive(Debug)]
pub(crate) struct SharedForwarder {
    state: Arc<State>,
    /// A copy, because drivers ask several times in each step.
    is_full: bool,
}

/// A connection never waits for this lock, and holds it for one bounded fan-out.
#[derive(Debug)]
struct State(Mutex<Forwarder>);

/// A panic ends the process, and a driver delivers nothing for a process that has ended.
impl RefUnwindSafe for State {}

impl SharedForwarder {
    pub(crate) fn new(server: ProcessId, topic: TopicName) -> Self {
        Self { state: Arc::new(State(Mutex::new(Forwarder::new(server, topic)))), is_full: false }
    }
}

impl DirectDelivery for State {
    fn try_deliver(
        &self,
        now: Instant,
        mailboxes: &dyn RunMailboxes,
        from: (NodeId, ChannelId),
        message: &mut Bytes,
    ) -> bool {
        let Some(mut forwarder) = self.0.try_lock() else { return false };
        let is_waiting = forwarder.is_full() || !forwarder.reorder.is_empty();
        if is_waiting || forwarder.subscribers.len() > MAX_DIRECT_SUBSCRIBERS {
            return false;
        }

        let bytes = message.len();
        forwarder.deliver_run(mailboxes, from, message, |it| !it.must_confirm(now, bytes)).is_some()
    }
}

impl Actor for SharedForwarder {
    fn is_of_library(&self) -> bool {
        true
    }

    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.state.0.lock().start(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let mut forwarder = self.state.0.lock();
        forwarder.handle(cx, input);
        self.is_full = forwarder.is_full();
    }

    fn takes_runs(&self) -> bool {
        true
    }

    fn direct_delivery(&self) -> Option<Arc<dyn DirectDelivery>> {
        Some(Arc::clone(&self.state) as _)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn awaits(&self, number: u64) -> bool {
        self.state.0.lock().awaits(number)
    }

    fn label(&self) -> Cow<'static, str> {
        self.state.0.lock().label()
    }

    fn describe(&self) -> Description {
        self.state.0.lock().describe()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;
    use core::sync::atomic::AtomicUsize;
    use core::sync::atomic::Ordering::Relaxed;

    use super::super::*;
    use super::*;
    use crate::processes::Offer;
    use crate::processes::mailbox::Load;
    use crate::processes::testing::Bench;
    use crate::types::sync::testing::{check, spawn};

    const FROM: (NodeId, ChannelId) = (Bench::ME.node, ChannelId::DEFAULT);

    #[derive(Debug)]
    struct Mailboxes {
        full: Option<Serial>,
        added: AtomicUsize,
    }

    impl RunMailboxes for Mailboxes {
        fn has_room(&self, process: Serial, _: Load) -> bool {
            self.full != Some(process)
        }

        fn add(&self, _: Serial, _: (NodeId, ChannelId), run: EventRun) {
            self.added.fetch_add(run.load().messages, Relaxed);
        }
    }

    /// A forwarder that has delivered publication 0 to the subscribers 7, 8 and so on.
    struct Topic {
        forwarder: SharedForwarder,
        bench: Bench,
    }

    impl Topic {
        fn new(subscribers: usize, when_full: WhenFull) -> Self {
            let forwarder = SharedForwarder::new(Bench::ME, TopicName::new("t").unwrap());
            let mut topic = Self { forwarder, bench: Bench::new() };
            for serial in (7..).take(subscribers) {
                topic.put(ForwarderMessage::Add(Serial(serial), when_full).write());
            }
            topic.put(publication(0, 1));
            topic.bench.effects.clear();
            topic
        }

        /// Delivers a message through the forwarder's process.
        fn put(&mut self, payload: Bytes) {
            self.bench.handle(
                &mut self.forwarder,
                Input::Message { from: FROM.0, channel: FROM.1, payload },
            );
        }

        /// Offers a publication on a connection's fast path. Returns how many copies that
        /// delivered.
        fn deliver(&self, number: u64, length: usize) -> usize {
            let full = self.bench.full.first().copied();
            let mailboxes = Mailboxes { full, added: AtomicUsize::new(0) };
            let mut message = publication(number, length);
            let is_taken =
                self.forwarder.state.try_deliver(Instant::ZERO, &mailboxes, FROM, &mut message);
            assert!(is_taken || message == publication(number, length));
            mailboxes.added.into_inner()
        }
    }

    fn publication(number: u64, length: usize) -> Bytes {
        let path = FeedPath { channel: FROM.1, is_direct: true };
        record::write(Stamp { run: Run(1), path, feed: 1, number }, &vec![0; length])
    }

    #[test]
    fn a_connection_and_the_process_continue_the_same_feed() {
        let mut topic = Topic::new(2, WhenFull::Miss);
        // The fast path takes only the next publication, and makes one copy per subscriber.
        assert_eq!([2, 1, 1, 2].map(|number| topic.deliver(number, 1)), [0, 2, 0, 2]);

        topic.put(publication(3, 1));
        assert_eq!(topic.bench.take(7).len(), 2, "publications 0 and 3, and no notice of a loss");
        assert_eq!(topic.deliver(4, 1), 2);

        topic.put(publication(6, 1));
        assert_eq!(topic.deliver(5, 1), 0, "only the process can release publication 6");
    }

    #[test]
    fn a_direct_delivery_overtakes_neither_a_blocked_copy_nor_the_notice_of_a_loss() {
        for when_full in [WhenFull::Wait, WhenFull::Miss] {
            let mut topic = Topic::new(2, when_full);
            topic.bench.full.insert(Serial(8));
            assert_eq!(topic.deliver(1, 1), 0);
            topic.put(publication(1, 1));
            assert_eq!(topic.forwarder.is_full(), when_full == WhenFull::Wait);

            topic.bench.full.clear();
            assert_eq!(topic.deliver(2, 1), 0);
        }
    }

    #[test]
    fn a_publication_that_needs_a_confirmation_is_left_to_the_process() {
        let mut topic = Topic::new(1, WhenFull::Miss);

        // The second publication brings the bytes up to `PROGRESS_BYTES`.
        assert_eq!([1, 2].map(|number| topic.deliver(number, PROGRESS_BYTES / 2)), [1, 0]);
        topic.put(publication(2, PROGRESS_BYTES / 2));
        // The one effect is the confirmation.
        assert_eq!(topic.bench.effects.len(), 1);
        assert_eq!(topic.deliver(3, PROGRESS_BYTES), 1, "the next one is not due yet");
    }

    #[test]
    fn a_connection_waits_neither_for_a_large_fan_out_nor_for_the_lock() {
        assert_eq!(Topic::new(MAX_DIRECT_SUBSCRIBERS + 1, WhenFull::Miss).deliver(1, 1), 0);
        let topic = Topic::new(MAX_DIRECT_SUBSCRIBERS, WhenFull::Miss);
        assert_eq!(topic.deliver(1, 1), MAX_DIRECT_SUBSCRIBERS);
        let _step = topic.forwarder.state.0.lock();
        assert_eq!(topic.deliver(2, 1), 0);
    }

    /// The mailbox of one subscriber, with the length of each event.
    #[derive(Debug, Default)]
    struct Mailbox(Mutex<Vec<usize>>);

    impl RefUnwindSafe for Mailbox {}

    impl RunMailboxes for Mailbox {
        fn has_room(&self, _: Serial, _: Load) -> bool {
            true
        }

        fn add(&self, _: Serial, _: (NodeId, ChannelId), run: EventRun) {
            self.0.lock().push(run.load().bytes);
        }
    }

    #[test]
    fn two_connections_and_the_process_keep_a_feed_in_order_under_every_interleaving() {
        check(|| {
            let Topic { forwarder, .. } = Topic::new(1, WhenFull::Miss);
            let mailbox = Arc::new(Mailbox::default());

            // Each thread tries a connection's fast path, and falls back to the process.
            let threads = [1, 2, 2].map(|number: usize| {
                let mut forwarder =
                    SharedForwarder { state: Arc::clone(&forwarder.state), is_full: false };
                let mailbox = Arc::clone(&mailbox);
                move || {
                    let mut payload = publication(number as u64, number);
                    if forwarder.state.try_deliver(Instant::ZERO, &*mailbox, FROM, &mut payload) {
                        return;
                    }
                    let mut offer = |offer: Offer| {
                        mailbox.0.lock().push(offer.payload.len());
                        true
                    };
                    let mut numbers = 0;
                    let mut serials = || Serial(0);
                    let mut effects = Vec::new();
                    let cx = ActorContext::new(
                        Instant::ZERO,
                        Bench::ME,
                        &mut numbers,
                        &mut serials,
                        &mut effects,
                    );
                    let input = Input::Message { from: FROM.0, channel: FROM.1, payload };
                    forwarder.handle(&mut cx.offering(&mut offer), input);
                }
            });

            let [first, second, mut duplicate] = threads;
            let threads = [spawn(first), spawn(second)];
            duplicate();
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            // The length of each publication is its number.
            assert_eq!(*mailbox.0.lock(), [1, 2]);
        });
    }
}
