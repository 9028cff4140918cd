//! Cases about servers and the references to them.

use partisan_proto::interface::Lane;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Next, Protocol, ServerProcess, ServerRef, SystemRequest,
};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{read_whole, write_whole};
use partisan_proto::{ChannelId, NodeId};

use super::scripted::{Log, Scripted, Steps, name};
use super::{Case, named};

/// Counts its casts, and replies with the number of full thousands.
#[derive(Debug, Default)]
struct Tally {
    casts: u32,
}

impl Protocol for Tally {
    type Call = ();
    type Reply = u32;
    type Cast = ();
}

impl GenServer for Tally {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<u32>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(self.casts / 1_000)
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        self.casts += 1;
        Next::Wait
    }
}

/// A reference from a node with more channels reaches a remote server, and a local one.
pub(super) fn foreign_references([a, b, _]: [NodeId; 3], log: &Log) -> Case {
    let mut steps = Steps::default();
    for node in [b, a] {
        let lane = Lane { channel: ChannelId(5), key: None };
        let bytes = write_whole(&tally_on(node).on(lane)).unwrap();
        let tally: ServerRef<Tally> = read_whole(&bytes).unwrap();
        steps = steps
            .then(move |cx, _| cx.call((node, name("starter")).into(), "".into(), None))
            .then(move |cx, _| {
                (0..1_000).for_each(|_| tally.cast(cx, &()).unwrap());
                tally.call(cx, &(), None)
            });
    }

    let processes = vec![
        (1, "starter", starter()),
        (0, "starter", starter()),
        (0, "client", steps.client(log)),
    ];
    Case { processes, expected: ["answer nothing", "answer 1"].repeat(2), stops: None }
}

/// A suspended server keeps as many casts as its mailbox would.
pub(super) fn suspended([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    let steps = Steps::default()
        .then(move |cx, _| cx.call((b, name("starter")).into(), "".into(), None))
        .then(move |cx, _| tally_on(b).system::<()>(cx, &SystemRequest::Suspend, None))
        .then(move |cx, _| {
            (0..2_000).for_each(|_| tally_on(b).cast(cx, &()).unwrap());
            tally_on(b).system::<()>(cx, &SystemRequest::Resume, None)
        })
        .then(move |cx, _| tally_on(b).call(cx, &(), None));

    let processes = vec![(1, "starter", starter()), (0, "client", steps.client(log))];
    let expected = vec!["answer nothing", "answer nothing", "answer nothing", "answer 2"];
    Case { processes, expected, stops: None }
}

fn tally_on(node: NodeId) -> ServerRef<Tally> {
    ServerRef::named(node, name("tally"))
}

/// Starts a [`Tally`] when it is called.
fn starter() -> Scripted {
    Scripted::on_input(|cx, input| {
        if let Input::Request { reply_to, payload } = input {
            cx.spawn_with(Box::new(ServerProcess::new(Tally::default())), named("tally"));
            cx.reply(reply_to, Ok(payload));
        }
    })
}
