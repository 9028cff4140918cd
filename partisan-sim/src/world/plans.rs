//! Scheduled faults and workload operations. To the world they are opaque closures;
//! [`run`](crate::run) defines their meaning.
//!
//! Only the next operation of each workload list is in the event queue, because in a large run the
//! future workload would outnumber all other events. The others have reserved tie-breaking sequence
//! numbers, so events fire in the same order as if all had been queued up front.

use std::iter;

use partisan_proto::Instant;

use super::{Happening, World};

/// A closure that injects a fault or performs a workload operation.
pub(crate) type Operation = Box<dyn FnOnce(&mut World)>;

/// All scheduled faults and workload operations.
#[derive(Default)]
pub(super) struct Plans {
    /// The faults by index; `None` once a fault has been injected or canceled.
    faults: Vec<Option<Operation>>,
    work: Vec<WorkList>,
}

/// A list of planned work.
struct WorkList {
    /// The operation that is currently in the event queue.
    next: Option<Operation>,
    /// The operations after it, ordered by time.
    left: Box<dyn Iterator<Item = (Instant, Operation)>>,
    /// The queue sequence number reserved for the next operation.
    sequence: u64,
}

impl World {
    /// Cancels all scheduled faults and workload operations.
    #[doc(alias = "cancel schedule")]
    #[doc(hidden)]
    pub fn forget_plans(&mut self) {
        self.plans.faults.fill_with(|| None);
        for list in &mut self.plans.work {
            list.next = None;
            list.left = Box::new(iter::empty());
        }
    }

    /// Schedules a fault, or the recovery from one.
    pub(crate) fn schedule_fault(&mut self, at: Instant, fault: Operation) {
        self.queue.push(at, Happening::Fault(self.plans.faults.len() as u32));
        self.plans.faults.push(Some(fault));
    }

    /// Schedules workload operations, which must be sorted by time.
    pub(crate) fn schedule_work(
        &mut self,
        work: impl ExactSizeIterator<Item = (Instant, Operation)> + 'static,
    ) {
        let sequence = self.queue.reserve_places(work.len() as u64);
        self.plans.work.push(WorkList { next: None, left: Box::new(work), sequence });
        self.queue_next(self.plans.work.len() - 1);
    }

    pub(super) fn on_fault_due(&mut self, number: usize) {
        if let Some(fault) = self.plans.faults[number].take() {
            fault(self);
        }
    }

    pub(super) fn on_work_due(&mut self, list: usize) {
        if let Some(work) = self.plans.work[list].next.take() {
            self.queue_next(list);
            work(self);
        }
    }

    fn queue_next(&mut self, list: usize) {
        let WorkList { next, left, sequence } = &mut self.plans.work[list];
        if let Some((at, work)) = left.next() {
            *next = Some(work);
            self.queue.push_in_place(at, *sequence, Happening::Work(list as u32));
            *sequence += 1;
        }
    }
}
