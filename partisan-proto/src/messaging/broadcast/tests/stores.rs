//! Handlers with application stores: the queries that they get, and the effects of their responses.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::config;
use super::net::{Net, handler, ms, plumtree};
use crate::config::{BroadcastConfig, CacheConfig, HandlerOptions, StoreConfig};
use crate::interface::{ExchangeResult, Fetched, Merged, Notification, Question, Response};
use crate::types::{Bounded, Duration, HandlerName, MessageId};
use crate::wire::{Announcement, PlumtreeMessage, Subject};

pub(super) fn stored(broadcast: &mut BroadcastConfig) {
    let store = StoreConfig::Application;
    let options = HandlerOptions { store, ..HandlerOptions::default() };
    broadcast.handlers.insert(HandlerName::new("store").unwrap(), options);
}

/// The stores of all nodes.
#[derive(Default)]
struct Stores {
    contents: BTreeMap<usize, BTreeMap<MessageId, bytes::Bytes>>,
    /// Nodes whose store does not answer.
    silent: BTreeSet<usize>,
    /// Nodes whose store fails.
    failing: BTreeSet<usize>,
    merges: usize,
    fetches: usize,
}

impl Stores {
    fn answer(&mut self, node: usize, question: &Question) -> Option<Response> {
        if self.silent.contains(&node) {
            return None;
        }
        let fails = self.failing.contains(&node);
        let contents = self.contents.entry(node).or_default();
        Some(match question {
            Question::Merge(message) => {
                self.merges += 1;
                assert_eq!(message.handler, handler("store"));
                Response::Merge(match contents.contains_key(&message.id) {
                    _ if fails => Merged::Failed,
                    true => Merged::Stale,
                    false => {
                        contents.insert(message.id, message.payload.clone());
                        Merged::New
                    }
                })
            }
            Question::IsStale { id, key, .. } => {
                assert_eq!(&key[..], b"key");
                Response::IsStale(contents.contains_key(id))
            }
            Question::Fetch { id, key, .. } => {
                assert_eq!(&key[..], b"key");
                self.fetches += 1;
                Response::Fetch(contents.get(id).cloned().map_or(Fetched::Missing, Fetched::Found))
            }
            Question::Exchange { .. } => Response::ExchangeEnded(ExchangeResult::Ignored),
            Question::Cost { .. } => Response::Cost(None),
        })
    }

    /// Advances the clock while the stores respond to their queries.
    fn serve(&mut self, net: &mut Net, milliseconds: u64) {
        for _ in 0..milliseconds {
            net.advance(ms(1));
            for node in 0..net.peers.len() {
                for (id, question) in core::mem::take(&mut net.peers[node].asked) {
                    if let Some(response) = self.answer(node, &question) {
                        net.answer(node, id, response);
                    }
                }
            }
        }
    }

    fn nodes_with(&self, id: MessageId) -> Vec<usize> {
        let nodes_with = self.contents.iter().filter(|(_, contents)| contents.contains_key(&id));
        nodes_with.map(|(node, _)| *node).collect()
    }
}

fn send(net: &mut Net, node: usize, stores: &mut Stores, payload: &'static [u8]) -> MessageId {
    let id = net.try_broadcast(node, handler("store"), payload).unwrap();
    stores.contents.entry(node).or_default().insert(id, payload.into());
    id
}

const SQUARE: [(usize, usize); 4] = [(0, 1), (1, 2), (2, 3), (3, 0)];

#[test]
fn a_message_is_merged_and_then_forwarded() {
    let mut net = Net::with(4, config(stored));
    net.connect_all(&SQUARE);
    let mut stores = Stores::default();

    let id = send(&mut net, 0, &mut stores, b"a");
    stores.serve(&mut net, 2_000);

    assert_eq!(stores.nodes_with(id), [0, 1, 2, 3]);
    assert_eq!(stores.merges, 3, "once at each receiver");
    assert!(net.receivers(id).is_empty(), "merged, not delivered");
}

