//! Anti-entropy exchanges: scheduling, peer selection, concurrency limits and deadlines.

use alloc::vec::Vec;

use super::config;
use super::net::{Net, handler, ms, plumtree};
use crate::config::{BroadcastConfig, ExchangeSelection, HandlerOptions, StoreConfig};
use crate::interface::{
    ExchangeId, ExchangeInfo, ExchangeOutcome, ExchangeResult, ExchangeSelector, Notification,
    Question, QuestionId, Response,
};
use crate::types::{Duration, HandlerName, NodeId};
use crate::wire::{Frame, PlumtreeMessage};

/// Adds handlers that store their messages, each with up to `exchanges` exchanges at once.
fn add_store_handlers(broadcast: &mut BroadcastConfig, names: &[&str], exchanges: usize) {
    for name in names {
        let store = StoreConfig::Application;
        let options = HandlerOptions { store, exchanges, ..HandlerOptions::default() };
        broadcast.handlers.insert(HandlerName::new(name).unwrap(), options);
    }
}

/// Node 0 with `neighbors` neighbors. Only node 0 starts exchanges.
fn star(neighbors: usize, change: impl Fn(&mut BroadcastConfig)) -> Net {
    let mut net = Net::with(1, config(&change));
    for number in 1..=neighbors {
        net.add(config(|broadcast| broadcast.exchange.enabled = false).into(), number);
        net.connect(0, number);
    }
    net
}

fn running(net: &Net) -> Vec<ExchangeInfo> {
    net.peers[0].broadcasts.exchanges()
}

/// The exchanges that node 0 asked its handlers to make since the last call.
fn asked(net: &mut Net) -> Vec<(QuestionId, ExchangeId, crate::types::HandlerId, NodeId)> {
    let asked = core::mem::take(&mut net.peers[0].asked);
    let exchange = |(id, question)| match question {
        Question::Exchange { exchange, handler, peer } => Some((id, exchange, handler, peer.node)),
        _ => None,
    };
    asked.into_iter().filter_map(exchange).collect()
}

fn outcomes(net: &mut Net) -> Vec<ExchangeOutcome> {
    let reported = core::mem::take(&mut net.peers[0].notifications);
    let outcome = |reported| match reported {
        Notification::ExchangeEnded { outcome, .. } => Some(outcome),
        _ => None,
    };
    reported.into_iter().filter_map(outcome).collect()
}

fn done() -> Response {
    Response::ExchangeEnded(ExchangeResult::Done)
}

/// A handler that could not start an exchange in its turn gets another turn.
#[test]
fn handlers_are_scheduled_round_robin_even_if_one_exchange_never_ends() {
    let mut net = star(3, |broadcast| {
        add_store_handlers(broadcast, &["a", "b", "c"], 1);
        broadcast.exchange.limit = 2;
        broadcast.exchange.deadline = Duration::from_secs(100_000);
    });

    let mut turns = [0_usize; 3];
    for _ in 0..60 {
        net.advance(Duration::from_secs(10));
        for (id, _, which, _) in asked(&mut net) {
            let index = ["a", "b", "c"].iter().position(|name| handler(name) == which).unwrap();
            turns[index] += 1;
            // The exchange of handler `b` is never answered.
            if index != 1 {
                net.answer(0, id, done());
            }
        }
        assert!(running(&net).len() <= 2);
    }

    assert_eq!(turns[1], 1, "it never ends");
    assert!(turns[0] >= 15 && turns[2] >= 15, "{turns:?}");
    assert!(turns[0].abs_diff(turns[2]) <= 2, "{turns:?}");
}

