//! Replication: a state machine that decides whom to ask for which page of the directory, and when.
//!
//! Each node broadcasts the changes of its own record, and its members' values. This machine fetches what those
//! broadcasts have missed, and answers the same requests of other servers. An answer is at most one *page*: 1,024
//! changes or 32 KiB of values. On a slow link it can be queued for seconds, so **a request is not repeated while its
//! page may still arrive**, apart from the exceptions below.
//!
//! [`Replication::handle`] takes one [`Input`], and appends [`Output`]s to a [`Context`]. The
//! [server](super::replicating) runs the timers, sends the messages, and applies changes to the [`Records`].
//!
//! # Fetching: states and transitions
//!
//! The changes of each record go through these states, and then its values do.
//!
//! | | State | Event | Action | Next state |
//! |---|---|---|---|---|
//! | 1 | complete | A broadcast or a comparison shows a version or values that the replica lacks. | | missing |
//! | 2 | missing | A request is due. That is at once, or after 100 ms for values, which may still be in flight. | Ask a server, preferably the owner: see [`gaps`]. | requested |
//! | 3 | requested | A page brings progress, and more is missing. | Ask the same server for the next page. It becomes the *source*. | requested |
//! | 4 | requested | A page brings the rest. | | complete |
//! | 5 | requested | An answer brings no progress. | Back off for 100 ms, and 50 ms longer with each attempt, up to 2 s. | missing |
//! | 6 | requested | The same backoff, counted from the request, passes without an answer. | Send that server a *barrier*: a request for nothing. | late |
//! | 7 | late | The page arrives. | As in rows 3 to 5. | |
//! | 8 | late | The barrier's answer arrives first. Answers are FIFO, so the page was lost. | Ask again. | requested |
//! | 9 | late | Nothing arrives. | Repeat only the barrier, every 0.1 to 2 s. | late |
//! | 10 | late | It is another server's turn, and there is no source or its page is *overdue*. | Ask that server too. The one whose page arrives first continues. | requested |
//! | 11 | requested or late | The server's session ends or begins, or its oldest request is about a minute old. | Forget the requests to it. | missing |
//!
//! - While there is a source, no other server is asked for the same data. Its page is overdue after three times
//!   what its last answer took, but at least 1 s and at most 30 s.
//! - The turn stays with a connected owner, or with the server that is sending the changes, for five attempts. After
//!   that, a neighbor gets every second one. Without such a server, the neighbors always take turns.
//! - If the gap may fill a page, the server of row 2 is the source from the start, unless it is the owner.
//! - An answer does not revive a node that was declared dead within the last 2 s, unless that node is connected or
//!   this server is catching up.
//! - After a minute without progress, the machine [warns](Output::Warn).
//!
//! # Catching up: states and transitions
//!
//! A server that has just started, or whose node was isolated, does not know what it lacks. So it compares with
//! each peer, and cluster names wait meanwhile. Rows 3 and 6 to 11 apply to these requests too.
//!
//! | | State of a peer | Event | Action | Next state |
//! |---|---|---|---|---|
//! | 12 | new | The next tick comes, or 200 ms pass if the peer is not a member. | Ask it, whatever is in flight: three peers for all records, and the others for their own. | asked |
//! | 13 | asked | 200 ms pass. | Monitor its server, and ask again unless rows 6 to 10 forbid that. | asked |
//! | 14 | asked | A page has mostly new changes, and more follow. | Restart the timeout. | asked |
//! | 15 | asked | The monitor fires. | Let another peer be asked for all records. | without a server |
//! | 16 | any | Its answer or its own comparison leaves nothing missing, or its session ends. | | done |
//!
//! The catch-up ends when all peers are done, or at a timeout: 3 s while any peer may answer, and 1 s if the rest
//! have no server. A slow page lengthens the timeout, so that other peers can be asked when the next is overdue.
//! Short times grow with the round trip. Nothing times out during the node's first join. After the timeout of a
//! server's first catch-up, cluster names still wait for the peers that may answer.
//!
//! [`gaps`] says what is missing and whom to ask, [`fetches`] what is in flight, [`requests`] what may be sent,
//! [`answers`] what follows an answer, and [`catch_up`] how long names wait. [`responder`] is the other side.

mod answers;
mod catch_up;
mod fetches;
mod gaps;
mod requests;
mod responder;
#[cfg(test)]
mod tests;
mod transfers;

use alloc::vec::Vec;

use bytes::Bytes;

use self::answers::OpenAnswer;
pub(super) use self::answers::Update;
use self::catch_up::CatchUp;
pub use self::catch_up::NAME_PATIENCE;
pub(super) use self::catch_up::catch_up_timeout;
use self::fetches::Fetches;
#[cfg(test)]
pub(super) use self::fetches::MIN_PAGE_TIMEOUT;
use self::gaps::{Gaps, Hint};
pub(super) use self::transfers::Transfers;
use super::RecordPart;
use super::comparison::Comparison;
use super::messages::{MemberMessage, NodeValues, ValuesRequest};
use super::notice::Notice;
use super::records::Records;
use super::roster::Roster;
use super::topology::Topology;
use super::values::{Member, Values};
use crate::processes::behaviour::Report;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId};

