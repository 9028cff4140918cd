//! What a starting node does with the mail for a name that is not registered yet.

use bytes::Bytes;

use super::*;
use crate::connections::tests::net::take_of;
use crate::interface::{Send, Server};
use crate::types::{CallError, Failure};
use crate::wire::Destination;

const SECOND: Duration = Duration::from_secs(1);
const NO_PROCESS: Result<Bytes, CallError> = Err(CallError::Failed(Failure::NoProcess));

/// Two starting nodes. Node 0 sends, and node 1 holds.
fn starting() -> Net {
    let mut config = Config::default();
    config.processes.hold_until_started = true;
    cluster_with(2, &config)
}

fn at(text: &str) -> Target {
    Target::Name(node_id(1), name(text))
}

fn send(net: &mut Net, text: &str, payload: impl Into<Bytes>) {
    let destination = Destination::name(text).unwrap();
    let payload = payload.into();
    let to = node_id(1);
    let send =
        Send { to, channel: ChannelId::DEFAULT, key: None, destination, relay: false, payload };
    net.command(0, Command::Send(send));
    net.settle();
}

fn call(net: &mut Net, number: u64, server: impl Into<Server>, timeout: Duration) {
    let server = server.into();
    let payload = Bytes::new();
    let lane = Lane::default();
    act(net, 0, 1, ProcessAct::Call { number, server, payload, timeout: Some(timeout), lane });
    net.settle();
}

fn register(net: &mut Net, serial: u64, text: &str) {
    net.command(1, Command::Register { name: name(text), process: Serial(serial) });
    net.settle();
}

/// The outcome of a call, or the reason of a monitor.
type Told = Result<Result<Bytes, CallError>, ExitReason>;

/// Takes what process 1 of node 0 has been told.
fn told(net: &mut Net) -> Vec<(u64, Told)> {
    let outcome = |signal| match signal {
        Signal::Answer { number, result } => (number, Ok(result)),
        Signal::Down { number, reason, .. } => (number, Err(reason)),
        other => panic!("{other:?}"),
    };
    signals(net, 0, 1).into_iter().map(outcome).collect()
}

fn delivered(net: &mut Net) -> Vec<Bytes> {
    take_of(&mut net.deliveries, 1).into_iter().map(|it| it.payload).collect()
}

#[test]
fn messages_calls_monitors_and_exit_signals_wait_in_one_order() {
    let mut net = starting();
    send(&mut net, "late", "first");
    monitor(&mut net, 0, 1, at("late"));
    call(&mut net, 2, at("late"), 5 * SECOND);
    act(&mut net, 0, 1, ProcessAct::Exit { target: at("late"), reason: why("x") });
    call(&mut net, 3, at("late"), 5 * SECOND);
    net.run_for(SECOND);
    assert_eq!((told(&mut net), delivered(&mut net), net.served.len()), (vec![], vec![], 0));

    register(&mut net, 2, "late");
    assert_eq!((delivered(&mut net), net.served.len()), (vec!["first".into()], 1));
    let exited = Err(CallError::Failed(Failure::Exited(why("x"))));
    assert_eq!(told(&mut net), [(1, Err(why("x"))), (2, Ok(exited)), (3, Ok(NO_PROCESS))]);
    assert_clean(&net);
}

#[test]
fn registered_names_identifiers_and_the_names_of_the_library_pass() {
    let mut net = starting();
    register(&mut net, 2, "early");
    send(&mut net, "late", "held");
    send(&mut net, "early", "passes");
    call(&mut net, 1, Target::from(pid(1, 9)), SECOND);
    call(&mut net, 2, at("partisan-groups"), SECOND);
    call(&mut net, 3, at("partisan.alias"), SECOND);

    assert_eq!(delivered(&mut net), ["passes"]);
    assert_eq!(told(&mut net), [1, 2, 3].map(|number| (number, Ok(NO_PROCESS))));
}

