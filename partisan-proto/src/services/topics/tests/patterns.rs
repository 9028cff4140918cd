//! Patterns: their syntax, the trie, and the rules by which they reuse the protocol of topics.

use proptest::prelude::*;

use super::super::patterns::Patterns;
use super::*;
use crate::types::ReplyTo;

fn pattern(text: &str) -> TopicName {
    TopicName::pattern(text).unwrap()
}

/// The definition of a match.
fn is_match(pattern: &[&str], name: &[&str]) -> bool {
    match (pattern, name) {
        (["#"], _) | ([], []) => true,
        ([wanted, pattern @ ..], [level, name @ ..]) => {
            (*wanted == "+" || wanted == level) && is_match(pattern, name)
        }
        _ => false,
    }
}

fn levels(text: &str) -> Vec<&str> {
    text.split('/').collect()
}

fn texts(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(choices), 1..5).prop_map(|it| it.join("/"))
}

#[test]
fn wildcards_match_whole_levels_and_a_name_is_literal() {
    for (text, name, expected) in [
        ("a/+/c", "a/b/c", true),
        ("a/+/c", "a//c", true),
        ("a/+", "a", false),
        ("a/+", "a/b/c", false),
        ("a/#", "a", true),
        ("a/#", "a/b/c", true),
        ("a/#", "ab", false),
        ("#", "", true),
        ("+/+", "/", true),
        ("+/x", "$SYS/x", true),
        ("a/b", "a/+", false),
        ("a/b", "a/#", false),
        ("a/+", "a/#", true),
    ] {
        let mut patterns = Patterns::default();
        patterns.insert(&pattern(text));
        assert_eq!(!patterns.matching(&topic(name)).is_empty(), expected, "{text} and {name}");
    }
}

#[test]
fn a_malformed_pattern_is_refused_with_the_place_of_its_error() {
    let deepest = ["a"; MAX_PATTERN_LEVELS].join("/");
    let longest = "x".repeat(MAX_PATTERN);
    for (text, offset, error) in [
        ("a/b+", 3, PatternError::PartialWildcard),
        ("é/#x", 3, PatternError::PartialWildcard),
        ("++", 0, PatternError::PartialWildcard),
        ("a/#/b", 2, PatternError::RestNotLast),
        ("#/", 0, PatternError::RestNotLast),
        (&(deepest.clone() + "/#"), 64, PatternError::TooManyLevels),
        (&(longest.clone() + "x"), 249, PatternError::TooLong),
    ] {
        assert_eq!(TopicName::pattern(text), Err(TopicRefusal::BadPattern { offset, error }));
    }
    assert_eq!([&deepest, &longest].map(|it| pattern(it).as_str() == it), [true; 2]);
}

