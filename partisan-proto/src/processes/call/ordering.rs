//! Makes the requests to functions that share an ordering key begin in order.
//!
//! A lane delivers them in order, but a driver with threads runs each function in a task of its own. So a request
//! carries its key, and the driver begins a job only after the one before it has reached its first await.

use alloc::collections::VecDeque;

use super::backlog::{CallMessage, Outgoing};
use super::{CallDriver, Calls};
use crate::interface::Lane;
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, CommandError, NodeId};
use crate::wire::{MAX_REQUEST_HEADER, RequestHeader, ServerAt};

/// What the jobs that must begin in order have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct JobKey {
    pub(super) caller: NodeId,
    pub(super) channel: ChannelId,
    pub(super) key: u64,
}

/// The jobs that wait for an earlier one with their key to begin. The permits of functions bound their number.
#[derive(Debug)]
#[doc(hidden)]
pub struct JobOrder<T>(OrderedMap<JobKey, VecDeque<T>>);

impl<T> JobOrder<T> {
    /// Returns the job if it may begin now. The driver must then call [`JobOrder::on_begun`].
    pub fn admit(&mut self, key: JobKey, job: T) -> Option<T> {
        match self.0.get_mut(&key) {
            Some(waiting) => waiting.push_back(job),
            None => {
                self.0.insert(key, VecDeque::new());
                return Some(job);
            }
        }
        None
    }

    /// Records that a job has reached its first await, has ended or was skipped. Returns the one that may begin next.
    pub fn on_begun(&mut self, key: JobKey) -> Option<T> {
        let next = self.0.get_mut(&key)?.pop_front();
        if next.is_none() {
            self.0.remove(&key);
        }
        next
    }

    /// Takes all jobs that wait, which then never begin.
    pub fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        core::mem::take(&mut self.0).into_iter().flat_map(|(_, waiting)| waiting)
    }
}

impl<T> Default for JobOrder<T> {
    fn default() -> Self {
        Self(OrderedMap::new())
    }
}

/// The ordering key of a request, if that is for a function of the application.
#[inline]
pub(super) fn key_for(server: &ServerAt, lane: Lane) -> Option<u64> {
    lane.key.filter(|_| matches!(server, ServerAt::Function(name) if !name.is_reserved()))
}

impl<D: CallDriver> Calls<D> {
    /// Appends its ordering key to a request whose route is known, if the peer reads it and the frame has room.
    pub(super) fn add_key(&self, peer: NodeId, lane: Lane, outgoing: &mut Outgoing) {
        let CallMessage::Request(server, payload) = &mut outgoing.message else { return };
        let Some(key) = key_for(server, lane).map(u64::to_be_bytes) else { return };
        let max_frame = 1 + 2 + MAX_REQUEST_HEADER + payload.len() + key.len();
        if self.0.reads_ordering_keys(peer)
            && RequestHeader::can_mark(outgoing.address.request)
            && !matches!(
                self.0.lane(peer, lane, max_frame),
                Err(CommandError::PayloadTooLarge { .. })
            )
        {
            *payload = [&payload[..], &key].concat().into();
            outgoing.wait.has_key = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_with_one_key_begin_one_at_a_time_and_delay_no_other_key() {
        let key = |key| JobKey { caller: NodeId::from_u64(1), channel: ChannelId::DEFAULT, key };
        let mut order = JobOrder::default();
        assert_eq!([1, 2, 3].map(|job| order.admit(key(7), job)), [Some(1), None, None]);
        assert_eq!(order.admit(key(8), 4), Some(4));
        assert_eq!(order.admit(JobKey { channel: ChannelId(2), ..key(7) }, 5), Some(5));

        assert_eq!([(); 3].map(|()| order.on_begun(key(7))), [Some(2), Some(3), None]);
        assert_eq!([6, 7].map(|job| order.admit(key(7), job)), [Some(6), None]);
        assert!(order.take_all().eq([7]));
        assert_eq!(order.on_begun(key(7)), None);
    }
}
