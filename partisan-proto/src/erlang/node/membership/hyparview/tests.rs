//! Unit tests of the HyParView manager, partly with messages recorded from Erlang nodes.

use std::collections::BTreeSet;

use alloc::format;
use alloc::string::String;
use alloc::vec;

use super::views::MAX_PASSIVE;
use super::*;
use crate::erlang::config::Config;
use crate::erlang::testing::frame;
use crate::types::Random;

/// The membership of `bob@127.0.0.1`, to which the recorded messages were sent.
struct Bob {
    membership: HyParView,
    config: Config,
    random: Random,
}

fn spec(number: usize) -> Arc<NodeSpec> {
    let address = format!("127.0.0.1:{}", 8000 + number).parse().unwrap();
    Arc::new(NodeSpec::new(&format!("n{number}@127.0.0.1"), vec![address]).unwrap())
}

fn recorded(name: &str) -> Term {
    Term::decode(&frame(name).bytes[4..], 1 << 20).unwrap()
}

impl Bob {
    fn start() -> Self {
        let address = "127.0.0.1:7102".parse().unwrap();
        let me = Arc::new(NodeSpec::new("bob@127.0.0.1", vec![address]).unwrap());
        let membership = HyParView::new(me, 7);
        Self { membership, config: Config::default(), random: Random::fork(&[1; 32], "bob") }
    }

    /// Starts a manager that already has this many neighbors.
    fn with_neighbors(neighbors: usize) -> Self {
        let mut bob = Self::start();
        for number in 0..neighbors {
            let neighbor = Writer::new(spec(number), 1).neighbor(&bob.membership.writer.me);
            bob.receive(&neighbor);
        }
        assert_eq!(bob.neighbors().len(), neighbors);
        bob
    }

