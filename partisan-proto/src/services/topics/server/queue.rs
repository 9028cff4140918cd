//! The publications that wait in the server.
//!
//! One waits separately for its topic and for each pattern that matches. So each of them has its own order, and
//! a blocked one delays no other. Nor does a blocked node delay the other nodes of its topic. The publisher gets its reply after the last.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::services::topics::{
    MAX_WAITING_BYTES, Publication, TopicName, TopicRefusal, TopicReply,
};
use crate::types::ProcessId;
use crate::types::ordered::OrderedMap;

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) by_topic: OrderedMap<TopicName, Line>,
    /// Those that have come before the server knew the patterns, oldest first.
    pub(super) unmatched: VecDeque<Arc<Waiting>>,
    pub(super) count: usize,
    bytes: usize,
    /// Whether the fast timer must poll the queue, because a publication waits for a node that may
    /// be skipped.
    pub(super) needs_polling: bool,
}

/// The publications that some node has yet to get for one topic or pattern.
#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) waiting: VecDeque<Arc<Waiting>>,
    /// How many of them each forwarder has been sent, unless that is none.
    pub(super) sent: OrderedMap<ProcessId, usize>,
    /// How many of them any forwarder has been sent.
    pub(super) begun: usize,
}

/// A publication without a reply. Each reference to it must end in [`Queue::release`].
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) publication: Publication,
    caller: Caller<TopicReply>,
}

impl Queue {
    pub(super) fn waiting_for(&self, topic: &TopicName) -> usize {
        self.by_topic.get(topic).map_or(0, |line| line.waiting.len())
    }

    /// Counts a publication that may have to wait behind `backlog` others. The first one has a higher
    /// limit, so that a blocked topic cannot starve the others.
    pub(super) fn admit(
        &mut self,
        publication: Publication,
        caller: Caller<TopicReply>,
        backlog: usize,
    ) -> Result<Arc<Waiting>, TopicRefusal> {
        let bytes = self.bytes + publication.event.len();
        if bytes > if backlog == 0 { 2 * MAX_WAITING_BYTES } else { MAX_WAITING_BYTES } {
            return Err(TopicRefusal::Busy);
        }
        self.count += 1;
        self.bytes = bytes;
        Ok(Arc::new(Waiting { publication, caller }))
    }

    /// Lets a publication wait for its topic, or for a pattern. Returns whether it may be the next one for some node.
    pub(super) fn push(&mut self, topic: TopicName, waiting: &Arc<Waiting>) -> bool {
        let line = self.by_topic.entry(topic).or_default();
        line.waiting.push_back(Arc::clone(waiting));
        line.begun + 1 == line.waiting.len()
    }

    /// Drops one reference to a publication, and replies to its publisher if that was the last.
    pub(super) fn release(&mut self, cx: &mut ActorContext<'_>, waiting: Arc<Waiting>) {
        if let Some(Waiting { publication, caller }) = Arc::into_inner(waiting) {
            self.count -= 1;
            self.bytes -= publication.event.len();
            caller.reply(cx, &TopicReply::Done);
        }
    }
}
