//! Frees the capacity that bursts have left in a host's mailboxes and queues, when their [`Usage`] says so.
//!
//! [`Usage`]: crate::types::usage::Usage

use super::ProcessHost;
use super::mailbox_map::Key;
use super::mailboxes::Mailbox;
use crate::processes::host::Runner;
use crate::types::Instant;
use crate::types::ordered::OrderedSet;
use crate::types::usage::{USAGE_CHECK_INTERVAL, Verdict};

/// The mailboxes whose usage is checked, and the time of the next check.
#[derive(Debug, Default)]
pub(super) struct Oversized {
    pub(super) mailboxes: OrderedSet<Key>,
    /// This passes unnoticed while there is nothing to check. The first check then comes at once,
    /// which is harmless because it only begins an interval.
    check_at: Instant,
}

impl Oversized {
    #[inline]
    pub(super) fn record(&mut self, key: Key, mailbox: &mut Mailbox, len: usize) {
        if mailbox.usage.record(len) {
            self.mailboxes.insert(key);
        }
    }
}

impl ProcessHost {
    /// When [`ProcessHost::check_usage`] is due. This may be in the past.
    #[inline]
    pub(super) fn usage_check_at(&self) -> Option<Instant> {
        let Oversized { mailboxes, check_at } = &self.mailboxes.oversized;
        match self.usage.wake_at() {
            at if mailboxes.is_empty() => at,
            at => Some(at.map_or(*check_at, |at| at.min(*check_at))),
        }
    }

    #[cold]
    pub(super) fn check_usage(&mut self, now: Instant) {
        if self.usage.must_shrink(now) {
            self.effects.shrink_to_fit();
            self.effect_buffer.shrink_to_fit();
        }
        if self.mailboxes.oversized.check_at <= now {
            self.check_mailboxes(now);
        }
    }

    fn check_mailboxes(&mut self, now: Instant) {
        let Oversized { mailboxes, check_at } = &mut self.mailboxes.oversized;
        *check_at = now + USAGE_CHECK_INTERVAL;
        mailboxes.retain(|key| {
            let Some(mailbox) = self.mailboxes.all.get_mut(*key) else { return false };
            let runner = match key {
                Key::Process(process) => self.processes.get_mut(process).map(|it| &mut it.runner),
                Key::Inbox | Key::Named(_) => None,
            };
            let backlog = runner.as_ref().map_or(0, |runner| runner.backlog());
            let verdict = mailbox.usage.check(mailbox.len().max(backlog));
            if verdict == Verdict::Shrink {
                mailbox.shrink();
                runner.into_iter().for_each(Runner::shrink_backlog);
            }
            verdict == Verdict::Wait
        });
    }
}