#[test]
fn a_name_and_a_pattern_cannot_pass_for_each_other() {
    let all = pattern("#");
    assert_ne!(all, topic("#"));
    assert_eq!(TopicName::new(all.as_wire()), Err(TopicRefusal::ReservedName));
    assert_eq!(TopicCall::publish(&all, CHANNEL, &1), Err(TopicRefusal::IsPattern));

    let mut server = ready();
    let malformed = TopicName::from_wire(&(all.as_wire().to_string() + "/")).unwrap();
    let subscribe = TopicCall::Subscribe(malformed, server.other(), WhenFull::Miss);
    assert!(matches!(ask(&mut server, &subscribe), Some(TopicReply::Refused(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn the_trie_finds_what_the_definition_finds(
        changes in prop::collection::vec((texts(&["a", "b", "", "+", "+", "#"]), 0..4), 0..40),
        names in prop::collection::vec(texts(&["a", "b", "", "+", "#"]), 1..8),
    ) {
        let mut trie = Patterns::default();
        let mut all = crate::types::ordered::OrderedSet::new();
        for (text, choice) in changes {
            let Ok(pattern) = TopicName::pattern(&text) else { continue };
            if choice == 0 {
                trie.remove(&pattern);
                all.remove(&pattern);
            } else {
                trie.insert(&pattern);
                all.insert(pattern);
            }
        }

        for name in names {
            let mut found = trie.matching(&topic(&name));
            found.sort();
            prop_assert_eq!(trie.has_match(&topic(&name)), !found.is_empty());
            let expected = all.iter().filter(|it| is_match(&levels(it.as_str()), &levels(&name)));
            prop_assert_eq!(found, Vec::from_iter(expected.cloned()));
        }
        all.iter().for_each(|pattern| trie.remove(pattern));
        prop_assert!(trie.is_empty());
    }
}

/// Numbers a publication for its topic and all patterns. Returns each forwarder's serial and sequence number.
fn dispatch(audiences: &mut Audiences, name: &str, draft: &mut Draft) -> Vec<(u64, u64)> {
    let mut copies = Vec::new();
    audiences.begin(&topic(name), CHANNEL, draft);
    let patterns = draft.patterns().len();
    for position in 0..=patterns {
        copies.extend(draft.copies.iter().map(|(to, stamp)| (to.serial.0, stamp.number)));
        audiences.begin_pattern(CHANNEL, draft, position);
    }
    copies
}

#[test]
fn a_draft_follows_the_patterns_that_come_and_go_and_counts_as_one_publication() {
    let (mut audiences, mut draft) = (Audiences::default(), Draft::default());
    audiences.set(process(2, 1), topic("a/b"), Some(Serial(7)));
    assert_eq!(dispatch(&mut audiences, "a/b", &mut draft), [(7, 0)]);

    audiences.set(process(2, 1), pattern("a/+"), Some(Serial(8)));
    audiences.set(process(3, 1), pattern("a/+"), Some(Serial(9)));
    assert_eq!(dispatch(&mut audiences, "a/b", &mut draft), [(7, 1), (8, 0), (9, 0)]);
    assert_eq!(dispatch(&mut audiences, "a/c", &mut Draft::default()), [(8, 1), (9, 1)]);

    audiences.forget(process(2, 1));
    assert_eq!(dispatch(&mut audiences, "a/b", &mut draft), [(9, 2)]);
    audiences.forget(process(3, 1));
    assert_eq!(dispatch(&mut audiences, "a/b", &mut draft), []);
    assert_eq!((audiences.published, audiences.len()), (5, 0));
    audiences.set(process(3, 1), topic("a/b"), Some(Serial(10)));
    assert_eq!(dispatch(&mut audiences, "a/b", &mut draft), [(10, 0)]);
}

#[test]
fn a_canceled_publication_uses_up_a_number_of_each_remaining_pattern() {
    let (mut audiences, mut draft) = (Audiences::default(), Draft::default());
    for (text, serial) in [("#", 7), ("+", 8)] {
        audiences.set(process(2, 1), pattern(text), Some(Serial(serial)));
    }
    audiences.begin(&topic("t"), CHANNEL, &mut draft);
    audiences.begin_pattern(CHANNEL, &mut draft, 1);
    audiences.skip_patterns(CHANNEL, &mut draft);
    assert_eq!(dispatch(&mut audiences, "t", &mut draft), [(7, 1), (8, 1)]);
}

#[test]
fn a_pattern_may_have_missed_any_earlier_publication() {
    let mut audiences = Audiences::default();
    audiences.set(process(2, 1), pattern("a/+"), Some(Serial(7)));
    dispatch(&mut audiences, "b/c", &mut Draft::default());
    audiences.set(process(3, 1), pattern("b/+"), Some(Serial(7)));
    assert_eq!([2, 3].map(|node| audiences.may_have_missed(process(node, 1))), [false, true]);
}

/// A server without peers that can publish.
fn ready() -> Server {
    let mut server = Solo::start(ServerProcess::new(TopicServer::default()));
    server.signal(Signal::Members { number: 1, version: 1, members: Arc::new([]) });
    server.run();
    server
}

fn ask(server: &mut Server, request: &TopicCall) -> Option<TopicReply> {
    let request = call(server, request);
    reply(server, request)
}

/// A server, and the link of the one on its connected node, whose interests are not known yet.
fn linked(epoch: u64) -> (Server, Link) {
    let (mut server, instance, number) = connected();
    let from = ProcessId { node: instance.node, ..process(0, 1) };
    let result = Ok(Caller::write(&TopicReply::Server(from)).unwrap());
    server.signal(Signal::Answer { number, result });
    server.run();
    (
        server,
        Link { from, epoch, peer_epoch: FIRST_EPOCH + 1, known: Some(0), has_published: false },
    )
}

/// The peer announces its next interests, whose forwarders have the serials 100, 101 and so on.
fn announce(server: &mut Server, link: Link, after: u64, names: &[TopicName]) {
    let changes = Vec::from_iter(names.iter().cloned().zip((100 + after..).map(Serial).map(Some)));
    let batch = Batch { after, last: after + names.len() as u64, has_more: false, changes };
    receive(server, link.from.node, &ServerMessage::Sync(link, Some(batch)));
}

fn publish(server: &mut Server, name: &str, bytes: usize) -> ReplyTo {
    call(server, &TopicCall::publish(&topic(name), CHANNEL, &"x".repeat(bytes)).unwrap())
}

/// Takes the publications that a server has sent: the serial of each forwarder, the topic and the stamp.
fn copies(server: &mut Server) -> Vec<(u64, String, Stamp)> {
    let describe = |effect| {
        let Effect::Send(send) = effect else { return None };
        let crate::wire::Destination::Process(to) = send.destination else { return None };
        let (stamp, event) = record::take(&mut &send.payload[..])?;
        let Message(message) = TopicMessage::read(event)? else { return None };
        Some((to.serial.0, message.topic().to_string(), stamp))
    };
    server.take_effects().into_iter().filter_map(describe).collect()
}

fn routes(server: &mut Server) -> Vec<String> {
    copies(server).iter().map(|(to, name, _)| alloc::format!("{name} to {to}")).collect()
}

#[test]
fn early_publications_reach_a_pattern_in_their_order() {
    let (mut server, link) = linked(FIRST_EPOCH + 1);
    let requests = ["z", "a", "m/m", "z"].map(|name| publish(&mut server, name, 1));
    assert_eq!(requests.map(|it| reply(&mut server, it)), [const { None }; 4]);

    announce(&mut server, link, 0, &[pattern("+")]);
    assert_eq!(requests.map(|it| reply(&mut server, it)), [const { Some(TopicReply::Done) }; 4]);
    assert_eq!(routes(&mut server), ["z to 100", "a to 100", "z to 100"]);
}

#[test]
fn a_blocked_pattern_delays_only_its_own_copies_and_the_replies() {
    let (mut server, link) = linked(FIRST_EPOCH + 1);
    announce(&mut server, link, 0, &[pattern("+"), topic("b")]);
    // These fill both windows of the pattern.
    for name in ["x", "y"] {
        publish(&mut server, name, MAX_PUBLICATION - 8);
    }
    let (.., stamp) = copies(&mut server).pop().unwrap();

    let requests = ["b", "a", "c/d"].map(|name| publish(&mut server, name, 1));
    assert_eq!(requests.map(|it| reply(&mut server, it)), [None, None, Some(TopicReply::Done)]);
    assert_eq!(routes(&mut server), ["b to 101"]);

    let confirmed = ServerMessage::Confirmed(pattern("+"), Stamp { number: 2, ..stamp });
    receive(&mut server, link.from.node, &confirmed);
    assert_eq!(reply(&mut server, requests[1]), Some(TopicReply::Done));
    assert_eq!(routes(&mut server), ["b to 100", "a to 100"]);
}

#[test]
fn a_topic_has_no_subscribers_only_if_the_server_knows_that() {
    let has_subscribers = |server: &mut Server, name: &str| {
        ask(server, &TopicCall::HasSubscribers(topic(name)))
            == Some(TopicReply::HasSubscribers(true))
    };
    let (mut server, link) = linked(FIRST_EPOCH + 1);
    assert!(has_subscribers(&mut server, "c"));
    // The server no longer waits for the silent peer, but still does not know it.
    server.advance(Duration::from_secs(4));
    assert!(has_subscribers(&mut server, "c"));

    announce(&mut server, link, 0, &[topic("a"), pattern("b/#")]);
    assert_eq!(["a", "b/c", "c"].map(|it| has_subscribers(&mut server, it)), [true, true, false]);

    // A publisher may have left out a message to "c", so a late subscriber of it needs a gap.
    server.take_effects();
    announce(&mut server, link, 2, &[topic("c")]);
    let admits_loss = |effect: &Effect| {
        let Effect::Send(send) = effect else { return false };
        matches!(ServerMessage::read(&send.payload), Some(ServerMessage::SyncWith(link, ..)) if link.has_published)
    };
    assert!(server.take_effects().iter().any(admits_loss));
}

#[test]
fn the_refusal_of_a_pattern_does_not_enlarge_the_events_of_topics() {
    assert!(size_of::<TopicEvent<u64>>() <= 2 * size_of::<u64>());
}