#[test]
fn concurrent_exchanges_stay_within_the_limits() {
    let mut net = star(8, |broadcast| {
        add_store_handlers(broadcast, &["a", "b", "c", "d", "e"], 3);
        broadcast.exchange.limit = 4;
        broadcast.exchange.deadline = Duration::from_secs(100_000);
    });

    for _ in 0..20 {
        net.advance(Duration::from_secs(10));
        let running = running(&net);
        assert!(running.len() <= 4, "{running:?}");
        for one in &running {
            let alike = running.iter().filter(|other| other.handler == one.handler);
            let peers: Vec<_> = alike.map(|other| other.peer).collect();
            assert!(peers.len() <= 3, "three of one handler");
            assert_eq!(
                peers.iter().filter(|peer| **peer == one.peer).count(),
                1,
                "one exchange with each peer"
            );
        }
    }
    assert_eq!(running(&net).len(), 4);
}

#[test]
fn an_exchange_ends_at_its_deadline_and_when_its_neighbor_disconnects() {
    let mut net = star(1, |broadcast| add_store_handlers(broadcast, &["a"], 1));
    net.advance(Duration::from_secs(20));
    assert_eq!(running(&net).len(), 1);

    net.advance(Duration::from_secs(75));
    assert_eq!(outcomes(&mut net), [ExchangeOutcome::TimedOut]);

    let late = asked(&mut net)[0].0;
    net.answer(0, late, done());
    assert!(outcomes(&mut net).is_empty(), "too late");

    net.advance(Duration::from_secs(20));
    net.disconnect(0, 1);
    assert_eq!(outcomes(&mut net), [ExchangeOutcome::PeerDown]);
    assert!(running(&net).is_empty());
    let counters = net.peers[0].broadcasts.counters();
    assert_eq!((counters.exchanges_done, counters.exchanges_failed), (0, counters.exchanges));
}

#[test]
fn exchange_results_are_reported_as_outcomes() {
    let mut net = star(1, |broadcast| add_store_handlers(broadcast, &["a"], 1));
    for (result, outcome) in [
        (ExchangeResult::Done, ExchangeOutcome::Done),
        (ExchangeResult::Failed, ExchangeOutcome::Failed),
        (ExchangeResult::Ignored, ExchangeOutcome::Ignored),
    ] {
        net.advance(Duration::from_secs(20));
        for (id, ..) in asked(&mut net) {
            net.answer(0, id, Response::ExchangeEnded(result));
        }
        let reported = outcomes(&mut net);
        assert!(!reported.is_empty() && reported.iter().all(|one| *one == outcome), "{reported:?}");
    }
}

#[test]
fn exchanges_can_be_canceled_by_peer_handler_or_number_or_all_at_once() {
    let mut net = star(4, |broadcast| {
        add_store_handlers(broadcast, &["a", "b"], 2);
        broadcast.exchange.deadline = Duration::from_secs(1_000);
    });
    net.advance(Duration::from_secs(60));
    let first = running(&net);
    assert_eq!(first.len(), 4);

    let cancel =
        |net: &mut Net, which| net.run(0, |broadcasts, cx| broadcasts.cancel_exchanges(cx, which));
    assert_eq!(cancel(&mut net, ExchangeSelector::Exchange(first[0].exchange)), 1);
    assert_eq!(cancel(&mut net, ExchangeSelector::Exchange(first[0].exchange)), 0);

    let of = |handler| first[1..].iter().filter(|one| one.handler == handler).count();
    let handler = first[1].handler;
    let count = of(handler);
    assert_eq!(cancel(&mut net, ExchangeSelector::Handler(handler.unwrap())), count);

    let rest = running(&net);
    let peer = rest[0].peer;
    let with = rest.iter().filter(|one| one.peer == peer).count();
    assert_eq!(cancel(&mut net, ExchangeSelector::Peer(peer)), with);

    assert_eq!(cancel(&mut net, ExchangeSelector::All), rest.len() - with);
    let reported = outcomes(&mut net);
    assert_eq!(reported, [ExchangeOutcome::Cancelled; 4]);
}

