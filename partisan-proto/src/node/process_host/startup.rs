//! Tells a starting node what only its host knows: the names of mailboxes and functions, and the
//! end of the startup.

use alloc::vec::Vec;

use super::ProcessHost;
use crate::interface::{Event, Outbox};
use crate::node::Node;
use crate::types::Instant;

/// What the node has yet to learn. It exists only while the node is starting.
#[derive(Debug, Default)]
pub(super) struct Startup {
    /// An event for each new mailbox and function.
    registered: Vec<Event>,
    is_finished: bool,
}

impl Startup {
    pub(super) const fn has_news(&self) -> bool {
        self.is_finished || !self.registered.is_empty()
    }
}

impl ProcessHost {
    /// Records that the application has registered all its names: see
    /// [`Event::StartupFinished`].
    pub fn finish_startup(&mut self) {
        if let Some(startup) = &mut self.startup {
            startup.is_finished = true;
            self.queue_event(Event::Wake);
        }
    }

    pub(crate) fn on_registered(&mut self, event: Event) {
        if let Some(startup) = &mut self.startup {
            startup.registered.push(event);
            self.queue_event(Event::Wake);
        }
    }

    /// Passes the news to the node, before it handles its next event.
    pub(super) fn report_startup(&mut self, node: &mut Node, now: Instant, out: &mut Outbox) {
        let Some(startup) = &mut self.startup else { return };
        startup.registered.drain(..).for_each(|event| node.handle(now, event, out));
        if startup.is_finished {
            node.handle(now, Event::StartupFinished, out);
            self.startup = None;
        }
    }
}