    /// Runs an operation on the manager, and returns the resulting changes as short strings.
    fn run<T>(
        &mut self,
        operation: impl FnOnce(&mut HyParView, &mut Context<'_>) -> T,
    ) -> Vec<String> {
        let mut cx = Context {
            now: crate::types::Instant::ZERO,
            config: &self.config,
            peers: &OrderedMap::new(),
            random: &mut self.random,
            changes: Vec::new(),
        };
        operation(&mut self.membership, &mut cx);
        cx.changes.into_iter().map(text).collect()
    }

    fn receive(&mut self, message: &Term) -> Vec<String> {
        self.run(|membership, cx| membership.on_message(cx, None, message).unwrap())
    }

    fn neighbors(&self) -> BTreeSet<String> {
        self.membership.views.active.iter().map(|spec| short(spec.name())).collect()
    }
}

fn short(name: &NodeName) -> String {
    name.as_str().split('@').next().unwrap().into()
}

/// Describes a sent message by its tag, and any other change by its kind.
fn text(change: Change) -> String {
    match change {
        Change::Send(to, frame) => {
            let term = Term::decode(&frame[4..], 1 << 20).unwrap();
            format!("{} {}", term.as_tuple().unwrap()[0], short(&to))
        }
        Change::Connect(name, _) => format!("connect {}", short(&name)),
        Change::Release(name) => format!("release {}", short(&name)),
        Change::Disconnect(name, _) => format!("close {}", short(&name)),
        Change::Notify(Notification::MemberJoined(spec)) => format!("+ {}", short(spec.name())),
        Change::Notify(Notification::MemberLeft(name)) => format!("- {}", short(&name)),
        other => format!("{other:?}"),
    }
}

#[test]
fn recorded_messages_add_and_remove_neighbors() {
    let mut bob = Bob::start();
    assert_eq!(bob.receive(&recorded("hv_neighbor")), ["+ alice", "connect alice"]);
    assert_eq!(bob.receive(&recorded("hv_neighbor")).len(), 0, "a duplicate changes nothing");

    // The random walk ends here, because bob has no other neighbor to forward it to.
    let joiner = bob.receive(&recorded("hv_forward_join"));
    assert_eq!(joiner, ["+ carol", "connect carol", "neighbor carol"]);

    assert_eq!(bob.receive(&recorded("hv_shuffle")), ["shuffle alice"]);
    let answered = bob.receive(&recorded("hv_shuffle_end"));
    assert_eq!(answered, ["shuffle_reply carol"]);
    assert_eq!(bob.membership.views.passive[0].name().as_str(), "erin@127.0.0.1");

    // Alice disconnects, so bob asks erin, from the passive view, to replace her.
    let replaced = bob.receive(&recorded("hv_disconnect"));
    let expected = ["- alice", "close alice", "connect erin", "neighbor_request erin"];
    assert_eq!(replaced, expected);

    assert_eq!(bob.receive(&recorded("hv_accepted")), ["+ alice", "connect alice"]);
    assert_eq!(bob.neighbors(), ["alice", "carol"].map(String::from).into());
}

#[test]
fn join_evicts_a_neighbor_and_is_forwarded_to_the_others() {
    let mut bob = Bob::with_neighbors(MAX_ACTIVE);
    let join = Writer::new(spec(9), 1).join();

    let changes = bob.receive(&join);
    assert!(changes[0].starts_with("- n") && changes[1].starts_with("disconnect n"), "{changes:?}");
    assert!(changes[2].starts_with("release n"), "{changes:?}");
    assert_eq!(changes[3..6], ["+ n9", "connect n9", "neighbor n9"]);
    assert_eq!(changes[6..].len(), MAX_ACTIVE - 1);
    assert!(changes[6..].iter().all(|change| change.starts_with("forward_join n")), "{changes:?}");
    assert_eq!(bob.neighbors().len(), MAX_ACTIVE);

    assert_eq!(bob.receive(&join), ["neighbor n9"], "the first answer was lost");
}

#[test]
fn full_active_view_accepts_only_high_priority_requests() {
    let mut bob = Bob::with_neighbors(MAX_ACTIVE);
    let writer = Writer::new(spec(9), 1);

    let declined = bob.receive(&writer.request(false, &[]));
    assert_eq!(declined, ["connect n9", "neighbor_rejected n9", "release n9"]);

    let accepted = bob.receive(&writer.request(true, &[]));
    assert_eq!(accepted[3..], ["+ n9", "connect n9", "neighbor_accepted n9"]);
}

#[test]
fn lost_neighbors_are_replaced_one_candidate_after_another() {
    // Node 0 is the only neighbor. Nodes 5 and 6 are the candidates in the passive view.
    let mut bob = Bob::with_neighbors(1);
    let shuffled = [spec(5), spec(6)];
    bob.receive(&Writer::new(spec(0), 1).shuffle_reply(&shuffled));
    let lose = |bob: &mut Bob, name: &NodeName, is_dialed| {
        bob.run(|membership, cx| membership.on_connection_lost(cx, name, is_dialed))
    };

    let changes = lose(&mut bob, spec(0).name(), false);
    assert_eq!(changes[..2], ["- n0", "close n0"]);
    let first = if changes[2] == "connect n5" { 5 } else { 6 };
    assert_eq!(changes[3], format!("neighbor_request n{first}"));

    // The first candidate is unreachable, so bob asks the other one, node `11 - first`.
    let changes = lose(&mut bob, spec(first).name(), true);
    assert_eq!(changes[0], format!("release n{first}"));
    assert_eq!(changes[2], format!("neighbor_request n{}", 11 - first));

    // An Erlang node with a full active view rejects without a node list.
    let rejected = [Term::atom("neighbor_rejected"), spec(11 - first).term().clone()];
    let rejected = bob.receive(&Term::tuple(rejected));
    assert_eq!(
        rejected,
        [format!("release n{}", 11 - first)],
        "no candidate is left in this interval"
    );

    let interval = bob.run(|membership, cx| membership.on_interval(cx));
    assert_eq!(interval.len(), 2, "the search restarts: {interval:?}");
}

#[test]
fn asymmetric_neighbor_is_added_or_disconnected() {
    // Node 9 takes bob for a neighbor, but is not in bob's active view.
    let shuffle = Writer::new(spec(9), 1).shuffle(&[], 6);
    let mut bob = Bob::with_neighbors(1);
    assert_eq!(bob.receive(&shuffle)[..3], ["+ n9", "connect n9", "neighbor n9"]);

    let mut bob = Bob::with_neighbors(MAX_ACTIVE);
    assert_eq!(bob.receive(&shuffle)[..3], ["connect n9", "disconnect n9", "release n9"]);
}

#[test]
fn views_are_bounded_and_disjoint() {
    let mut bob = Bob::with_neighbors(2);

    for number in 0..200 {
        let writer = Writer::new(spec(number), 1);
        let nodes: Vec<_> = (number..number + 20).map(spec).collect();
        let sent = bob.receive(&match number % 3 {
            0 => writer.shuffle(&nodes, 0),
            1 => writer.request(number % 2 == 0, &nodes),
            _ => writer.join(),
        });
        assert!(sent.len() <= 12, "{sent:?}");

        let views = &bob.membership.views;
        assert!(views.active.len() <= MAX_ACTIVE && views.passive.len() <= MAX_PASSIVE);
        let names = views.active.iter().chain(&views.passive).map(|spec| spec.name());
        let distinct: BTreeSet<_> = names.collect();
        assert_eq!(distinct.len(), views.active.len() + views.passive.len());
        assert!(!distinct.contains(bob.membership.me().name()));
    }

    assert_eq!(bob.membership.views.passive.len(), MAX_PASSIVE);
}

#[test]
fn forged_messages_are_ignored() {
    let mut bob = Bob::with_neighbors(2);
    let is_dropped = |changes: &[String]| matches!(changes, [one] if one.starts_with("Unknown("));
    let alice = NodeName::new("alice@127.0.0.1").unwrap();

    // The message arrives on alice's connection, but names another sender.
    let foreign = Writer::new(spec(9), 1).join();
    let changes = bob.run(|membership, cx| membership.on_message(cx, Some(&alice), &foreign));
    assert!(is_dropped(&changes), "{changes:?}");

    // A spec that would crash Erlang nodes is not stored, so it is never forwarded.
    let Term::Tuple(parts) = recorded("hv_shuffle") else {
        panic!("no tuple");
    };
    let mut parts = Vec::from_iter(parts);
    parts[1] = Term::list([Term::atom("wrong"), spec(7).term().clone()]);
    parts[2] = Term::Integer(0);
    bob.receive(&Term::tuple(parts));
    assert_eq!(bob.membership.views.passive, [spec(7)]);
}

#[test]
fn each_manager_refuses_the_state_of_the_other() {
    let mut bob = Bob::start();
    let name = spec(0).name().clone();
    let mut answer = None;

    // The recording `state_one` is of a full-mesh node, and `hv_state` of a HyParView node.
    let state = recorded("state_one").as_tuple().unwrap()[2].clone();
    bob.run(|membership, cx| answer = Some(membership.on_state(cx, &name, &state, true)));
    assert_eq!(answer, Some(Err(MembershipError::FullMesh)));

    let state = recorded("hv_state").as_tuple().unwrap()[2].clone();
    assert_eq!(MembershipError::of(&state), MembershipError::HyParView);
}
