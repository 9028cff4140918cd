//! The state behind a [`Context`], for components that run without a [`Node`](crate::Node).

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{Action, Change, Context, Me, Neighbors, QuestionId, Routes, Timers};
use crate::config::Config;
use crate::types::log::NodeNames;
use crate::types::{Instant, LossLedger};

/// Owns everything that a [`Context`] borrows.
// No path exports it. It is `pub` because in unit tests an `Overlay` dereferences to it.
#[allow(unreachable_pub)]
#[derive(Debug)]
pub struct Environment {
    pub(crate) now: Instant,
    pub(crate) config: Config,
    pub(crate) me: Me,
    pub(crate) timers: Timers,
    pub(crate) routes: Routes,
    pub(crate) neighbors: Neighbors,
    questions: QuestionId,
    names: NodeNames,
    pub(crate) losses: LossLedger,
    pub(crate) actions: Vec<Action>,
    pub(crate) changes: VecDeque<Change>,
}

impl Environment {
    pub(crate) fn new(now: Instant, me: Me, config: Config, routes: Routes) -> Self {
        Self {
            now,
            config,
            me,
            timers: Timers::default(),
            routes,
            neighbors: Neighbors::default(),
            questions: QuestionId::default(),
            names: NodeNames::default(),
            losses: LossLedger::default(),
            actions: Vec::new(),
            changes: VecDeque::new(),
        }
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        let Self {
            now, config, me, timers, routes, neighbors, questions, actions, changes, ..
        } = self;
        Context {
            now: *now,
            names: &self.names,
            losses: &self.losses,
            config,
            me,
            timers,
            routes,
            neighbors,
            questions,
            actions,
            changes,
            receivers: None,
        }
    }
}