#[test]
fn what_is_left_gets_the_usual_answer_once_started_and_at_a_shutdown() {
    let ends: [fn(&mut Net); 2] =
        [|net| net.handle(1, Event::StartupFinished), |net| net.command(1, Command::HandOver)];
    for end in ends {
        let mut net = starting();
        monitor(&mut net, 0, 1, at("never"));
        call(&mut net, 2, at("never"), SECOND);
        end(&mut net);
        call(&mut net, 3, at("never"), SECOND);

        let expected = [(1, Err(ExitReason::NoProcess)), (2, Ok(NO_PROCESS)), (3, Ok(NO_PROCESS))];
        assert_eq!(told(&mut net), expected);
        assert!(!net.node(1).is_starting());
    }
}

#[test]
fn mailboxes_and_functions_have_separate_names() {
    let mut net = starting();
    send(&mut net, "both", "mail");
    send(&mut net, "no process name", "other mail");
    call(&mut net, 1, Server::Function(node_id(1), name("both")), SECOND);

    net.handle(1, Event::MailboxOpened { name: "both".into() });
    assert_eq!((delivered(&mut net), net.served.len()), (vec!["mail".into()], 0));
    net.handle(1, Event::FunctionRegistered { name: "both".into() });
    assert_eq!(net.served.len(), 1);

    send(&mut net, "both", "later");
    net.handle(1, Event::MailboxOpened { name: "no process name".into() });
    assert_eq!(delivered(&mut net), ["later", "other mail"]);
}

#[test]
fn what_its_sender_has_given_up_is_not_released() {
    let mut net = starting();
    call(&mut net, 1, at("late"), SECOND);
    call(&mut net, 2, at("late"), 60 * SECOND);
    act(&mut net, 0, 1, ProcessAct::Abandon { number: 2 });
    monitor(&mut net, 0, 3, at("late"));
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 3 });
    net.run_for(2 * SECOND);
    assert_eq!(told(&mut net), [(1, Ok(Err(CallError::Timeout)))]);

    // A lost session ends its calls and monitors, but its messages have arrived.
    call(&mut net, 4, at("late"), 60 * SECOND);
    monitor(&mut net, 0, 5, at("late"));
    send(&mut net, "late", "arrived");
    net.lose(|_, _| true);
    net.run_for(5 * SECOND);

    register(&mut net, 2, "late");
    assert_eq!((delivered(&mut net), net.served.len()), (vec!["arrived".into()], 0));
    assert_clean(&net);
}

#[test]
fn a_flood_fails_the_monitors_and_calls_of_its_own_name_only() {
    let mut net = starting();
    for (number, text) in [(1, "flooded"), (11, "quiet")] {
        monitor(&mut net, 0, number, at(text));
        call(&mut net, number + 1, at(text), 60 * SECOND);
    }
    (0..70).for_each(|number| send(&mut net, "flooded", vec![number; 1 << 20]));
    call(&mut net, 3, at("flooded"), 60 * SECOND);
    send(&mut net, "quiet", "kept");

    let expected = [(1, Err(ExitReason::NoProcess)), (2, Ok(NO_PROCESS)), (3, Ok(NO_PROCESS))];
    assert_eq!(told(&mut net), expected);
    // The driver drops these, because their name has no mailbox.
    assert_eq!(Vec::from_iter(delivered(&mut net).iter().map(|it| it[0])), Vec::from_iter(63..70));

    register(&mut net, 1, "flooded");
    assert_eq!(Vec::from_iter(delivered(&mut net).iter().map(|it| it[0])), Vec::from_iter(0..63));
    register(&mut net, 2, "quiet");
    assert_eq!((delivered(&mut net), net.served.len()), (vec!["kept".into()], 1));
}

#[test]
fn a_name_beyond_the_limit_gets_the_usual_answer() {
    let mut net = starting();
    (0..4_096).for_each(|number| send(&mut net, &format!("name-{number}"), "held"));
    register(&mut net, 2, "name-0");
    call(&mut net, 1, at("another"), SECOND);
    assert_eq!(told(&mut net), [(1, Ok(NO_PROCESS))]);
}