/// The store does not answer, so its node can acknowledge none of the later messages either.
#[test]
fn a_node_whose_store_has_validated_nothing_yet_is_not_skipped() {
    for later in ["store", "default"] {
        let mut net = super::flow::cluster(&[(0, 1)], stored);
        // The cache is so large that the node forwards nothing without validation.
        net.nodes[1].config.broadcast.cache = CacheConfig::default();

        net.try_broadcast(0, handler("store"), b"small").unwrap();
        for _ in 0..super::flow::CACHED {
            net.try_broadcast(0, handler(later), &[7; super::flow::PAYLOAD]).unwrap();
        }
        net.advance(Duration::from_secs(4));

        assert_eq!(net.counters().skipped, 0, "{later}");
    }
}

/// Neither a failed merge nor a merge that times out may cause a PRUNE.
#[test]
fn a_failing_handler_prunes_no_link_and_blocks_no_message() {
    for silent in [false, true] {
        let mut net = Net::with(4, config(stored));
        net.connect_all(&[(0, 1), (1, 2), (2, 3)]);
        let mut stores = Stores::default();
        if silent {
            stores.silent.insert(1);
        } else {
            stores.failing.insert(1);
        }

        let ids = [0, 1].map(|_| send(&mut net, 0, &mut stores, b"a"));
        stores.serve(&mut net, 8_000);

        for id in ids {
            assert_eq!(stores.nodes_with(id), [0, 2, 3], "all nodes but the failing one");
        }
        let counters = net.peers[1].broadcasts.counters();
        assert!(counters.failed_questions > 0);
        assert_eq!(counters.prunes, 0);
        assert!(net.peers[1].engine().trees.shared().is_eager(net.id(0)));

        stores.silent.clear();
        stores.failing.clear();
        stores.serve(&mut net, 6_000);
        assert!(ids.iter().all(|id| stores.nodes_with(*id) == [0, 1, 2, 3]), "the node asks again");
    }
}

#[test]
fn an_invalid_message_is_not_forwarded() {
    let mut net = Net::with(3, config(stored));
    net.connect_all(&[(0, 1), (1, 2)]);
    net.try_broadcast(0, handler("store"), b"bad").unwrap();
    net.advance(ms(100));

    let (id, _) = net.peers[1].asked.remove(0);
    net.answer(1, id, Response::Merge(Merged::Invalid));
    net.advance(Duration::from_secs(10));

    assert!(net.peers[2].asked.iter().all(|(_, asked)| !matches!(asked, Question::Merge(_))));
    assert_eq!(net.peers[1].broadcasts.counters().invalid, 1);
}

/// The node has removed the messages from its cache, but its application still has them.
#[test]
fn messages_that_left_the_cache_are_fetched_from_the_store() {
    let change = |broadcast: &mut BroadcastConfig| {
        stored(broadcast);
        broadcast.cache.messages = 1;
    };
    let mut net = Net::with(3, config(change));
    net.connect_all(&[(0, 1)]);
    let mut stores = Stores::default();
    net.connect(1, 2);

    // Node 2 gets announcements, but no payloads, and node 1 keeps none for it.
    net.congest(1, 2, true);
    let slow = net.id(2);
    net.peers[1].engine_mut().flow.skip(slow);
    let ids = [b"a", b"b", b"c"].map(|payload| {
        let id = send(&mut net, 0, &mut stores, payload);
        stores.serve(&mut net, 80);
        id
    });

    net.congest(1, 2, false);
    stores.serve(&mut net, 20_000);

    for id in ids {
        assert_eq!(stores.nodes_with(id), [0, 1, 2]);
    }
    assert!(stores.fetches >= 2, "{}", stores.fetches);
}

/// Only its start is requested with keys at first. The rest is a range, which the cache denies.
#[test]
fn a_long_backlog_that_left_the_cache_is_fetched_from_the_store() {
    let mut net = Net::with(
        3,
        config(|broadcast| {
            stored(broadcast);
            broadcast.cache.bytes = 3_000;
        }),
    );
    net.connect_all(&[(0, 1), (0, 2)]);
    let mut stores = Stores::default();

    net.congest(0, 2, true);
    let slow = net.id(2);
    net.peers[0].engine_mut().flow.skip(slow);
    let ids = Vec::from_iter((0..400).map(|_| send(&mut net, 0, &mut stores, &[7; 2_000])));
    stores.serve(&mut net, 1_000);

    net.congest(0, 2, false);
    stores.serve(&mut net, 20_000);

    assert_eq!(ids.iter().filter(|id| stores.nodes_with(**id) != [0, 1, 2]).count(), 0);
    // The cache holds only one of the 400 messages.
    assert!(stores.fetches >= 399, "{}", stores.fetches);
}

