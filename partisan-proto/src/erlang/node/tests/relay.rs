//! Forwarding in a HyParView cluster: relayed messages and broadcasts.

use alloc::format;

use super::*;
use crate::erlang::config::Manager;
use crate::erlang::interface::BROADCAST_NAME;
use crate::erlang::reference::name_term;

/// A neighbor of bob: the connection that it opened, and the one that bob opened.
type Neighbor = (ConnectionId, ConnectionId);

impl Bob {
    fn in_hyparview() -> (Self, Neighbor, Neighbor) {
        let config = Config { manager: Manager::HyParView, ..Config::default() };
        let mut bob = Self::with(config);
        let alice = bob.neighbor("alice@127.0.0.1", 7101);
        let carol = bob.neighbor("carol@127.0.0.1", 7103);
        assert_eq!(bob.node.connected().count(), 2);
        (bob, alice, carol)
    }

    fn neighbor(&mut self, name: &str, port: u16) -> Neighbor {
        let spec = model::erlang_spec(name, port);
        let from = ConnectionId::accepted(port.into());
        self.handle(Event::Accepted { connection: from });
        let [hello, undefined] = ["hello", "undefined"].map(Term::atom);
        let me = name_term(&NodeName::new(name).unwrap());
        self.receive_term(from, &Term::tuple([hello.clone(), me.clone(), undefined.clone()]));
        let last = Term::tuple([Term::Integer(1), Term::Integer(0)]);
        let tag = Term::atom("neighbor");
        let own = self.node.spec().term().clone();
        let greeting = [tag, spec.term().clone(), undefined.clone(), last, own];
        let dialed = self.receive_term(from, &Term::tuple(greeting));
        let to = dialed.iter().find_map(|action| match action {
            Action::Open { connection, .. } => Some(*connection),
            _ => None,
        });
        let to = to.expect("a dial");
        self.handle(Event::Opened { connection: to });
        self.receive_term(to, &Term::tuple([hello, me]));
        let members = [(spec.term().clone(), Term::list([]))].into_iter().collect();
        let state = [Term::atom("state"), Term::Map(members), Term::Integer(1)];
        self.receive_term(to, &Term::tuple([Term::atom("state"), undefined, Term::tuple(state)]));
        (from, to)
    }

    fn receive_relayed(&mut self, from: Neighbor, to: &str, frame: Term, hops: i64) -> Vec<Action> {
        let tag = Term::atom("relay_message");
        let to = name_term(&NodeName::new(to).unwrap());
        self.receive_term(from.0, &Term::tuple([tag, to, frame, hops.into()]))
    }
}

/// Returns each sent frame as text, with its connection.
fn sent_frames(actions: &[Action]) -> Vec<(ConnectionId, String)> {
    let connection = |action: &Action| match action {
        Action::Send { connection, .. } => Some(*connection),
        _ => None,
    };
    actions.iter().filter_map(connection).zip(sent(actions)).collect()
}

#[test]
fn relayed_message_is_forwarded_to_at_most_one_neighbor() {
    let (mut bob, alice, carol) = Bob::in_hyparview();
    let hello = message::forward(&message::name("sink"), Term::atom("hello")).unwrap();

    // Carol is a neighbor of bob, and dave is not. An excessive hop count is capped.
    let direct = bob.receive_relayed(alice, "carol@127.0.0.1", hello.clone(), 0);
    assert_eq!(sent_frames(&direct), [(carol.1, "{forward_message,sink,hello}".into())]);
    let further = bob.receive_relayed(alice, "dave@127.0.0.1", hello.clone(), 1_000_000);
    let expected = "{relay_message,'dave@127.0.0.1',{forward_message,sink,hello},3}";
    assert_eq!(sent_frames(&further), [(carol.1, expected.into())], "not sent back to alice");
    assert!(bob.receive_relayed(alice, "dave@127.0.0.1", hello.clone(), 0).is_empty());

    bob.command(Command::Register("sink".into()));
    assert_eq!(delivered(&bob.receive_relayed(alice, "bob@127.0.0.1", hello, 0)).to, "sink");

    // Only `forward_message` is relayed, because other frames would crash Erlang nodes.
    assert!(
        sent(&bob.receive_relayed(alice, "carol@127.0.0.1", Term::atom("wrong"), 3)).is_empty()
    );
    assert_eq!(bob.node.counters().ignored, 1);
}

