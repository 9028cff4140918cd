//! Replication of presence values.
//!
//! Each node replicates a versioned *record* of its group members. Values travel separately:
//!
//! 1. For each new value, the owner registers the marker [`values_name`] in its record again. The
//!    version of that change becomes the value's sequence number.
//! 2. The owner broadcasts the value.
//! 3. A server whose replica of the marker is ahead of the values that it has received requests the
//!    missing ones: see [`replication`](super::replication).
//!
//! A value is only ever removed together with its member, so a late message cannot bring it back.

use alloc::vec::Vec;

use super::messages::{MemberValue, NodeValues, ValuesRequest, values_name};
use super::records::{Change, Records};
use super::{MAX_VALUE_BYTES, Place, Value};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, NodeId, ProcessId, ProcessName};

/// What a value counts in an answer, besides its bytes and the name of its group.
const VALUE_OVERHEAD: usize = 56;
/// A soft limit on the size of an answer, in bytes. The last value may exceed it.
const MAX_ANSWER_BYTES: usize = 32 << 10;

/// A process in a group.
pub(super) type Member = (ProcessName, ProcessId);

/// The values of the members of all nodes.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// Each value with its sequence number.
    by_member: OrderedMap<Member, (Value, u64)>,
    /// The members by their node and the number of their value.
    by_number: OrderedMap<(NodeId, u64), Member>,
    /// This node. It is set with the first local value.
    own: Option<NodeId>,
    /// The total size of the local values.
    own_bytes: usize,
    /// For each other node, the sequence number up to which all its values have arrived.
    known: OrderedMap<NodeId, u64>,
}

impl Values {
    pub(super) fn get(&self, member: &Member) -> Option<&Value> {
        self.by_member.get(member).map(|(value, _)| value)
    }

    pub(super) fn of_group(&self, group: &ProcessName) -> Vec<(ProcessId, Value)> {
        let from = self.by_member.range((group.clone(), Records::FIRST)..);
        let of_group = from.take_while(|((other, _), _)| other == group);
        of_group.map(|((_, process), (value, _))| (*process, value.clone())).collect()
    }

    /// Whether setting a local member's value would stay within [`MAX_VALUE_BYTES`].
    pub(super) fn has_room(&self, member: &Member, value: &Value) -> bool {
        let replaced = self.get(member).map_or(0, Value::len_without_trailer);
        self.own_bytes - replaced + value.len_without_trailer() <= MAX_VALUE_BYTES
    }

    /// Sets the value of a local member, and announces its sequence number in this node's record.
    pub(super) fn set(
        &mut self,
        records: &mut Records,
        now: Instant,
        server: ProcessId,
        member: Member,
        value: Value,
    ) {
        let number = records.renew(now, values_name(server.node), server);
        self.own = Some(server.node);
        self.own_bytes += value.len_without_trailer();
        self.insert(member, value, number);
    }

    /// Whether the values of this node fit into about one message.
    pub(super) const fn are_short(&self) -> bool {
        self.own_bytes <= MAX_ANSWER_BYTES
    }

    fn insert(&mut self, member: Member, value: Value, number: u64) {
        self.remove(&member);
        let (_, process) = member;
        self.by_number.insert((process.node, number), member.clone());
        self.by_member.insert(member, (value, number));
    }

    fn remove(&mut self, member: &Member) {
        let Some((value, number)) = self.by_member.remove(member) else { return };
        let (_, process) = member;
        self.by_number.remove(&(process.node, number));
        if self.own == Some(process.node) {
            self.own_bytes -= value.len_without_trailer();
        }
    }

    /// Drops the value of a member that has left. If a node's marker is removed, its record was cleared,
    /// so its values must be fetched from the start.
    pub(super) fn on_change(&mut self, Change { place, process, joined }: &Change) {
        match place {
            _ if *joined => {}
            Place::Group(group) => self.remove(&(group.clone(), *process)),
            Place::Name(_) => {
                if self.known.contains_key(&process.node) && *place == values_name(process.node) {
                    self.known.remove(&process.node);
                }
            }
        }
    }

    /// Builds the request for the values that `node` has announced and this node lacks, if there are any.
    pub(super) fn request(&self, records: &Records, node: NodeId) -> Option<ValuesRequest> {
        request(records, node, self.known.get(&node).copied().unwrap_or(0))
    }

