//! Wakes the forwarders that wait for a full mailbox, in the turns that [`Offerers`] gives them.
//!
//! [`Offerers`]: partisan_proto::internals::mailbox::Offerers

use std::sync::{Arc, Weak};

use partisan_proto::processes::Offer;
use partisan_proto::types::Serial;

use super::MailboxQueue;

impl MailboxQueue {
    /// Queues the process of `offerer`, whose message this mailbox has refused.
    pub(in crate::driver::messaging) fn add_offerer(&self, process: Serial, offerer: &Arc<Self>) {
        let mut state = self.state.lock();
        state.offerers.wait(process, Arc::downgrade(offerer), is_alive);
        state.has_blocked_sender = true;
        // Race: the receiver may have made room since the refusal.
        let has_room = state.admission.admits_local();
        drop(state);
        if has_room {
            self.wake_offerer();
        }
    }

    /// Ends the turn of an offerer, and begins that of the next one.
    pub(in crate::driver::messaging) fn end_turn(&self, process: Serial) {
        self.state.lock().offerers.remove(process);
        self.wake_offerer();
    }

    /// Wakes the next offerer if there is room. A closed mailbox wakes all, because they can no
    /// longer find it to end their turns.
    pub(super) fn wake_offerer(&self) {
        let Some(receiver) = self.owner else { return };
        loop {
            let mut state = self.state.lock();
            let is_closed = state.admission.is_closed();
            let has_room = state.admission.admits_local();
            let next = has_room.then(|| state.offerers.wake_next(is_alive)).flatten();
            state.has_blocked_sender |= state.offerers.has_sleeper();
            drop(state);

            let Some((process, offerer)) = next else { return };
            if !offerer.upgrade().is_some_and(|it| it.push_signal(Offer::room_in(receiver))) {
                self.state.lock().offerers.remove(process);
            } else if !is_closed {
                return;
            }
        }
    }
}

/// This takes no lock, because the caller holds that of another mailbox. So it is still true for a
/// moment after the process has exited.
fn is_alive(_: Serial, mailbox: &Weak<MailboxQueue>) -> bool {
    mailbox.strong_count() > 0
}
