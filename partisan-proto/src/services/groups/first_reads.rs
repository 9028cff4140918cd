//! Holds back the reads of a new server until it has fetched the groups of its cluster.
//!
//! A node starts its server when it first uses a group, so without this wait its first read would
//! always be empty. The wait happens once, when the node joins or the server first has a peer, and not
//! again after a network partition.

use alloc::vec::Vec;
use core::mem;

use super::exchange::Task;
use super::replication::catch_up_timeout;
use super::{GroupCall, GroupReply, GroupServer, MAX_WAITING, MemberReply, MemberRequest};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;

#[derive(Debug, Default)]
pub(super) struct FirstReads {
    /// Whether the server has had a peer. A node that is alone has nothing to wait for.
    has_had_peer: bool,
    /// Whether the first synchronization has ended or timed out.
    is_over: bool,
    waiting: Vec<Read>,
}

/// A request that only reads, with its caller.
#[derive(Debug)]
pub(super) enum Read {
    Group(GroupCall, Caller<GroupReply>),
    Member(MemberRequest, Caller<MemberReply>),
}

impl FirstReads {
    /// Ends the wait, so that reads are answered from whatever has arrived.
    pub(super) const fn on_timeout(&mut self) {
        self.is_over = true;
    }
}

impl GroupServer {
    /// Whether reads have to wait for the first synchronization.
    pub(in crate::services) fn is_fetching(&self) -> bool {
        let lacks_values = || self.replication.lacks_values(&self.records, &self.values);
        !self.first_reads.is_over
            && (self.topology.is_joining
                || self.replication.awaits_records(&self.topology)
                || lacks_values())
    }

    /// Whether the signal of the node's first session is still in the server's mailbox. A driver that
    /// reads the server's state directly must then send a request instead, or it would find every
    /// group empty.
    #[doc(hidden)]
    pub fn is_behind_node(&self, has_peer: impl FnOnce() -> bool) -> bool {
        !self.first_reads.has_had_peer && has_peer()
    }

    /// Notes that a session has begun.
    pub(super) fn begin_fetching(&mut self, cx: &mut ActorContext<'_>) {
        if !mem::replace(&mut self.first_reads.has_had_peer, true) {
            self.start_fetch_timeout(cx);
        }
    }

    /// Starts the timeout of the first synchronization, if the node has both joined and had a peer.
    pub(super) fn start_fetch_timeout(&mut self, cx: &mut ActorContext<'_>) {
        if self.first_reads.has_had_peer && !self.topology.is_joining {
            self.schedule(cx, catch_up_timeout(cx.rtt()), Task::EndFetching);
        }
    }

    /// Defers a read, or refuses it if too many wait.
    pub(super) fn defer_read(&mut self, cx: &mut ActorContext<'_>, read: Read) {
        match read {
            _ if self.first_reads.waiting.len() < MAX_WAITING => {
                self.first_reads.waiting.push(read)
            }
            Read::Group(_, caller) => caller.reply(cx, &GroupReply::Full),
            Read::Member(_, caller) => caller.reply(cx, &MemberReply::Full),
        }
    }

    /// Answers the deferred reads, once there is nothing left to wait for.
    pub(super) fn resume_reads(&mut self, cx: &mut ActorContext<'_>) {
        if self.is_fetching() {
            return;
        }
        self.first_reads.is_over |=
            self.first_reads.has_had_peer && !self.replication.is_catching_up();
        for read in mem::take(&mut self.first_reads.waiting) {
            match read {
                Read::Group(call, caller) => {
                    let reply = self.serve(cx, call);
                    caller.reply(cx, &reply);
                }
                Read::Member(request, caller) => self.on_member_request(cx, request, caller),
            }
        }
    }
}
