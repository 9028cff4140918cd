//! Cancel-safe requests for a lease, called *bids*. They travel only within a node.
//!
//! A caller may give up before the votes come, or when the answer is already on its way. The server cannot
//! see the second case. So each request for a lease has a number, and the caller's driver withdraws that
//! number. A process keeps its lease while it has a request that is not withdrawn.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LeaseReply, LeaseServer};
use crate::interface::marked::Mark;
use crate::processes::behaviour::{Never, Protocol, ServerRef};
use crate::types::ordered::OrderedSet;
use crate::types::{NodeId, ProcessId, ProcessName, Target, read_whole};

/// The first byte of a [`HolderCall`]. No other call to a lease server begins with it.
const CALL_MARK: u8 = 0x42;
const WITHDRAWAL: Mark = Mark::new(*b"lw");
/// The maximum number of bids that are tracked for a holder. Beyond that, no withdrawal ends its lease.
pub(super) const MAX_BIDS: usize = 64;

/// Identifies a bid within a node: the number of the client handle, and a counter of that handle.
pub(super) type BidNumber = (u64, usize);

/// One request for a lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Bid {
    pub(crate) name: ProcessName,
    pub(crate) process: ProcessId,
    /// The number of the client handle, and that handle's count of earlier bids.
    pub(crate) number: (u64, usize),
}

/// A call that a local client makes on behalf of a candidate or a holder.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HolderCall {
    /// As [`LeaseCall::Acquire`](super::LeaseCall::Acquire).
    Hold(Bid),
    /// As a `FenceRequest`. The answer is an `Option<u64>`.
    Fence(ProcessName, ProcessId),
}

/// The bids of one process for one lease. `None` if it has made a request that cannot be withdrawn.
#[derive(Debug)]
pub(super) struct Bids(Option<OrderedSet<BidNumber>>);

impl Bid {
    /// Encodes the message that takes this bid back.
    pub(crate) fn withdrawal(&self) -> Bytes {
        WITHDRAWAL.write(self)
    }

    pub(super) fn read_withdrawal(payload: &[u8]) -> Option<Self> {
        WITHDRAWAL.read(payload)
    }
}

impl Protocol for HolderCall {
    type Call = (u8, Self);
    type Reply = LeaseReply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl HolderCall {
    /// Returns the lease server of the node `me`, and the payload for it.
    pub(crate) fn write(self, me: NodeId) -> (Target, Result<Bytes, postcard::Error>) {
        (LeaseServer::on(me).target().clone(), ServerRef::<Self>::write_call(&(CALL_MARK, self)))
    }

    pub(super) fn read(call: &[u8]) -> Option<Self> {
        let (mark, call): (u8, Self) = read_whole(call).ok()?;
        (mark == CALL_MARK).then_some(call)
    }
}

impl Bids {
    /// Begins with a process's first request, which is `None` if it cannot be withdrawn.
    pub(super) fn new(first: Option<BidNumber>) -> Self {
        Self(first.map(|first| [first].into_iter().collect()))
    }

    /// Adds a request. Tracking ends if it cannot be withdrawn, or if a holder exceeds [`MAX_BIDS`]. A candidate
    /// needs no such limit, because the server bounds its waiting callers.
    pub(super) fn add(&mut self, bid: Option<BidNumber>, is_holder: bool) {
        match self.0.as_mut().zip(bid) {
            Some((bids, bid)) if !is_holder || bids.len() < MAX_BIDS => _ = bids.insert(bid),
            _ => self.0 = None,
        }
    }

    /// Removes a bid. Returns whether it was the last reason to keep the lease.
    pub(super) fn withdraw(&mut self, bid: BidNumber) -> bool {
        self.0.as_mut().is_some_and(|bids| bids.remove(&bid) && bids.is_empty())
    }
}
