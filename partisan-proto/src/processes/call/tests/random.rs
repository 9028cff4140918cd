//! Each call has one outcome under random replies, exits, timeouts and connection losses.

use crate::types::Duration;
use alloc::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Call {
        to: usize,
        millis: u64,
    },
    /// Node `at` replies to a request that node `of` has received.
    Reply {
        at: usize,
        of: usize,
        choice: usize,
    },
    Abandon(u64),
    End(usize),
    Lose {
        other: usize,
        whole_session: bool,
    },
    Settle,
    Advance(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3usize, 0..3_000u64).prop_map(|(to, millis)| Step::Call { to, millis }),
        6 => (0..3usize, 0..3usize, 0..8usize)
            .prop_map(|(at, of, choice)| Step::Reply { at, of, choice }),
        1 => (1..20u64).prop_map(Step::Abandon),
        1 => (0..3usize).prop_map(Step::End),
        1 => (1..3usize, any::<bool>())
            .prop_map(|(other, whole_session)| Step::Lose { other, whole_session }),
        5 => Just(Step::Settle),
        2 => (1..2_000u64).prop_map(Step::Advance),
    ]
}

proptest! {
    #[test]
    fn each_call_has_one_outcome(steps in prop::collection::vec(step(), 0..80)) {
        let mut net = cluster(3);
        let mut open = BTreeSet::new();
        let mut requests = Vec::new();
        let mut next = 0;

        for step in steps {
            match step {
                Step::Call { to, millis } => {
                    next += 1;
                    open.insert(next);
                    let server = process(pid(to, 2));
                    let lane = Lane { channel: WIDE, key: Some(next) };
                    let timeout = Some(Duration::from_millis(millis));
                    call_with(&mut net, 0, next, server, timeout, lane);
                }
                Step::Reply { at, of, choice } => {
                    let to_node: Vec<&(usize, Request)> =
                        requests.iter().filter(|(index, _): &&(usize, Request)| *index == of).collect();
                    if let Some((_, request)) = to_node.get(choice) {
                        let text = alloc::format!("{}", request.reply_to.request.number);
                        let reply_to = request.reply_to;
                        reply(&mut net, at, reply_to, &text);
                    }
                }
                Step::Abandon(number) => {
                    act(&mut net, 0, 1, ProcessAct::Abandon { number });
                    check(&mut net, &mut open)?;
                    open.remove(&number);
                }
                Step::End(index) => end(&mut net, index, 2, why("x")),
                Step::Lose { other, whole_session } => {
                    let membership = |a: usize, b: usize| {
                        net.node(a).routes().membership_connection(net.id(b)).map(|id| (a, id))
                    };
                    let spared = [membership(0, other), membership(other, 0)];
                    let is_spared = |end| !whole_session && spared.contains(&Some(end));
                    net.lose(|a, b| {
                        [(a.0, b.0), (b.0, a.0)].contains(&(0, other)) && !is_spared(a) && !is_spared(b)
                    });
                }
                Step::Settle => net.settle(),
                Step::Advance(millis) => net.run_for(Duration::from_millis(millis)),
            }

            requests.append(&mut net.served);
            check(&mut net, &mut open)?;
        }

        net.run_for(10 * SECOND);
        check(&mut net, &mut open)?;
        prop_assert!(open.is_empty(), "no outcome: {open:?}");
        assert_clean(&net);
    }
}

/// Checks that each outcome is for an open call, and that each reply belongs to its call.
fn check(net: &mut Net, open: &mut BTreeSet<u64>) -> Result<(), TestCaseError> {
    for (number, result) in answers(net, 0) {
        prop_assert!(open.remove(&number), "a second outcome of {number}: {result:?}");
        if let Ok(answer) = result {
            prop_assert_eq!(answer, bytes(&alloc::format!("{number}")));
        }
    }
    Ok(())
}
