//! Golden tests of the messages that nodes of different releases exchange.

use super::*;
use crate::services::topics::record;
use crate::types::write_whole;

#[test]
fn the_messages_about_a_previous_incarnation_keep_their_encoding() {
    let message = [ServerMessage::AskPreviousRun, ServerMessage::PreviousRun(Incarnation(300))];
    let payloads = [("ask", message[0].write()), ("answer", message[1].write())];
    assert_golden("ask [ff746e019dc4e7b105]\nanswer [ff746e019dc4e7b106ac02]\n", &payloads);
    assert_eq!(crate::node::built_in::PREVIOUS_RUN, "partisan.previous_run");
}

#[test]
fn a_pattern_keeps_its_mark() {
    let confirmed = ServerMessage::Confirmed(TopicName::pattern("a/#").unwrap(), stamp(10, 300));
    let golden = "pattern [ff746e019dc4e7b10209efb790efbfbf612f23000000000000000001010aac02]\n";
    assert_golden(golden, &[("pattern", confirmed.write())]);
    assert_eq!(ServerMessage::read(&confirmed.write()), Some(confirmed));
}

#[test]
fn a_broken_lane_fires_no_monitor_for_a_stamp() {
    use crate::interface::declaration::is_unreported_message;

    let forwarder = crate::wire::Destination::of(&process(2, 3).into());
    for message in [ForwarderMessage::Watermark, ForwarderMessage::NeverSent] {
        let payload = message(stamp(u64::MAX, 300)).write();
        let is_unreported = |may_relay| is_unreported_message(&forwarder, &payload, may_relay);
        assert_eq!([true, false].map(is_unreported), [false, true]);
    }
}

#[test]
fn the_details_of_a_link_and_the_denial_of_a_stamp_never_change() {
    let from = process(2, 3);
    let number = FIRST_EPOCH + 1;
    let link = Link { from, epoch: number, peer_epoch: 5, known: None, has_published: false };
    let details = Details { policies: vec![(topic("t"), WhenFull::Wait)], digest: 300 };
    let payloads = [
        ("sync", ServerMessage::SyncWith(link, None, details).write()),
        ("denial", ForwarderMessage::NeverSent(stamp(10, 300)).write()),
    ];
    let golden = "sync [ff746e019dc4e7b107020103818080802005000000010174012c01000000000000]\n\
                  denial [05000000000000000001010aac02]\n";
    assert_golden(golden, &payloads);
}

#[test]
fn the_messages_between_nodes_never_change() {
    let t = topic("t");
    let from = process(2, 3);
    let link = Link { from, epoch: 4, peer_epoch: 5, known: Some(6), has_published: true };
    let changes = vec![(t.clone(), Some(Serial(9))), (t.clone(), None)];
    let batch = Batch { after: 7, last: 8, has_more: false, changes };
    let stamp = Stamp { run: Run::of(from), ..stamp(10, 300) };
    let message = [
        ServerMessage::Sync(link, Some(batch)),
        ServerMessage::Goodbye(link, vec![(Serial(9), stamp)]),
        ServerMessage::Confirmed(t, stamp),
    ];
    assert!(
        message
            .iter()
            .all(|message| ServerMessage::read(&message.write()).as_ref() == Some(message))
    );

    // The last release writes no trailer.
    let head = b"\xff\x74\x65\x01\x9d\xc4\xe7\xb1\x01t\0";
    let payloads = [
        ("identify", ServerRef::<TopicServer>::write_call(&TopicCall::Identify).unwrap()),
        ("server", write_whole(&TopicReply::Server(from)).unwrap()),
        ("sync", message[0].write()),
        ("goodbye", message[1].write()),
        ("confirmed", message[2].write()),
        ("publication", record::write(stamp, &[&head[..], &[7]].concat())),
        ("checked publication", publication(stamp, &7_u8)),
        ("tally", ForwarderMessage::Watermark(stamp).write()),
    ];
    assert_golden(include_str!("../../../../tests/vectors/topics.txt"), &payloads);
}