#[test]
fn stale_messages_are_not_requested() {
    let mut net = Net::with(3, config(stored));
    net.connect_all(&[(0, 1), (1, 2)]);
    let mut stores = Stores::default();

    // Node 2's store already has the message, whose payload is held up.
    net.congest(1, 2, true);
    let id = send(&mut net, 0, &mut stores, b"a");
    stores.contents.entry(2).or_default().insert(id, b"a"[..].into());
    stores.serve(&mut net, 300);

    net.congest(1, 2, false);
    net.take_log();
    stores.serve(&mut net, 12_000);

    let grafts = plumtree(&net.log).into_iter().filter(|(from, _, message)| {
        *from == 2 && matches!(message, PlumtreeMessage::Graft(graft) if !graft.wanted.is_empty())
    });
    assert_eq!(grafts.count(), 0);
}

/// Node 2's store got the message by anti-entropy, and node 2 is the only neighbor of node 3.
#[test]
fn a_message_that_a_store_has_already_is_still_announced_to_others() {
    let mut net = Net::with(4, config(stored));
    net.connect_all(&[(0, 1), (1, 2), (2, 3)]);
    let mut stores = Stores::default();

    net.congest(1, 2, true);
    let id = send(&mut net, 0, &mut stores, b"a");
    stores.contents.entry(2).or_default().insert(id, b"a"[..].into());
    stores.serve(&mut net, 12_000);

    assert_eq!(stores.nodes_with(id), [0, 1, 2, 3]);
}

#[test]
fn another_node_is_asked_if_a_store_has_lost_a_message() {
    let change = |broadcast: &mut BroadcastConfig| {
        stored(broadcast);
        broadcast.cache.messages = 1;
    };
    let mut net = Net::with(4, config(change));
    net.connect_all(&[(0, 1), (0, 2), (1, 3), (2, 3)]);
    let mut stores = Stores::default();

    // Node 3 gets no payload from the nodes 1 and 2.
    net.congest(1, 3, true);
    net.congest(2, 3, true);
    let ids = [b"a", b"b"].map(|payload| {
        let id = send(&mut net, 0, &mut stores, payload);
        stores.serve(&mut net, 80);
        id
    });

    stores.contents.get_mut(&1).unwrap().clear();
    net.congest(1, 3, false);
    net.congest(2, 3, false);
    stores.serve(&mut net, 20_000);

    assert!(ids.iter().all(|id| stores.nodes_with(*id).contains(&3)), "{:?}", stores.contents);
}

#[test]
fn queries_in_flight_are_bounded_and_cause_backpressure() {
    let change = |broadcast: &mut BroadcastConfig| {
        stored(broadcast);
        broadcast.max_questions = 6;
        broadcast.cache.bytes = 16 << 10;
        broadcast.cache.messages = 16;
    };
    let mut net = Net::with(3, config(change));
    net.connect_all(&[(0, 1), (1, 2)]);
    let mut stores = Stores::default();

    let ids = [(); 10].map(|()| send(&mut net, 0, &mut stores, b"x"));
    net.advance(ms(100));
    assert_eq!(net.peers[1].asked.len(), 3);
    assert_eq!(net.peers[2].broadcasts.counters().received, 4, "at most six await validation");

    send(&mut net, 0, &mut stores, &[7; 20 << 10]);
    net.advance(ms(100));
    let later = send(&mut net, 0, &mut stores, b"x");
    net.advance(ms(100));
    assert!(
        !net.peers[1].engine().log.seen().contains(later),
        "the window of the store is used up"
    );

    stores.serve(&mut net, 200);
    assert!(ids.iter().chain([&later]).all(|id| stores.nodes_with(*id) == [0, 1, 2]));
    // Twelve messages at each of two receivers.
    assert_eq!(stores.merges, 24);
}