/// The replication of one server.
///
/// # Calling contract
///
/// 1. Perform the outputs of each input in order. Two of them need a reply before the next is performed:
///    [`Output::Apply`] and [`Output::Monitor`].
/// 2. Report each part of another node's record with [`Input::Applied`], wherever it has come from.
/// 3. After the outputs of an [`Input::Answer`], give it [`Input::AnswerApplied`].
/// 4. Give it [`Input::Idle`] after each event of the server.
///
/// The machine writes the values, but only reads the records. A new change can evict a local process from a
/// cluster name, and the next request must already list the version that results from that.
#[derive(Debug, Default)]
pub(super) struct Replication {
    /// `Some` while the server catches up.
    catch_up: Option<CatchUp>,
    /// Whether a catch-up has ever ended with the names of a peer.
    has_caught_up: bool,
    gaps: Gaps,
    fetches: Fetches,
    /// `Some` between [`Input::Answer`] and [`Input::AnswerApplied`].
    answer: Option<OpenAnswer>,
    /// The snapshots that this server is sending.
    transfers: Transfers,
    /// The timers that are set and have not fired.
    timers: OrderedSet<Timer>,
}

impl Replication {
    pub(super) fn handle(&mut self, cx: &mut Context<'_>, input: Input) {
        match input {
            Input::CatchUp => self.begin_catch_up(cx),
            Input::PeersExpired => self.await_all_peers(cx),
            Input::Members(count) => self.catch_up.iter_mut().for_each(|it| it.on_members(count)),
            Input::SessionBegan(node) => self.on_session_began(cx, node),
            Input::SessionEnded(node) => self.on_session_ended(cx, node),
            Input::Monitored(node, monitor) => {
                self.catch_up.iter_mut().for_each(|it| it.on_monitored(node, monitor));
            }
            Input::Down(node, monitor) => self.on_down(node, monitor),

            Input::RequestAll(server) => self.request_all(cx, server),
            Input::Exchange(server) => self.exchange_all(cx, server),
            Input::Probe(server) => self.send_partial(cx, server, &[server]),

            Input::Applied(update) => self.on_applied(cx, update),
            Input::Broadcast { owner, has_changes } => self.on_broadcast(cx, owner, has_changes),
            Input::NewValues(values) => self.on_new_values(cx, values),
            Input::Gossip(server) => self.repair(cx, Some(Hint { server, is_exhausted: false })),

            Input::Request(from, request) => self.on_request(cx, from, request),
            Input::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
            Input::AnswerApplied => self.on_answer_applied(cx),
            Input::Values(from, values) => self.on_values(cx, from, values),

            Input::Timer(timer) => self.on_timer(cx, timer),
            Input::Expire => {
                self.fetches.expire(cx.now);
                self.transfers.expire(cx.now);
            }
            Input::Idle => self.end_catch_up_if_over(cx),
        }
    }

    /// Whether a catch-up is running, and has not timed out.
    pub(super) fn is_catching_up(&self) -> bool {
        self.catch_up.as_ref().is_some_and(|it| !it.is_overdue())
    }

    /// Whether a name that looks free may have a holder that this server does not know yet.
    pub(super) const fn awaits_names(&self) -> bool {
        self.catch_up.is_some()
    }

    /// Whether a catch-up is running, and no peer has completed a comparison yet.
    pub(super) fn awaits_first_comparison(&self) -> bool {
        self.catch_up.as_ref().is_some_and(|it| !it.has_compared() && !it.is_overdue())
    }

    /// Whether a catch-up is running that may still bring records.
    pub(super) fn awaits_records(&self, topology: &Topology) -> bool {
        self.catch_up
            .as_ref()
            .is_some_and(|it| !it.is_overdue() && it.may_learn(topology.is_partial))
    }

    /// Whether the records announce values that have not arrived.
    pub(super) fn lacks_values(&self, records: &Records, values: &Values) -> bool {
        self.gaps.owners().any(|owner| values.request(records, owner).is_some())
    }

    /// The warning about the replicas that have been stuck, if there are any.
    pub(super) fn lag_report(&self, topology: &Topology) -> Option<Report> {
        self.gaps.lag_report(topology)
    }

    /// For each record that is being sent, the version after which its tombstones must not expire.
    pub(super) fn needed_tombstones(&self, now: Instant) -> OrderedMap<NodeId, u64> {
        self.transfers.needed_tombstones(now)
    }

    fn on_session_began(&mut self, cx: &Context<'_>, node: NodeId) {
        self.fetches.forget(node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.await_peer(cx.now, node);
        }
    }

    fn on_session_ended(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.fetches.forget(node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.forget(cx, node);
        }
    }

    fn on_down(&mut self, node: NodeId, monitor: u64) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_down(node, monitor);
            self.fetches.forget(node);
        }
    }

    fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        self.timers.remove(&timer);
        match timer {
            Timer::PollPeers => self.poll_peers(cx),
            Timer::Repair => self.repair(cx, None),
            Timer::RequestAll(server) => self.request_all(cx, server),
        }
    }

    /// Sets a timer, unless an equal one is pending.
    fn schedule(&mut self, cx: &mut Context<'_>, delay: Duration, timer: Timer) {
        if self.timers.insert(timer) {
            cx.emit(Output::SetTimer(delay, timer));
        }
    }
}

