//! The event manager of membership changes in the simulator. The last event that its handlers get
//! describes the current members.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::EventManagerProcess;
use partisan_proto::processes::behaviour::gen_event::EventManager;
use partisan_proto::processes::behaviour::membership::{Membership, OnMembers, Update};
use partisan_proto::{Config, Duration, NodeId};

use crate::setup::{form_mesh, watched};

const NODES: usize = 4;

/// The versions that the handler of a node got, and the members in the last event.
type Recorded = Arc<Mutex<(Vec<u64>, BTreeSet<NodeId>)>>;

/// An event manager with a handler that records its events, and another one that always panics.
fn bus(recorded: &Recorded) -> EventManager<Membership> {
    let recorded = Arc::clone(recorded);
    EventManager::new()
        .kind("writes", move |_, _| {
            let recorded = Arc::clone(&recorded);
            Ok(OnMembers::new(move |update: &Update| {
                let mut recorded = recorded.lock().unwrap();
                recorded.0.push(update.version);
                recorded.1 = update.members.iter().map(|member| member.name().id()).collect();
            }))
        })
        .kind("panics", |_, _| Ok(OnMembers::new(|_| panic!("on purpose"))))
        .with("writes".into(), "")
        .with("panics".into(), "")
}

#[test]
fn handlers_get_each_version_once_and_end_with_the_current_members() {
    for seed in 0..30 {
        let recorded: Vec<Recorded> = (0..NODES).map(|_| Recorded::default()).collect();
        let mut world = watched(seed, Config::default());
        let of = recorded.clone();
        world.set_program(Rc::new(move |node, _| {
            let manager = EventManagerProcess::new(bus(&of[node]));
            vec![(Box::new(manager), SpawnOptions::default())]
        }));
        world.add_nodes(NODES);
        assert!(form_mesh(&mut world), "seed {seed}");
        // After this second all event managers have started. The cluster may form faster than that.
        world.run_for(Duration::from_secs(1));

        world.leave(NODES - 1);
        world.run_for(Duration::from_secs(30));

        for (node, recorded) in recorded.iter().enumerate() {
            let (versions, last) = &*recorded.lock().unwrap();
            let members: BTreeSet<NodeId> = world.hosts()[node]
                .node()
                .map(|node| node.members().iter().map(|member| member.spec.name().id()).collect())
                .unwrap();
            assert_eq!(last, &members, "seed {seed}, node {node}");
            assert!(versions.len() > 1 && versions.is_sorted_by(|a, b| a < b), "{versions:?}");
        }
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}