#[test]
fn a_message_to_another_node_goes_to_all_neighbors() {
    let (mut bob, alice, carol) = Bob::in_hyparview();
    let to = RemoteRef::name(NodeName::new("dave@127.0.0.1").unwrap(), "sink");
    let message = Term::atom("hello");

    // Dave is not a neighbor of bob.
    let relayed = bob.command(Command::Send { to: to.clone(), message: message.clone() });
    let expected = "{relay_message,'dave@127.0.0.1',{forward_message,sink,hello},4}";
    assert_eq!(sent_frames(&relayed), [alice, carol].map(|(_, to)| (to, expected.into())));

    let timeout = Duration::from_secs(5);
    let called = bob.command(Command::Call { to: to.clone(), request: message.clone(), timeout });
    assert_eq!(result(&called), &Err(CommandError::NotConnected(to.node.clone())));
    let acknowledged = bob.command(Command::SendAcknowledged { to, message, timeout });
    assert!(matches!(result(&acknowledged), Err(CommandError::NotInHyParView(_))));
}

#[test]
fn erlang_neighbors_are_called_without_monitors() {
    let (mut bob, _, carol) = Bob::in_hyparview();
    let request = Term::atom("get");
    let timeout = Duration::from_secs(5);
    let called = bob.command(Command::Call { to: alice("calc"), request, timeout });
    assert_eq!(sent_frames(&called).len(), 1, "{called:?}");

    let monitored = bob.command(Command::Monitor { target: alice("calc"), timeout });
    assert!(matches!(result(&monitored), Err(CommandError::NotInHyParView(_))));

    // Under HyParView, an Erlang node replies to monitor and demonitor requests with a reference.
    let reference = Term::improper([Term::atom("carol@127.0.0.1")], Term::text("#Ref<0.1.2.3>"));
    let answer = Term::tuple([Term::atom("ok"), reference]);
    let mut answers = 0;
    let mut next = Some((bob.node.pid(1).kind, bob.node.monitor_alias(1)));
    while let Some((pid, tag)) = next.filter(|_| answers < 10) {
        let answer = message::forward(&pid, Term::tuple([tag, answer.clone()])).unwrap();
        next = requests(&bob.receive_term(carol.0, &answer)).pop();
        answers += 1;
    }
    assert_eq!(answers, 2, "an unneeded monitor is removed only once");
}

#[test]
fn broadcast_is_forwarded_once() {
    let (mut bob, alice, carol) = Bob::in_hyparview();
    let broadcast = |id: i64| {
        let sender = Term::atom("alice@127.0.0.1");
        let [tag, payload, handler] = ["broadcast", "hello", "h"].map(Term::atom);
        let parts = [tag, id.into(), payload, handler, Term::Integer(2), sender.clone(), sender];
        message::forward(&message::name(BROADCAST_NAME), gen_cast(Term::tuple(parts))).unwrap()
    };

    let passed = sent_frames(&bob.receive_term(alice.0, &broadcast(1)));
    assert_eq!(passed.len(), 1);
    assert_eq!(passed[0].0, carol.1);
    let expected = "{broadcast,1,hello,h,3,'alice@127.0.0.1','bob@127.0.0.1'}";
    assert!(passed[0].1.contains(expected), "{passed:?}");

    // The same broadcast comes back from carol.
    let again = sent_frames(&bob.receive_term(carol.0, &broadcast(1)));
    assert_eq!(again, [(carol.1, frame("pt_prune").text)]);

    bob.command(Command::Register(BROADCAST_NAME.into()));
    let both = bob.receive_term(alice.0, &broadcast(2));

    // One delivery, and one forwarded frame.
    assert_eq!((both.len(), sent_frames(&both).len()), (2, 1), "{both:?}");
}

#[test]
fn forged_members_do_not_fill_the_memory() {
    let config = Config { manager: Manager::HyParView, max_connections: 20, ..Config::default() };
    let mut bob = Bob::with(config);
    let connection = FROM_ALICE;
    bob.handle(Event::Accepted { connection });

    for number in 0..1000 {
        let spec = model::erlang_spec(&format!("n{number}@h"), 9000 + number);
        let join =
            [Term::atom("join"), spec.term().clone(), Term::atom("undefined"), Term::Integer(1)];
        bob.receive_term(connection, &Term::tuple(join));
    }

    assert!(bob.node.peers.len() <= 20, "{}", bob.node.peers.len());

    // Bob and a full active view.
    assert!(bob.node.members().count() <= 6);

    for _ in 0..4 {
        bob.advance(Duration::from_secs(5));
    }
    assert!(bob.node.members().count() <= 2, "none of them answered");
}
