//! Tells the core of a starting node what only the driver knows: the names of mailboxes and
//! functions, its subscriptions, and the end of the startup.

use std::sync::atomic::Ordering;

use partisan_proto::Event;
use partisan_proto::types::HandlerId;

use super::Driver;
use super::event_loop::EventLoop;
use super::messaging::mailbox::Mailbox;
use super::rpc::functions::Function;
use crate::types::error::NodeError;

impl Driver {
    /// Whether frames for names must go through the event loop, because the core may hold them.
    #[inline]
    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Acquire)
    }

    pub(crate) fn add_function(&self, name: &str, function: Function) -> Result<(), NodeError> {
        self.functions.add(name, function)?;
        self.on_registered(name, |name| Event::FunctionRegistered { name });
        Ok(())
    }

    pub(crate) fn add_mailbox(&self, name: &str) -> Result<Mailbox, NodeError> {
        let mailbox = self.mailboxes.register(name)?;
        self.on_registered(name, |name| Event::MailboxOpened { name });
        Ok(mailbox)
    }

    fn on_registered(&self, name: &str, to_event: fn(String) -> Event) {
        if self.is_starting() {
            self.tell_starting_core(to_event(name.to_owned()));
        }
    }

    pub(crate) fn on_subscribed(&self, handler: HandlerId) {
        if self.is_starting() {
            self.tell_starting_core(Event::Subscribed { handler });
        }
    }

    fn tell_starting_core(&self, event: Event) {
        self.operations.run(move |it| {
            it.tell_core(event);
            it.perform_all();
        });
    }

    pub(crate) fn finish_startup(&self) {
        if self.is_starting() {
            self.operations.run(EventLoop::finish_startup);
        }
    }
}

impl EventLoop {
    /// Delivers all held mail, and only then opens the fast path, which would overtake it.
    pub(crate) fn finish_startup(&mut self) {
        if self.driver.is_starting() {
            self.tell_core(Event::StartupFinished);
            self.perform_all();
            self.driver.is_starting.store(false, Ordering::Release);
        }
    }
}
