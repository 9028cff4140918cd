//! X-BOT alone, without a manager that applies its steps.

use super::*;
use crate::config::XBotConfig;
use crate::interface::Environment;
use crate::membership::hyparview::peers::State;
use crate::membership::hyparview::testing::{environment, id, instance, known, peers, take_sent};
use crate::membership::hyparview::tombstones::Tombstones;
use crate::wire::{Costs, HyParViewMessage as Message, Optimize, Replace, Round, Switch, Verdict};

/// The most expensive neighbor.
const PROTECTED: usize = 1;
/// The other neighbor.
const EXPENSIVE: usize = 2;
/// A connected peer that is not a neighbor.
const CHEAP: usize = 3;

/// A node with a full active view, which knows the costs of its three peers.
struct Fixture {
    xbot: XBot,
    peers: Peers,
    env: Environment,
}

impl Fixture {
    fn new(xbot: Option<XBotConfig>) -> Self {
        let config = HyParViewConfig { active_size: 2, xbot, ..HyParViewConfig::default() };
        let mut peers = peers(&config, &[State::Active, State::Active, State::Idle]);
        let mut xbot = XBot::new(config.into());
        let mut env = environment();
        for (number, millis) in [(PROTECTED, 100), (EXPENSIVE, 40), (CHEAP, 10)] {
            let span = Duration::from_millis(millis);
            xbot.on_round_trip(&mut env.context(), &mut peers, id(number), span);
        }
        Self { xbot, peers, env }
    }

    fn enabled() -> Self {
        Self::new(Some(XBotConfig::default()))
    }

    fn receive(&mut self, from: usize, message: Message) -> Option<Step> {
        let tombstones = Tombstones::new(1, Duration::ZERO);
        let cx = &mut self.env.context();
        self.xbot.on_message(cx, &mut self.peers, &tombstones, id(from), message)
    }

    fn connect_cheap(&mut self, purpose: Purpose) {
        self.xbot.on_connected(&mut self.env.context(), &mut self.peers, id(CHEAP), purpose);
    }
}

fn round_of(initiator: usize) -> Round {
    Round { initiator: instance(initiator), number: 1 }
}

fn verdict(round: Round, accepted: bool) -> Box<Verdict> {
    Box::new(Verdict { round, seen: 0, accepted, had_room: false })
}

#[test]
fn the_initiator_swaps_its_most_expensive_unprotected_link() {
    let mut node = Fixture::enabled();
    node.connect_cheap(Purpose::Candidate);

    let step = node.receive(CHEAP, Message::Optimized(verdict(round_of(0), true)));
    let Some(Step::SwapDeparted { old, new }) = step else { panic!("{step:?}") };
    assert_eq!((old, new), (id(EXPENSIVE), id(CHEAP)));
}

#[test]
fn the_initiator_holds_the_slot_of_its_old_neighbor_until_it_aborts() {
    let mut node = Fixture::enabled();
    node.connect_cheap(Purpose::Candidate);
    let cx = &mut node.env.context();
    assert!(node.xbot.expects_disconnect(&node.peers, id(EXPENSIVE), round_of(0)));
    node.xbot.on_expected_disconnect(cx, &node.peers);
    node.xbot.on_peer_lost(cx, &node.peers, id(EXPENSIVE));
    assert_eq!(node.xbot.slots_for_candidate(), 1);

    let step = node.xbot.abort(cx, &node.peers);
    assert!(matches!(step, Some(Step::Repair { departed: None, .. })));
    assert_eq!(node.xbot.slots_for_candidate(), 0);
}

#[test]
fn the_candidate_rejects_the_initiator_if_the_fourth_node_refuses() {
    let mut node = Fixture::enabled();
    let round = round_of(CHEAP);
    let costs = Some(Costs { old: 40_000, new: 10_000 });
    let optimize = Optimize { round, seen: 0, old: known(9).introduction(), costs };
    node.receive(CHEAP, Message::Optimize(optimize.into()));
    assert!(matches!(take_sent(&mut node.env)[..], [(EXPENSIVE, Message::Replace(_))]));

    node.receive(EXPENSIVE, Message::NotReplaced { round });
    assert_eq!(take_sent(&mut node.env), [(CHEAP, Message::Optimized(verdict(round, false)))]);
}

#[test]
fn the_fourth_node_drops_the_candidate_once_the_old_neighbor_has_switched() {
    let mut node = Fixture::enabled();
    let round = round_of(9);
    let costs = Some((Costs { old: 40_000, new: 10_000 }, 40_000));
    let replace = Replace { round, old: known(CHEAP).introduction(), costs };
    let step = node.receive(EXPENSIVE, Message::Replace(replace.into()));
    assert!(matches!(step, Some(Step::Connect(_, Purpose::Exchange))));

    node.connect_cheap(Purpose::Exchange);
    assert!(matches!(take_sent(&mut node.env)[..], [(CHEAP, Message::Switch(_))]));

    let step = node.receive(CHEAP, Message::Switched(verdict(round, true)));
    assert!(matches!(step, Some(Step::SwapDropped { .. })));
    assert!(matches!(take_sent(&mut node.env)[..], [(EXPENSIVE, Message::Disconnect(_))]));
}

#[test]
fn the_old_neighbor_switches_only_if_xbot_is_enabled() {
    for is_enabled in [true, false] {
        let mut node = Fixture::new(is_enabled.then(XBotConfig::default));
        let round = round_of(EXPENSIVE);
        let switch = Switch { round, seen: 0, candidate: known(9).introduction() };
        let step = node.receive(CHEAP, Message::Switch(switch.into()));

        assert_eq!(step.is_some(), is_enabled);
        let reply = Message::Switched(verdict(round, is_enabled));
        assert_eq!(take_sent(&mut node.env).pop(), Some((CHEAP, reply)));
    }
}