/// What the machine borrows for one input, and where it puts its outputs.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub(super) me: NodeId,
    pub(super) now: Instant,
    pub(super) rtt: Rtt,
    pub(super) topology: &'a Topology,
    pub(super) records: &'a Records,
    pub(super) values: &'a mut Values,
    /// `None` unless the roster is on.
    pub(super) roster: Option<&'a Roster>,
    /// Whether this server is about to [greet](super::discovery) the others.
    pub(super) is_greeting_pending: bool,
    pub(super) outputs: Vec<Output>,
}

impl Context<'_> {
    fn emit(&mut self, output: Output) {
        self.outputs.push(output);
    }
}

/// What the machine learns.
#[derive(Debug)]
pub(super) enum Input {
    /// The server has started, or was isolated. It begins to catch up, unless it does so already.
    CatchUp,
    /// The records of all peers have expired during their sessions, so the catch-up treats each peer as new.
    PeersExpired,
    /// The membership has this many nodes, including this one.
    Members(usize),
    SessionBegan(NodeId),
    SessionEnded(NodeId),
    /// The reply to [`Output::Monitor`], with the monitor's number.
    Monitored(NodeId, u64),
    /// Some monitor of the server has fired for a process of this node.
    Down(NodeId, u64),

    /// Ask this server for everything that is missing, as soon as no answer in flight may bring that.
    RequestAll(NodeId),
    /// Like [`Input::RequestAll`], and that server asks in return if it is behind.
    Exchange(NodeId),
    /// Ask this server for its own record, whatever is in flight, to [see whether it is alive](super::probes).
    Probe(NodeId),

    /// The records have been given a part.
    Applied(Update),
    /// The part that was just applied has come from its owner.
    Broadcast {
        owner: NodeId,
        has_changes: bool,
    },
    /// An owner has broadcast values.
    NewValues(NodeValues),
    /// The versions that were just applied have come from this server's compact comparison.
    Gossip(NodeId),

    /// Another server asks for something.
    Request(NodeId, Request),
    /// Another server answers a comparison. `more` says that the answer is truncated.
    Answer {
        from: NodeId,
        parts: Vec<RecordPart>,
        more: bool,
    },
    /// All parts of that answer have been applied.
    AnswerApplied,
    /// Another server answers a request for values.
    Values(NodeId, Vec<NodeValues>),

    /// A timer has fired.
    Timer(Timer),
    /// The periodic comparison is due, so it is time to forget old requests and transfers.
    Expire,
    /// The server has handled an event, which may have been the last that the catch-up was waiting for.
    Idle,
}

/// What the server has to do, or to know.
#[derive(Debug)]
pub(super) enum Output {
    /// Send a request to a server.
    Request(NodeId, Request, Route),
    /// Send an answer to a server.
    Answer(NodeId, Bytes),
    /// Tell a server that a node which it has listed is dead.
    Notice(NodeId, Notice),
    /// Set a timer. Timers are never canceled.
    SetTimer(Duration, Timer),
    /// Monitor the group server of this peer, and reply with [`Input::Monitored`].
    Monitor(NodeId),
    Demonitor(u64),
    /// Apply a part of an answer to the records. Reply with [`Input::Applied`], unless it is about this node.
    Apply(RecordPart),
    /// The values of these members have changed.
    ValuesChanged(Vec<Member>),
    /// The catch-up has ended, so requests about cluster names may be served.
    CaughtUp,
    /// A server has answered a request that was sent at this time, and the replica has all of that answer.
    UpToDate(NodeId, Instant),
    /// A peer has not sent its names for a long time, so the requests that wait for them must fail.
    NamesOverdue,
    /// A replica has made no progress for a minute.
    Warn(Report),
}

/// What one server asks of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Changes of records. [Invitations](super::comparison::Kind::Invitation) belong to discovery instead.
    Compare(Comparison),
    /// The values of these owners.
    Values(Vec<(NodeId, ValuesRequest)>),
    /// The nodes that have recently departed, which a new roster must not list.
    Departed,
}

impl Request {
    pub(super) fn write(self, from: NodeId) -> Bytes {
        match self {
            Self::Compare(comparison) => comparison.into_news(from).write(),
            Self::Values(owners) => MemberMessage::AskValuesOf(owners).write(),
            Self::Departed => MemberMessage::AskDeparted.write(),
        }
    }
}

/// How a request travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// It waits until the lane to a peer is open.
    Direct,
    /// It takes that lane if it is open, and otherwise a relay.
    Any,
}

/// What a timer of the machine is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Send the requests of the catch-up that are due.
    PollPeers,
    /// Send the requests about gaps that are due.
    Repair,
    /// Ask a server for all records again, because its last answer was truncated and brought nothing new, or
    /// because another server was sending pages.
    RequestAll(NodeId),
}