/// Each message costs 132 bytes, so ten fit. A store that is waited for loses none.
#[test]
fn backlog_overflow_is_reported_and_starts_an_exchange() {
    for is_failing in [false, true] {
        let change = |broadcast: &mut BroadcastConfig| {
            stored(broadcast);
            broadcast.max_questions = 2;
            broadcast.cache.messages = 1;
            broadcast.cache.bytes = 1_320 - CacheConfig::MESSAGE_OVERHEAD as usize;
            broadcast.exchange.interval = Duration::from_secs(1_000);
        };
        let mut net = Net::with(2, config(change));
        net.connect(0, 1);
        let mut stores = Stores::default();
        stores.failing.extend(is_failing.then_some(1));

        for _ in 0..25 {
            send(&mut net, 0, &mut stores, b"x");
            // Wait until the store counts as failing, which ends the backpressure, and then send
            // the messages one by one.
            if is_failing {
                stores.serve(&mut net, if stores.merges == 0 { 5_100 } else { 20 });
            }
        }
        stores.serve(&mut net, 1_500);
        stores.failing.clear();
        stores.serve(&mut net, 5_100);

        let lost = if is_failing { 15 } else { 0 };
        assert_eq!(stores.contents[&1].len(), 25 - lost);
        let missed = net.peers[1].notifications.iter().map(|notification| match notification {
            Notification::BroadcastsMissed { count, .. } => *count,
            _ => 0,
        });
        assert_eq!(missed.sum::<u64>(), lost as u64);
        assert_eq!(net.peers[1].broadcasts.counters().exchanges, u64::from(is_failing));
    }
}

#[test]
fn a_poison_message_is_reported_as_missed_while_the_store_merges_others() {
    let mut net = Net::with(2, config(stored));
    net.connect(0, 1);

    let poison = net.try_broadcast(0, handler("store"), b"poison").unwrap();
    let mut attempts = 0;
    for _ in 0..200 {
        net.try_broadcast(0, handler("store"), b"x").unwrap();
        net.advance(Duration::from_secs(1));
        for (id, question) in core::mem::take(&mut net.peers[1].asked) {
            let Question::Merge(message) = question else { continue };
            attempts += usize::from(message.id == poison);
            let merged = if message.id == poison { Merged::Failed } else { Merged::New };
            net.answer(1, id, Response::Merge(merged));
        }
    }

    let counters = net.peers[1].broadcasts.counters();
    assert_eq!((counters.delivered, net.missed(1)), (200, 1));
    assert!((8..40).contains(&attempts), "{attempts}");
}

#[test]
fn responses_without_a_matching_query_are_ignored() {
    let mut net = Net::with(3, config(stored));
    net.connect_all(&[(0, 1), (1, 2)]);
    net.try_broadcast(0, handler("store"), b"x").unwrap();
    net.advance(ms(100));
    let (id, _) = net.peers[1].asked[0];

    // Two responses of the wrong kind, and one with an unknown ID.
    net.answer(1, id, Response::IsStale(true));
    net.answer(1, id, Response::Fetch(Fetched::Missing));
    net.answer(1, crate::interface::QuestionId(999), Response::Merge(Merged::New));
    assert_eq!(net.peers[1].broadcasts.counters().delivered, 0);

    net.answer(1, id, Response::Merge(Merged::New));
    net.answer(1, id, Response::Merge(Merged::New));
    assert_eq!(net.peers[1].broadcasts.counters().delivered, 1);
}

/// Node 1 hears of the third message first, and announces it because its store has it. The second is lost.
#[test]
fn a_gap_before_a_message_that_all_stores_have_is_reported_everywhere() {
    let mut net = super::flow::cluster(&[(0, 1), (1, 2)], stored);
    let mut stores = Stores::default();
    let id = MessageId { origin: net.instance(0), sequence: 3 };
    [1, 2].iter().for_each(|node| _ = stores.contents.insert(*node, [(id, "c".into())].into()));

    let subject = Subject { handler: handler("store"), key: Bounded::from_first(*b"key") };
    let announcement = Announcement { id, hops: 1, own: false, subject: Some(subject.into()) };
    net.forge(0, 1, PlumtreeMessage::IHave(Bounded::of_one(announcement)));
    assert_eq!(net.broadcast(0).sequence, 1);
    stores.serve(&mut net, 3_000);

    net.disconnect(0, 1);
    stores.serve(&mut net, 10_000);

    assert_eq!([1, 2].map(|node| net.missed(node)), [1, 1]);
}
