//! The process of a subscriber, and the events in its mailbox.

use std::task::{Context, Poll, ready};

use partisan_proto::ProcessId;
use partisan_proto::processes::topics::{TopicCall, TopicEvent, TopicName, WhenFull};

use super::{TopicError, call_topic_server};
use crate::Node;
use crate::process::{Process, SpawnOptions};
use crate::types::boxed::Boxed;
use crate::types::scheduling::poll_unit;

/// A subscription to a topic or a pattern. Dropping it unsubscribes.
pub(super) struct Subscription {
    pub(super) id: ProcessId,
    /// `None` once the subscription has ended.
    process: Option<Process>,
}

/// Decodes a message to a subscriber. Returns `None` if it is no event.
pub(super) trait Read<T>: Fn(&[u8]) -> Option<TopicEvent<T>> + Copy {}

impl<T, F: Fn(&[u8]) -> Option<TopicEvent<T>> + Copy> Read<T> for F {}

impl Subscription {
    /// Attaches a process, and subscribes it.
    pub(super) fn begin(
        node: &Node,
        topic: TopicName,
        when_full: WhenFull,
        mut options: SpawnOptions,
    ) -> Boxed<'_, Result<Self, TopicError>> {
        options.label.get_or_insert_with(|| format!("subscriber of {topic}").into());
        Boxed::new(async move {
            let mut process = node.attach_handle(options).await?;
            // Disable load shedding, because `poll_next` expects every entry to yield an input.
            process.carry_out_late_requests();
            call_topic_server(node, TopicCall::Subscribe(topic, process.id(), when_full)).await?;
            Ok(Self { id: process.id(), process: Some(process) })
        })
    }

    pub(super) fn try_next<T>(&mut self, read: impl Read<T>) -> Option<TopicEvent<T>> {
        while self.process.as_mut()?.prefetch() {
            if let Some(event) = self.take_prefetched(read) {
                return Some(event);
            }
        }
        None
    }

    #[inline]
    pub(super) fn poll_next<T>(
        &mut self,
        cx: &mut Context<'_>,
        read: impl Read<T>,
    ) -> Poll<Option<TopicEvent<T>>> {
        while let Some(process) = &mut self.process {
            if !ready!(process.poll_entry(cx)) {
                self.process = None;
            } else if let Some(event) = self.take_prefetched(read) {
                return Poll::Ready(Some(event));
            }
        }
        // The subscription has ended. Spend coop budget, so that a polling loop still yields.
        ready!(poll_unit(cx)).pay();
        Poll::Ready(None)
    }

    /// Takes the next entry. Returns `None` if it is no event, or if it ends the subscription.
    #[inline]
    fn take_prefetched<T>(&mut self, read: impl Read<T>) -> Option<TopicEvent<T>> {
        let process = self.process.as_mut()?;
        let event = process
            .read_event(read)
            .or_else(|| process.try_receive().map(|input| read(input.payload()?)));
        // The outer `None` is a process that has exited, and the inner one an input that is no event.
        match event {
            None | Some(Some(TopicEvent::Ended)) => {
                self.process = None;
                None
            }
            Some(event) => event,
        }
    }
}
