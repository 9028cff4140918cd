//! Faults and work that are planned for a later time. A world knows them only as operations on
//! itself; [`run`](crate::run) defines what they are.
//!
//! Only the next operation of each list of work waits in the queue, since a large run has more
//! work before it than anything else. The places of the others in the order of the queue are
//! reserved, so the run is the same as if all of them waited there.

use std::iter;

use partisan_proto::Instant;

use super::{Happening, World};

/// Something that is done to a world.
pub(crate) type Operation = Box<dyn FnOnce(&mut World)>;

/// Everything that is planned.
#[derive(Default)]
pub(super) struct Plans {
    /// The faults by number; `None` once a fault has struck or is canceled.
    faults: Vec<Option<Operation>>,
    work: Vec<WorkList>,
}

/// A list of planned work.
struct WorkList {
    /// The operation that waits in the queue.
    next: Option<Operation>,
    /// The operations after it, ordered by time.
    left: Box<dyn Iterator<Item = (Instant, Operation)>>,
    /// The reserved place in the order of the queue for the next operation.
    place: u64,
}

impl World {
    /// Cancels all faults and all work planned so far.
    pub fn forget_plans(&mut self) {
        self.plans.faults.fill_with(|| None);
        for list in &mut self.plans.work {
            (list.next, list.left) = (None, Box::new(iter::empty()));
        }
    }

    /// Plans a fault, or the end of one.
    pub(crate) fn plan_once(&mut self, at: Instant, fault: Operation) {
        self.queue.push(at, Happening::Fault(self.plans.faults.len() as u32));
        self.plans.faults.push(Some(fault));
    }

    /// Plans work that is ordered by time.
    pub(crate) fn plan_list(
        &mut self,
        work: impl ExactSizeIterator<Item = (Instant, Operation)> + 'static,
    ) {
        let place = self.queue.reserve_places(work.len() as u64);
        self.plans.work.push(WorkList { next: None, left: Box::new(work), place });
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
        let WorkList { next, left, place } = &mut self.plans.work[list];
        if let Some((at, work)) = left.next() {
            *next = Some(work);
            self.queue.push_in_place(at, *place, Happening::Work(list as u32));
            *place += 1;
        }
    }
}
