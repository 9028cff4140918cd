//! The order in which chunks of streams and other calls leave a backlog.

use super::*;
use crate::interface::marked::STREAM_OPENING;

/// Queues three chunks for process 2 and then these calls. Returns their indexes as they arrive.
fn arrivals(calls: &[(ProcessId, &[u8])]) -> Vec<u64> {
    let mut net = cluster(2);
    let connection = default_lane_connection(&net, 0, 1);
    net.handle(0, Event::Congested { connection });

    let chunks = [(pid(1, 2), &[0; 64 << 10][..]); 3];
    for (number, (to, payload)) in (0..).zip(chunks.iter().chain(calls)) {
        let lane = Lane { key: Some(1), ..Lane::default() };
        let payload = Bytes::copy_from_slice(payload);
        act(
            &mut net,
            0,
            1,
            ProcessAct::Call { number, server: process(*to), payload, timeout: None, lane },
        );
    }

    net.handle(0, Event::Drained { connection });
    net.run_for(SECOND);
    served(&mut net, 1).iter().map(|request| request.reply_to.request.number).collect()
}

#[test]
fn an_opening_overtakes_chunks_but_no_earlier_call() {
    // The indexes 0 to 2 are the chunks, 3 is the call, and 4 the opening.
    assert_eq!(arrivals(&[(pid(1, 1), b"ask"), (pid(1, 1), STREAM_OPENING)]), [3, 4, 0, 1, 2]);
}

#[test]
fn a_call_to_the_receiver_of_a_stream_follows_its_chunks() {
    assert_eq!(arrivals(&[(pid(1, 2), b"ask")]), [0, 1, 2, 3]);
}

#[test]
fn chunks_keep_half_of_the_bandwidth() {
    // Three calls (3 to 5) of the size of the chunks (0 to 2) alternate with them.
    assert_eq!(arrivals(&[(pid(1, 1), &[1; 64 << 10][..]); 3]), [3, 0, 4, 1, 5, 2]);
}