/// With `Optimized`, lazy neighbors get most exchanges; with `Normal`, all get about the same
/// number.
#[test]
fn optimized_selection_prefers_lazy_neighbors() {
    for (selection, min_turns) in
        [(ExchangeSelection::Optimized, 20), (ExchangeSelection::Normal, 5)]
    {
        let mut net = star(3, |broadcast| {
            add_store_handlers(broadcast, &["a"], 1);
            broadcast.exchange.selection = selection;
        });
        // This link closes a cycle, so one link of node 0 becomes lazy.
        net.connect(1, 2);
        net.broadcast(1);
        net.advance(Duration::from_secs(1));
        let lazy: Vec<_> = net.peers[0].engine().trees.shared().lazy_peers().collect();
        assert_eq!(lazy.len(), 1);

        let mut turns = alloc::collections::BTreeMap::new();
        for _ in 0..40 {
            net.advance(Duration::from_secs(10));
            for (id, _, _, peer) in asked(&mut net) {
                *turns.entry(peer).or_insert(0) += 1;
                net.answer(0, id, done());
            }
        }

        assert!(turns[&lazy[0]] >= min_turns, "{selection:?}: {turns:?}");
        // A part of the cluster may be reachable by eager links only.
        assert_eq!(turns.len(), 3, "each neighbor has a turn: {selection:?}");
    }
}

#[test]
fn exchanges_alone_deliver_missed_messages() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    // Neither payloads nor IHAVEs get through.
    net.filter = alloc::boxed::Box::new(|_, _, frame| {
        let Frame::Broadcast(message) = frame else {
            return matches!(plumtree(&[(0, 0, frame.clone())])[..], [(_, _, message)]
                if !matches!(message, PlumtreeMessage::IHave(_)));
        };
        // Drop the payloads of the 20 messages below, whose sequence numbers are all lower.
        message.id.sequence > 50
    });

    let ids: Vec<_> = (0..20).map(|_| net.broadcast(0)).collect();
    net.advance(ms(500));
    assert!(ids.iter().all(|id| net.receivers(*id) == [0]));

    net.filter = alloc::boxed::Box::new(|_, _, _| true);
    net.advance(Duration::from_secs(16));
    assert!(ids.iter().all(|id| net.receivers(*id) == [0, 1]));
    let counters = net.peers[0].broadcasts.counters();
    assert!(counters.exchanges_done >= 1 && counters.prunes == 0);
}

#[test]
fn a_node_with_exchanges_disabled_still_answers_them() {
    let mut net = Net::with(1, config(|broadcast| broadcast.exchange.enabled = false));
    net.add(config(|_| ()).into(), 1);
    net.connect(0, 1);

    net.broadcast(1);
    net.advance(Duration::from_secs(40));

    let counters = |net: &Net, number: usize| net.peers[number].broadcasts.counters();
    assert_eq!(counters(&net, 0).exchanges, 0);
    assert!(counters(&net, 1).exchanges_done >= 1);
}

#[test]
fn exchanges_stop_when_all_caches_are_empty() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    net.broadcast(0);
    net.advance(Duration::from_secs(300));
    let before = net.peers[0].broadcasts.counters().exchanges;
    assert!(before >= 5);

    net.advance(Duration::from_secs(600));
    assert_eq!(net.peers[0].broadcasts.counters().exchanges, before);
}

/// The neighbor has exchanges disabled, so the node with the empty cache must start one.
#[test]
fn a_node_with_an_empty_cache_recovers_abandoned_messages_by_anti_entropy() {
    let mut net = Net::with(1, config(|broadcast| broadcast.exchange.enabled = false));
    net.add(config(|_| ()).into(), 1);
    let id = net.broadcast(0);

    net.filter = alloc::boxed::Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(_)));
    net.connect(0, 1);
    net.advance(Duration::from_secs(100));
    assert!(net.counters().given_up > 0 && net.receivers(id) == [0]);

    net.filter = alloc::boxed::Box::new(|_, _, _| true);
    net.advance(Duration::from_secs(16));
    assert_eq!(net.receivers(id), [0, 1]);
}
