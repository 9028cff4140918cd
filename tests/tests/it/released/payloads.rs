//! The payloads that the library's own processes of the last release send each other: leases, groups,
//! streams, supervisors and system requests. The golden vectors pin only the frames around them.
//!
//! Each line of `payloads.txt` has a name and the bytes that the release wrote. The other payloads
//! have golden vectors, whose lines of that release must stay.

use std::fmt::Debug;
use std::fs;

use bytes::Bytes;
use partisan_proto::interface::{Lane, ProcessAct, Signal};
use partisan_proto::internals::services::GROUP_HANDLER;
use partisan_proto::processes::behaviour::supervisor::{
    Answer, Ask, Child, ChildCount, ChildInfo, ChildKind, Restart, Shutdown, Supervisor,
};
use partisan_proto::processes::behaviour::{
    Protocol, ServerRef, Started, StateBytes, Statistics, Status, SystemRequest,
};
use partisan_proto::processes::groups::{
    GROUP_SERVER, GroupCall, GroupChange, GroupNews, GroupReply, GroupServer, Place, RecordChange,
    RecordPart, RecordState, ServerRun,
};
use partisan_proto::processes::leases::{
    LEASE_SERVER, LeaseCall, LeaseOptions, LeaseReply, LeaseServer,
};
use partisan_proto::processes::streams::{IncomingStream, OutgoingStream, Piece, Progress};
use partisan_proto::processes::{Actor, ActorContext, Effect, Input, Solo};
use partisan_proto::types::{ProcessName, Serial, read_whole, write_whole};
use partisan_proto::{Duration, ExitReason, Incarnation, Instant, NodeId, ProcessId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{LAST_RELEASE, release};

const NODE: NodeId = NodeId::from_u64(0x0123_4567_89ab_cdef);
const PROCESS: ProcessId =
    ProcessId { node: NODE, birth: Incarnation(1_700_000_000_000), serial: Serial(300) };

#[test]
fn the_library_s_own_processes_write_and_read_the_payloads_of_the_release() {
    let released = fs::read_to_string(release(LAST_RELEASE).join("payloads.txt")).unwrap();
    let present = lines();
    for (present, released) in present.iter().zip(released.lines()) {
        assert_eq!(present, released);
    }
    assert_eq!(present.len(), released.lines().count());
}

/// Other tests compare the files in `tests/vectors` with the code, and may add lines to them.
#[test]
fn the_vectors_of_payloads_keep_the_lines_of_the_release() {
    for file in ["built_in.txt", "interfaces.txt", "keyed.txt", "presence.txt", "topics.txt"] {
        let released = release(LAST_RELEASE).join("vectors").join(file);
        // The core's package has the files that its unit tests read.
        let is_of_core = matches!(file, "presence.txt" | "topics.txt");
        let tests = if is_of_core { "../partisan-proto/tests" } else { "." };
        let present = std::path::Path::new(tests).join("vectors").join(file);
        let [released, present] = [released, present].map(|it| fs::read_to_string(it).unwrap());

        let mut present = present.lines();
        for line in released.lines() {
            assert!(present.any(|it| it == line), "{file} has lost a line of the release: {line}");
        }
    }
}

/// The lines of the file, as the present code writes them.
pub(super) fn lines() -> Vec<String> {
    let mut lines = Lines::default();
    for name in [LEASE_SERVER, GROUP_SERVER, GROUP_HANDLER] {
        lines.add(&format!("name {name}"), name.as_bytes());
    }
    leases(&mut lines);
    groups(&mut lines);
    supervisors(&mut lines);
    system(&mut lines);
    streams(&mut lines);
    lines.0
}

#[derive(Default)]
struct Lines(Vec<String>);

impl Lines {
    fn add(&mut self, name: &str, payload: &[u8]) {
        let digits: String = payload.iter().map(|byte| format!("{byte:02x}")).collect();
        self.0.push(format!("{name} [{digits}]"));
    }

    /// Adds the payload that `write` makes of each value, and checks that the value is read back.
    fn add_all<T: Debug + Serialize + DeserializeOwned>(
        &mut self,
        kind: &str,
        write: impl Fn(&T) -> Result<Bytes, postcard::Error>,
        values: impl IntoIterator<Item = T>,
    ) {
        for value in values {
            let text = format!("{value:?}");
            let read: T = read_whole(&write_whole(&value).unwrap()).unwrap();
            assert_eq!(format!("{read:?}"), text);
            let variant = text.split(['(', ' ']).next().unwrap();
            self.add(&format!("{kind} {variant}"), &write(&value).unwrap());
        }
    }

    fn add_calls<P: Protocol<Call: Debug, Reply: Debug>>(
        &mut self,
        server: &str,
        calls: impl IntoIterator<Item = P::Call>,
        replies: impl IntoIterator<Item = P::Reply>,
    ) {
        self.add_all(&format!("{server} call"), ServerRef::<P>::write_call, calls);
        self.add_all(&format!("{server} reply"), |reply| write_whole(reply), replies);
    }
}

fn name() -> ProcessName {
    ProcessName::new("orders").unwrap()
}

fn leases(lines: &mut Lines) {
    let voters = ["a@host", "b@host", "c@host"].map(|name| name.parse().unwrap());
    let options = LeaseOptions::new(&voters).length(Duration::from_millis(7_500));
    let calls = [
        LeaseCall::Acquire(name(), PROCESS),
        LeaseCall::Release(name(), PROCESS),
        LeaseCall::Holder(name()),
        LeaseCall::Compare(options),
    ];

    let replies = [
        LeaseReply::Held(Instant::from_secs(90)),
        LeaseReply::Done,
        LeaseReply::Taken(PROCESS),
        LeaseReply::Free,
        LeaseReply::Unavailable,
        LeaseReply::NotHere,
        LeaseReply::OtherOptions(NODE),
        LeaseReply::Full,
    ];

    lines.add_calls::<LeaseServer>("lease", calls, replies);
}

fn groups(lines: &mut Lines) {
    let calls = [
        GroupCall::Join(name(), PROCESS),
        GroupCall::Leave(name(), PROCESS),
        GroupCall::Processes(name()),
        GroupCall::Groups,
        GroupCall::Watch(name(), PROCESS),
        GroupCall::Unwatch(name(), PROCESS),
        GroupCall::Register(name(), PROCESS),
        GroupCall::Unregister(name(), PROCESS),
        GroupCall::Whereis(name()),
    ];
    let replies = [
        GroupReply::Done,
        GroupReply::NotHere,
        GroupReply::Full,
        GroupReply::Processes(vec![PROCESS]),
        GroupReply::Groups(vec![name()]),
        GroupReply::Taken(PROCESS),
        GroupReply::Free,
    ];
    lines.add_calls::<GroupServer>("group", calls, replies);

    let server = ServerRun { term: 2, birth: PROCESS.birth, serial: Serial(3) };
    let state = RecordState { node: NODE, server, beat: 400, version: 500 };
    let changes = vec![
        (499, RecordChange { place: Place::Group(name()), process: Serial(6), joined: true }),
        (500, RecordChange { place: Place::Name(name()), process: Serial(7), joined: false }),
    ];
    let part = RecordPart { state, after: 498, anew: true, changes };
    let casts = [
        GroupNews::Record(part.clone()),
        GroupNews::Lost(state),
        GroupNews::Compare { from: NODE, known: vec![state], all: true, mutual: false },
        GroupNews::Answer { from: NODE, parts: vec![part], more: true },
    ];
    lines.add_all("group cast", ServerRef::<GroupServer>::write_cast, casts);
    let change = GroupChange { group: name(), process: PROCESS, joined: true };
    lines.add_all("group message", |change| write_whole(change), [change]);
}

fn supervisors(lines: &mut Lines) {
    let id = || "worker".to_owned();
    let calls = [
        Ask::StartChild { id: id(), args: vec![1, 2] },
        Ask::TerminateChild(Child::Id(id())),
        Ask::TerminateChild(Child::Process(PROCESS)),
        Ask::DeleteChild(id()),
        Ask::RestartChild(id()),
        Ask::WhichChildren,
        Ask::CountChildren,
        Ask::HostChild { number: 400, id: id(), args: vec![1, 2] },
        Ask::ReleaseChild { number: 400 },
    ];

    let child = ChildInfo {
        id: id(),
        process: Some(PROCESS),
        restarting: false,
        kind: ChildKind::Worker,
        restart: Restart::Temporary,
        shutdown: Shutdown::After(Duration::from_secs(5)),
        significant: true,
    };
    let replies = [
        Answer::Started(Ok(Some(PROCESS))),
        Answer::Done(Ok(())),
        Answer::Children(vec![child]),
        Answer::Count(ChildCount { specs: 4, active: 3, supervisors: 2, workers: 1 }),
    ];
    lines.add_calls::<Supervisor>("supervisor", calls, replies);
}

fn system(lines: &mut Lines) {
    let requests = [
        SystemRequest::Start,
        SystemRequest::Stop(ExitReason::Shutdown),
        SystemRequest::Suspend,
        SystemRequest::Resume,
        SystemRequest::Status,
        SystemRequest::GetState,
        SystemRequest::ReplaceState(StateBytes::new(b"state").unwrap()),
        SystemRequest::Trace(Some(PROCESS)),
        SystemRequest::StartFor(PROCESS),
    ];
    lines.add_all("system request", SystemRequest::write, requests);
    lines.add_all("system reply", |reply| write_whole(reply), [Started::Running, Started::Ignored]);

    let age = Duration::from_secs(9);
    let statistics =
        Statistics { age, calls: 1, casts: 2, infos: 3, not_understood: 4, held: 5, dropped: 6 };
    let status = Status { parent: Some(PROCESS), suspended: true, state: "s".into(), statistics };
    lines.add_all("system reply", |reply| write_whole(reply), [status]);
}

/// Sends two pieces and the end.
#[derive(Debug, Default)]
struct Sender {
    stream: Option<OutgoingStream>,
    progress: Option<Progress>,
}

impl Actor for Sender {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.stream = Some(OutgoingStream::open(cx, PROCESS, b"header", Lane::default(), None));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let (Some(stream), Input::Signal(signal)) = (&mut self.stream, input) else { return };
        let is_opening = self.progress.is_none();
        self.progress = stream.handle(cx, &signal);

        for data in ["first", "second", ""].into_iter().filter(|_| is_opening) {
            let mut piece = Piece::default();
            piece.add(data.as_bytes());
            stream.send(cx, piece).unwrap();
        }
    }
}

/// Takes every piece at once.
#[derive(Debug, Default)]
struct Receiver(Option<IncomingStream>);

impl Actor for Receiver {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        use partisan_proto::processes::streams::Arrival::{End, Piece};

        if let Some(stream) = &mut self.0 {
            if let Some(Piece(_, receipt) | End(receipt)) = stream.handle(cx, &input) {
                receipt.give(cx);
            }
        } else if let Input::Request { reply_to, .. } = input {
            self.0 = Some(IncomingStream::accept(cx, reply_to));
        }
    }
}

fn streams(lines: &mut Lines) {
    let (mut sender, mut receiver) =
        (Solo::start(Sender::default()), Solo::start(Receiver::default()));

    // The opening, and then all pieces.
    for _ in 0..2 {
        for effect in sender.take_effects() {
            let Effect::Act(ProcessAct::Call { number, payload, .. }) = effect else { continue };
            lines.add("stream call", &payload);
            let request = receiver.request(payload);
            receiver.run();
            let reply = receiver.take_reply(request).unwrap().unwrap();
            lines.add("stream reply", &reply);
            sender.signal(Signal::Answer { number, result: Ok(reply) });
        }
        sender.run();
    }

    assert_eq!(sender.actor().progress, Some(Progress::Confirmed));
}
