//! The membership as an event bus (`partisan_peer_service_events`).
//!
//! ```
//! use partisan_proto::processes::behaviour::gen_event::EventManager;
//! use partisan_proto::processes::behaviour::membership::{Membership, OnMembers};
//! use partisan_proto::processes::behaviour::EventManagerProcess;
//!
//! let manager = EventManager::<Membership>::new()
//!     .kind("show", |_, _| Ok(OnMembers::new(|update| println!("{:?}", update.members))))
//!     .with("show".into(), "");
//! let process = EventManagerProcess::new(manager);
//! # drop(process);
//! ```
//!
//! Each handler receives the full member list when the manager starts, and after each change. A
//! handler that is added later gets nothing until the next change, so pass it the current members
//! as arguments if it needs them. Changes that happen while the manager is busy are coalesced.
//!
//! Otherwise this is an event manager like any other: handlers can be added and removed, they may
//! have owners, and the panic of one does not affect the others.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Info;
use super::gen_event::{Bus, Handled, Handler};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::types::NodeSpec;

/// The bus of an event manager whose handlers receive membership updates. Handler queries and
/// responses are plain bytes.
#[derive(Clone, Copy, Debug)]
pub struct Membership;

/// The members of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Increases with each membership change that the node has observed since it started.
    pub version: u64,
    /// All members that the node knows, itself included.
    pub members: Vec<NodeSpec>,
}

/// Adapts a function to a [`Handler`].
#[derive(Clone)]
pub struct OnMembers<F>(F);

impl<F: FnMut(&Update) + Send> OnMembers<F> {
    /// Creates a handler that calls this function with each update.
    #[must_use]
    pub const fn new(function: F) -> Self {
        Self(function)
    }
}

impl Bus for Membership {
    type Event = Update;
    type Query = Vec<u8>;
    type Answer = Vec<u8>;

    fn begin(cx: &mut ActorContext<'_>) {
        cx.await_members(None);
    }

    fn event_of(info: &Info, cx: &mut ActorContext<'_>) -> Option<Update> {
        let Info::Signal(Signal::Members { version, members, .. }) = info else {
            return None;
        };
        cx.await_members(Some(*version));
        let members = members.iter().map(|member| NodeSpec::clone(&member.spec)).collect();
        Some(Update { version: *version, members })
    }
}

impl<F: FnMut(&Update) + Send> Handler<Membership> for OnMembers<F> {
    fn handle_event(&mut self, update: &Update, _: &mut ActorContext<'_>) -> Handled {
        (self.0)(update);
        Handled::Keep
    }

    /// Responds with an empty payload.
    fn handle_call(&mut self, _: Vec<u8>, _: &mut ActorContext<'_>) -> (Vec<u8>, Handled) {
        (Vec::new(), Handled::Keep)
    }
}

impl<F> core::fmt::Debug for OnMembers<F> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("OnMembers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::ProcessAct;
    use crate::processes::behaviour::EventManagerProcess;
    use crate::processes::behaviour::gen_event::EventManager;
    use crate::processes::behaviour::testing::step_caught;
    use crate::processes::{Effect, Solo};
    use crate::types::{Channels, Incarnation, Member, NodeName};
    use alloc::sync::Arc;
    use alloc::vec;
    use std::sync::Mutex;

    type Heard = Arc<Mutex<Vec<(char, u64, usize)>>>;

    /// A manager with three handlers. The second one panics when there are two members.
    fn manager_with_three_handlers() -> (Solo<EventManagerProcess<Membership>>, Heard) {
        let heard = Heard::default();
        let handler = |who: char| {
            let heard = Arc::clone(&heard);
            move |_: &[u8], _: Option<Vec<u8>>| {
                let heard = Arc::clone(&heard);
                Ok(OnMembers::new(move |update: &Update| {
                    let version = update.version;
                    let count = update.members.len();
                    heard.lock().unwrap_or_else(|it| it.into_inner()).push((who, version, count));
                    assert!(who != 'b' || count < 2, "too many");
                }))
            }
        };
        let manager = EventManager::new()
            .kind("a", handler('a'))
            .kind("b", handler('b'))
            .kind("c", handler('c'));
        let manager = manager.with("a".into(), "").with("b".into(), "").with("c".into(), "");
        (Solo::start(EventManagerProcess::new(manager)), heard)
    }

    /// Takes the number and known version of the manager's single `AwaitMembers` request.
    fn awaited(solo: &mut Solo<EventManagerProcess<Membership>>) -> (u64, Option<u64>) {
        let acts = solo.take_effects().into_iter().filter_map(|effect| match effect {
            Effect::Act(ProcessAct::AwaitMembers { number, known }) => Some((number, known)),
            _ => None,
        });
        match acts.collect::<Vec<_>>()[..] {
            [awaited] => awaited,
            ref other => panic!("{other:?}"),
        }
    }

    fn members(names: &[&str]) -> Arc<[Member]> {
        let member = |name: &&str| {
            let name = NodeName::new(name).unwrap();
            let channels = Channels::default();
            let spec = NodeSpec::new(name, vec![], &channels, vec![]).unwrap();
            Member { incarnation: Incarnation(1), spec: spec.into() }
        };
        names.iter().map(member).collect()
    }

    #[test]
    fn all_handlers_receive_each_change_and_one_panic_does_not_affect_the_others() {
        let (mut solo, heard) = manager_with_three_handlers();
        let mut tell = |version, names: &[&str]| {
            let (number, _) = awaited(&mut solo);
            solo.signal(Signal::Members { number, version, members: members(names) });
            while step_caught(&mut solo) {}
            core::mem::take(&mut *heard.lock().unwrap_or_else(|it| it.into_inner()))
        };

        // Each entry is the handler, the version and the number of members.
        assert_eq!(tell(4, &["x"]), [('c', 4, 1), ('b', 4, 1), ('a', 4, 1)]);
        assert_eq!(tell(6, &["x", "y"]), [('c', 6, 2), ('b', 6, 2), ('a', 6, 2)]);
        assert_eq!(tell(7, &["x"]), [('c', 7, 1), ('a', 7, 1)]);
        assert_eq!(awaited(&mut solo).1, Some(7));
        assert_eq!(solo.ended(), None);
    }
}
