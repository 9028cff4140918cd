//! The cases for long-lived monitors, groups, cluster names and topics.

use bytes::Bytes;
use partisan_proto::driver::host::Service;
use partisan_proto::interface::Server;
use partisan_proto::processes::behaviour::ServerRef;
use partisan_proto::processes::groups::{GroupCall, GroupReply, GroupServer};
use partisan_proto::processes::topics::{TopicCall, TopicEvent, TopicName, TopicServer, WhenFull};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{Target, read_whole, write_whole};
use partisan_proto::{ChannelId, Duration, ExitReason, NodeId, Signal};

use super::Case;
use super::overlays::IDLE;
use super::scripted::{Log, Scripted, Steps, describe, name};

const INTERVAL: Duration = Duration::from_millis(20);

fn wake_after(cx: &mut ActorContext<'_>, span: Duration) {
    cx.send_after(span, cx.me(), Bytes::new());
}

fn start(cx: &mut ActorContext<'_>, services: impl IntoIterator<Item = Service>) {
    for (actor, options) in services.into_iter().map(Service::program) {
        cx.spawn_with(actor, options);
    }
}

/// A monitor and a link outlast the session's idle timeout, and then report the real exit reason.
pub(super) fn monitors([_, b, c]: [NodeId; 3], log: &Log) -> Case {
    let client = Steps::default()
        .then(move |cx, _| {
            cx.trap_exit(true);
            cx.monitor(Target::Name(b, name("watched")));
            cx.send(&Target::Name(b, name("watched")), Bytes::new());
        })
        .then(move |cx, _| {
            let me = write_whole(&cx.me()).unwrap();
            cx.send(&Target::Name(c, name("watched")), me);
        });

    // Both set their own timers, because a timer message from the client could overtake a monitor
    // or a message that is waiting for the session to open.
    let monitored = Scripted::on_input(move |cx, input| match input {
        Input::Message { .. } => wake_after(cx, 10 * IDLE),
        _ => cx.end(ExitReason::Shutdown),
    });
    let linker = Scripted::on_input(move |cx, input| match input {
        Input::Message { payload, .. } => {
            cx.link(read_whole(&payload).unwrap());
            wake_after(cx, 10 * IDLE);
        }
        _ => cx.end(ExitReason::Shutdown),
    });

    let processes =
        vec![(1, "watched", monitored), (2, "watched", linker), (0, "client", client.client(log))];
    Case { processes, expected: vec!["down shutdown", "exit shutdown"], stops: None }
}

/// A client finds the member of a group and the holder of a cluster name, and calls them.
pub(super) fn groups([a, ..]: [NodeId; 3], log: &Log) -> Case {
    let member = |call: fn(_, _) -> GroupCall, answer: &'static str| {
        Scripted::new(move |cx, input| match input {
            None => {
                start(cx, [Service::Groups]);
                let call = call(name("wanted"), cx.me());
                GroupServer::on(cx.me().node).call(cx, &call, None).unwrap();
            }
            Some(Input::Request { reply_to, .. }) => cx.reply(reply_to, Ok(answer.into())),
            Some(_) => {}
        })
    };

    // The client repeats each query until it finds a process, and then calls that process.
    let questions = [GroupCall::Processes(name("wanted")), GroupCall::Whereis(name("wanted"))];
    let log = log.clone();
    let mut calling = None;
    let client = Scripted::new(move |cx, input| match &input {
        None => {
            start(cx, [Service::Groups]);
            wake_after(cx, INTERVAL);
        }
        Some(input @ Input::Signal(Signal::Answer { number, .. })) if calling == Some(*number) => {
            log.push(describe(input));
            wake_after(cx, INTERVAL);
        }
        Some(Input::Signal(Signal::Answer { result, .. })) => {
            let found = match ServerRef::<GroupServer>::read_reply(result.as_ref().unwrap()) {
                Ok(GroupReply::Processes(members)) => members.first().copied(),
                Ok(GroupReply::Taken(holder)) => Some(holder),
                _ => None,
            };
            calling = found.map(|it| cx.call(Server::Process(it.into()), Bytes::new(), None));
            if calling.is_none() {
                wake_after(cx, INTERVAL);
            }
        }
        Some(_) => {
            if let Some(question) = questions.get(log.len()) {
                GroupServer::on(a).call(cx, question, None).unwrap();
            }
        }
    });

    let processes = vec![
        (1, "member", member(GroupCall::Join, "member")),
        (2, "holder", member(GroupCall::Register, "holder")),
        (0, "client", client),
    ];
    Case { processes, expected: vec!["answer member", "answer holder"], stops: None }
}

/// After its first publication, a subscriber receives all later ones in order, even across idle
/// periods in which sessions close.
pub(super) fn topics([a, b, _]: [NodeId; 3], log: &Log) -> Case {
    let topic = || TopicName::new("news").unwrap();
    let mut number = 0_u32;
    let publisher = Scripted::new(move |cx, input| match input {
        None => {
            start(cx, [Service::Groups, Service::Topics]);
            wake_after(cx, INTERVAL);
        }
        Some(Input::Signal(Signal::Answer { .. })) => wake_after(cx, IDLE * (number % 4)),
        Some(_) => {
            number += 1;
            let call = TopicCall::publish(&topic(), ChannelId::DEFAULT, &number).unwrap();
            TopicServer::on(b).call(cx, &call, None).unwrap();
        }
    });

    let log = log.clone();
    let mut last = None;
    let mut has_gap = false;
    let subscriber = Scripted::new(move |cx, input| match input {
        None => {
            start(cx, [Service::Groups, Service::Topics]);
            let call = TopicCall::Subscribe(topic(), cx.me(), WhenFull::Wait);
            TopicServer::on(a).call(cx, &call, None).unwrap();
        }
        Some(Input::Message { payload, .. }) if log.len() < 8 => {
            match (TopicEvent::<u32>::read(&payload).unwrap().1, last) {
                (TopicEvent::Message(number), None) => last = Some(number),
                (TopicEvent::Message(number), Some(before)) if number == before + 1 => {
                    last = Some(number);
                    log.push("the next");
                }
                // The publisher started before it learned of the subscription.
                (TopicEvent::Gap, _) if !has_gap => has_gap = true,
                (event, before) => log.push(format!("{event:?} after {before:?}")),
            }
        }
        Some(_) => {}
    });

    let processes = vec![(1, "publisher", publisher), (0, "subscriber", subscriber)];
    Case { processes, expected: vec!["the next"; 8], stops: None }
}