    /// Builds a broadcast of the local values with sequence numbers above `after`.
    pub(super) fn since(&self, records: &Records, me: NodeId, after: u64) -> Option<NodeValues> {
        let asked = self.own.and_then(|_| request(records, me, after))?;
        let update = self.answer(records, me, asked, &mut 0)?;
        // The next broadcast continues from `last`. End at the newest value and not at a later
        // change, or a receiver that has all values could see a gap.
        Some(NodeValues { last: update.last.min(newest(records, me)?), ..update })
    }

    /// Answers requests for the values of several nodes, up to the size of one message.
    pub(super) fn answers(
        &self,
        records: &Records,
        all: Vec<(NodeId, ValuesRequest)>,
    ) -> Vec<NodeValues> {
        let mut bytes = 0;
        let answers = all
            .into_iter()
            .filter_map(|(node, asked)| self.answer(records, node, asked, &mut bytes));
        answers.filter(|answer| answer.last > answer.asked.after).collect()
    }

    /// Answers a request for one node's values, and adds the answer's size to `bytes`. The answer
    /// stops before the first member that the requester does not know yet. It asks again when it
    /// does.
    pub(super) fn answer(
        &self,
        records: &Records,
        node: NodeId,
        asked: ValuesRequest,
        bytes: &mut usize,
    ) -> Option<NodeValues> {
        let state = records.state(node).filter(|state| state.server == asked.server)?;
        // `last` is the sequence number up to which the answer is complete.
        let is_own = self.own == Some(node);
        let mut last = if is_own { state.version } else { *self.known.get(&node)? };

        let first = (node, asked.after.saturating_add(1));
        let mut values = Vec::new();
        for ((_, number), member) in self.by_number.range(first..=(node, u64::MAX)) {
            let (group, process) = member.clone();
            let joined = records.joined_at(Place::Group(group.clone()), process)?;
            let is_unknown_to_requester = joined > asked.known;
            if is_unknown_to_requester || *bytes >= MAX_ANSWER_BYTES {
                last = number - 1;
                break;
            }

            let value = self.get(member)?.clone();
            *bytes += VALUE_OVERHEAD + group.as_str().len() + value.len();
            values.push((*number, MemberValue { group, process: process.serial, joined, value }));
        }
        Some(NodeValues { node, asked, last, values })
    }

    /// Applies another node's values. Returns the members whose values have changed, or `None` if
    /// the update is stale or out of order.
    pub(super) fn apply(&mut self, records: &Records, update: NodeValues) -> Option<Vec<Member>> {
        let NodeValues { node, asked, last, values } = update;
        let missing = self.request(records, node)?;
        // Cap the number at the replica's version, so that a corrupt one cannot hide later values.
        let last = last.min(missing.known);

        let is_contiguous = asked.after <= missing.after;
        // The owner may have restarted, or the values may have overtaken the joins of their members.
        let matches_replica = asked.server == missing.server && asked.known <= missing.known;
        let is_duplicate = last <= missing.after;
        if !matches_replica || !is_contiguous || is_duplicate {
            return None;
        }

        self.known.insert(node, last);
        let mut changed = Vec::new();
        for (number, MemberValue { group, process: serial, joined, value }) in values {
            let process = ProcessId { node, birth: asked.server.birth, serial };
            let is_new = missing.after < number && number <= last;
            // If the member has left and rejoined meanwhile, this value belongs to its earlier
            // membership.
            if is_new && records.joined_at(Place::Group(group.clone()), process) == Some(joined) {
                let member = (group, process);
                if value.is_change_from(self.get(&member)) {
                    changed.push(member.clone());
                }
                self.insert(member, value, number);
            }
        }
        Some(changed)
    }
}

/// The sequence number of the newest value that a node has announced in its record.
fn newest(records: &Records, node: NodeId) -> Option<u64> {
    records.announced(node, &values_name(node)).map(|(_, number)| number)
}

/// Builds a request for a node's values with sequence numbers above `after`, if it has announced any.
fn request(records: &Records, node: NodeId, after: u64) -> Option<ValuesRequest> {
    let state = records.state(node).filter(|_| newest(records, node) > Some(after))?;
    Some(ValuesRequest { server: state.server, known: state.version, after })
}
