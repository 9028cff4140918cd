//! Tells a starting node what only its host knows: the names of mailboxes and functions, and the
//! end of the startup.

use alloc::vec::Vec;

use super::ProcessHost;
use crate::interface::{Event, Outbox};
use crate::node::Node;
use crate::processes::Addressee;
use crate::types::Instant;

/// What the node has yet to learn. It exists only while the node is starting.
#[derive(Debug, Default)]
pub(super) struct Startup {
    registered: Vec<Addressee>,
    is_finished: bool,
}

impl Startup {
    pub(super) const fn has_news(&self) -> bool {
        self.is_finished || !self.registered.is_empty()
    }
}

impl ProcessHost {
    /// Records that the application has registered all its names: see
    /// [`Node::finish_startup`].
    pub fn finish_startup(&mut self) {
        if let Some(startup) = &mut self.startup {
            startup.is_finished = true;
            self.queue_event(Event::Wake);
        }
    }

    pub(super) fn on_registered(&mut self, name: Addressee) {
        if let Some(startup) = &mut self.startup {
            startup.registered.push(name);
            self.queue_event(Event::Wake);
        }
    }

    /// Passes the news to the node, before it handles its next event.
    pub(super) fn report_startup(&mut self, node: &mut Node, now: Instant, out: &mut Outbox) {
        let Some(startup) = &mut self.startup else { return };
        startup.registered.drain(..).for_each(|name| node.on_registered(now, name, out));
        if startup.is_finished {
            node.finish_startup(now, out);
            self.startup = None;
        }
    }
}
