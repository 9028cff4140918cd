//! Reports about processes for the operators: the reports of OTP's behaviours, as values.

use alloc::format;
use alloc::string::String;
use core::fmt::{self, Write};

use super::behaviour::Info;
use super::behaviour::gen_event::HandlerId;
use super::behaviour::supervisor::ChildError;
use super::envelope;
use crate::services::keyed::KeyedError;
use crate::types::{Duration, ExitReason, MISMATCH_ADVICE, ProcessId, without_trailer};

/// The maximum length of a state or a message in a report, in bytes. Longer texts are truncated.
pub const MAX_REPORT_TEXT: usize = 1 << 10;

/// How serious a report is (the levels of OTP's `logger`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Nothing is wrong (`info`, OTP's progress reports).
    Progress,
    /// Something may be unintended (`warning`).
    Warning,
    /// Something went wrong (`error`).
    Error,
}

/// A report for the operators, from
/// [`ActorContext::report`](crate::processes::ActorContext::report). The driver logs and counts it.
///
/// A graceful exit ([`ExitReason::is_orderly`]) is never an error.
///
/// A crash report displays only the types of the state and the input, because their contents may be secret. The
/// alternate form, `{:#}`, shows the contents.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report {
    /// A behavior exits abnormally (`Generic server terminating`). There is no such report for a
    /// process that is killed, or that exits on a signal because it does not trap exits, since its
    /// code does not run again.
    #[non_exhaustive]
    Terminating {
        /// The name of the behaviour in OTP.
        behaviour: &'static str,
        /// The exit reason.
        reason: ExitReason,
        /// The input that it was handling, if any.
        handling: Option<String>,
        /// The type of that input.
        handling_type: Option<&'static str>,
        /// Its state.
        state: String,
        /// The type of the server.
        state_type: &'static str,
    },
    /// An event handler panicked and was removed.
    #[non_exhaustive]
    HandlerCrashed {
        /// The handler.
        handler: HandlerId,
        /// The panic.
        reason: ExitReason,
        /// The event or input that it was handling.
        handling: Option<String>,
        /// The type of that event or input.
        handling_type: Option<&'static str>,
        /// Its state.
        state: String,
    },
    /// A message or signal arrived that no code handles. A node logs at most ten of these in ten
    /// seconds.
    Unexpected {
        /// The signal, or the length and the sender of the message. It quotes no message.
        info: String,
    },
    /// A supervisor started a child (`progress`).
    ChildStarted {
        /// The name of the child.
        child: String,
        /// The process; `None` if the child had nothing to do.
        process: Option<ProcessId>,
    },
    /// A child did not start (`start_error`).
    ChildNotStarted {
        /// The name of the child.
        child: String,
        /// Why it did not start.
        error: ChildError,
    },
    /// A child exited by itself (`child_terminated`), either abnormally or although it is
    /// permanent.
    ChildEnded {
        /// The name of the child.
        child: String,
        /// The process that exited.
        process: ProcessId,
        /// The exit reason.
        reason: ExitReason,
    },
    /// A child did not shut down as its supervisor requested: it exited with another reason, or was
    /// killed after its shutdown timeout (`shutdown_error`).
    ChildNotShutDown {
        /// The name of the child.
        child: String,
        /// The process that exited.
        process: ProcessId,
        /// The exit reason.
        reason: ExitReason,
    },
    /// A supervisor has begun to stop a child, because their node shuts down.
    #[non_exhaustive]
    ChildStopping {
        /// The name of the child.
        child: String,
        /// Its process.
        process: ProcessId,
        /// The `Shutdown` timeout that the application has set for it.
        timeout: Option<Duration>,
    },
    /// A child starts although its predecessor has not been dropped yet.
    #[non_exhaustive]
    PredecessorLingers {
        /// The name of the child.
        child: String,
        /// How long the start has waited.
        waited: Duration,
    },
    /// A supervisor exits because of too many restarts (`reached_max_restart_intensity`).
    TooManyRestarts {
        /// The child that would have been restarted next.
        child: String,
        /// How many restarts are allowed within the period.
        intensity: usize,
        /// The period.
        period: Duration,
    },
    /// An actor exits with [`ExitReason::SystemLimit`], because too much of its output is queued
    /// ([`OUTPUT_MAX`](crate::processes::host::OUTPUT_MAX)).
    OutputLimit {
        /// How many effects are dropped.
        effects: usize,
    },
    /// An actor was killed while its output was queued for slow receivers, or it has crashed and the
    /// node cannot keep all of that output.
    OutputLost {
        /// How many effects are dropped.
        effects: usize,
    },
    /// Output of an actor cannot be sent: it failed after being queued, is too large, or names an
    /// unknown channel or handler. Further failures are not reported until the actor's output queue
    /// is empty.
    OutputFailed {
        /// Why the first one cannot be sent.
        error: crate::types::CommandError,
    },
    /// A keyed server crashed, failed to start or was killed.
    KeyCrashed {
        /// The kind of the server.
        kind: String,
        /// Its key.
        key: String,
        /// The exit reason.
        reason: ExitReason,
    },
    /// A handler of a keyed server is still running although no caller waits for it. It blocks all
    /// other calls to its key.
    KeyHangs {
        /// The kind of the server.
        kind: String,
        /// Its key.
        key: String,
        /// How long the handler has run without a waiting caller.
        waited: Duration,
    },
    /// A handler of a keyed server blocks its thread, and thereby all other calls to its key.
    #[non_exhaustive]
    KeyBlocksThread {
        /// The kind of the server.
        kind: String,
        /// Its key.
        key: String,
        /// How long the handler has run without returning or awaiting.
        blocked: Duration,
    },
    /// This node has handed over a shard of keyed servers to another host.
    ShardMoved {
        /// The kind of the servers.
        kind: String,
        /// The number of the shard.
        shard: u8,
        /// How long the shard waited for its servers.
        waited: Duration,
    },
    /// A host needs a shard of keyed servers, but cannot get a quorum or a fencing token. This is
    /// reported at most once in ten seconds for each kind.
    ShardWaits {
        /// The kind of the servers.
        kind: String,
        /// The number of the shard.
        shard: u8,
        /// What is missing.
        error: KeyedError,
    },
    /// A shutdown, drain or rebalancing has killed keyed servers that outlasted their grace period.
    KeysKilled {
        /// The kind of the servers.
        kind: String,
        /// How many were killed since the last such report. Their final writes may be lost.
        servers: usize,
    },
    /// Keyed servers get more work than their threads or their database can handle, and an
    /// automatic limit sheds load. This is reported at most once in ten seconds.
    KeysOverloaded {
        /// The kind of the servers.
        kind: String,
        /// How many starts and handlers wait for admission.
        waiting: usize,
        /// Whether handlers block their threads for so long that the runtime would lag.
        are_threads_busy: bool,
    },
    /// Keyed servers get more work than their configured concurrency limit admits, and shed load.
    /// This is reported at most once in ten seconds.
    #[non_exhaustive]
    KeysAtLimit {
        /// The kind of the servers.
        kind: String,
        /// The name of the pool, if several kinds share the limit.
        pool: Option<String>,
        /// How many starts and handlers may run at once.
        limit: usize,
        /// How many wait for admission.
        waiting: usize,
    },
    /// Calls to a kind without a concurrency limit keep timing out in its handlers or starts. This
    /// is reported at most once a minute.
    #[non_exhaustive]
    KeysNeedLimit {
        /// The kind of the servers.
        kind: String,
    },
    /// Calls from other keyed servers, which are exempt from a stated limit, exceed it by themselves.
    /// This is reported at most once a minute.
    #[non_exhaustive]
    LimitBypassed {
        /// The kind of the called servers.
        kind: String,
        /// Its stated limit.
        limit: usize,
    },
    /// A node stops before it could restart all keys that had a timer set.
    TimersDropped {
        /// The kind of the servers.
        kind: String,
        /// How many keys start again only at their next call.
        keys: usize,
    },
    /// A server has refused a call that it cannot decode. A node logs at most ten of these in ten
    /// seconds.
    IncompatibleCall {
        /// The type of the server.
        server: &'static str,
        /// Names the type of the call and, if it is self-describing, the field. It quotes no value.
        reason: String,
    },
    /// A server's reply does not serialize, so its caller gets an error although the request has
    /// run. A node logs at most ten of these in ten seconds.
    #[non_exhaustive]
    ReplyNotEncoded {
        /// The type of the reply.
        reply: &'static str,
        /// Why it does not serialize. It quotes no value.
        reason: String,
    },
    /// A call from one keyed server to another has timed out, or was canceled after 100 ms or more.
    /// A node logs at most ten of these in ten seconds.
    NestedCallTimedOut {
        /// The server that has called, as `kind/key`.
        caller: String,
        /// The server that has not replied, as `kind/key`.
        callee: String,
    },
    /// A shutdown has killed, skipped or left unsent something.
    ShutdownCut(alloc::boxed::Box<super::shutdown_report::ShutdownReport>),
    /// The group server has lacked another node's changes for a minute without progress. This is reported once,
    /// and is among the warnings of the node's overview for as long as it lasts.
    #[non_exhaustive]
    DirectoryBehind {
        /// The name of that node if it is a member, and otherwise its identifier.
        node: String,
        /// For how many other nodes the same holds.
        others: usize,
    },
}

impl Report {
    /// Creates the report of an input that no code handles.
    pub(super) fn unexpected(info: &Info) -> Self {
        // A payload may hold secrets, which the `Debug` of its type would hide.
        let info = match info {
            Info::Message { from, payload, .. } => {
                let origin = format!("from {from}, of {} bytes", payload.len());
                match envelope::as_cast(payload) {
                    Some(cast) if without_trailer(cast).len() < cast.len() => {
                        format!("a cast of another type {origin}; {MISMATCH_ADVICE}")
                    }
                    Some(_) => format!("a cast of another type {origin}"),
                    None => format!("a message {origin}"),
                }
            }
            Info::Signal(_) => shown(info),
        };
        Self::Unexpected { info }
    }

    /// Returns how serious this is.
    #[must_use]
    pub const fn severity(&self) -> Severity {
        match self {
            Self::ChildStarted { .. } | Self::ChildStopping { .. } | Self::ShardMoved { .. } => {
                Severity::Progress
            }
            Self::Unexpected { .. }
            | Self::DirectoryBehind { .. }
            | Self::PredecessorLingers { .. }
            | Self::IncompatibleCall { .. }
            | Self::ReplyNotEncoded { .. }
            | Self::NestedCallTimedOut { .. }
            | Self::OutputLost { .. }
            | Self::OutputFailed { .. }
            | Self::KeyHangs { .. }
            | Self::KeyBlocksThread { .. }
            | Self::KeysOverloaded { .. }
            | Self::KeysAtLimit { .. }
            | Self::KeysNeedLimit { .. }
            | Self::LimitBypassed { .. }
            | Self::TimersDropped { .. }
            | Self::ShardWaits { .. } => Severity::Warning,
            Self::ChildEnded { reason, .. } if reason.is_orderly() => Severity::Warning,
            _ => Severity::Error,
        }
    }

    /// Returns the kind of the report as one word, for filters.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Terminating { .. } => "terminating",
            Self::HandlerCrashed { .. } => "handler_crashed",
            Self::Unexpected { .. } => "unexpected",
            Self::IncompatibleCall { .. } => "incompatible_call",
            Self::ReplyNotEncoded { .. } => "reply_not_encoded",
            Self::NestedCallTimedOut { .. } => "nested_call_timed_out",
            Self::ChildStarted { .. } => "child_started",
            Self::ChildNotStarted { .. } => "child_not_started",
            Self::ChildEnded { .. } => "child_ended",
            Self::ChildNotShutDown { .. } => "child_not_shut_down",
            Self::ChildStopping { .. } => "child_stopping",
            Self::ShutdownCut(_) => "shutdown_cut",
            Self::PredecessorLingers { .. } => "predecessor_lingers",
            Self::TooManyRestarts { .. } => "too_many_restarts",
            Self::OutputLimit { .. } => "output_limit",
            Self::OutputLost { .. } => "output_lost",
            Self::OutputFailed { .. } => "output_failed",
            Self::KeyCrashed { .. } => "key_crashed",
            Self::KeyHangs { .. } => "key_hangs",
            Self::KeyBlocksThread { .. } => "key_blocks_thread",
            Self::KeysKilled { .. } => "keys_killed",
            Self::KeysOverloaded { .. } => "keys_overloaded",
            Self::KeysAtLimit { .. } => "keys_at_limit",
            Self::KeysNeedLimit { .. } => "keys_need_limit",
            Self::LimitBypassed { .. } => "limit_bypassed",
            Self::TimersDropped { .. } => "timers_dropped",
            Self::ShardMoved { .. } => "shard_moved",
            Self::ShardWaits { .. } => "shard_waits",
            Self::DirectoryBehind { .. } => "directory_behind",
        }
    }

    /// Returns the child, the handler or the kind of keyed servers that this is about.
    #[must_use]
    pub fn about(&self) -> Option<&str> {
        match self {
            Self::ChildStarted { child, .. }
            | Self::ChildNotStarted { child, .. }
            | Self::ChildEnded { child, .. }
            | Self::ChildNotShutDown { child, .. }
            | Self::ChildStopping { child, .. }
            | Self::PredecessorLingers { child, .. }
            | Self::TooManyRestarts { child, .. } => Some(child),
            Self::HandlerCrashed { handler, .. } => Some(&handler.kind),
            Self::KeyCrashed { kind, .. }
            | Self::KeyHangs { kind, .. }
            | Self::KeyBlocksThread { kind, .. }
            | Self::KeysKilled { kind, .. }
            | Self::KeysOverloaded { kind, .. }
            | Self::KeysAtLimit { kind, .. }
            | Self::KeysNeedLimit { kind }
            | Self::LimitBypassed { kind, .. }
            | Self::TimersDropped { kind, .. }
            | Self::ShardMoved { kind, .. }
            | Self::ShardWaits { kind, .. } => Some(kind),
            _ => None,
        }
    }

    /// Returns the exit reason, if this report has one.
    #[must_use]
    pub const fn reason(&self) -> Option<&ExitReason> {
        match self {
            Self::Terminating { reason, .. }
            | Self::HandlerCrashed { reason, .. }
            | Self::ChildEnded { reason, .. }
            | Self::KeyCrashed { reason, .. }
            | Self::ChildNotShutDown { reason, .. } => Some(reason),
            _ => None,
        }
    }

    /// Formats the reports of supervisors.
    fn fmt_child(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ChildStarted { child, process: Some(_) } => write!(f, "child `{child}` started"),
            Self::ChildStarted { child, process: None } => {
                write!(f, "child `{child}` had nothing to do")
            }
            Self::ChildNotStarted { child, error } => {
                write!(f, "child `{child}` did not start: {error}")
            }
            Self::ChildEnded { child, reason, .. } => write!(f, "child `{child}` ended: {reason}"),
            Self::ChildNotShutDown { child, reason, .. } => {
                write!(f, "child `{child}` did not shut down as asked: {reason}")
            }
            Self::TooManyRestarts { child, intensity, period } => write!(
                f,
                "child `{child}` is not restarted: more than {intensity} restarts within \
                 {period:?}"
            ),

            Self::ChildStopping { child, .. } => write!(f, "child `{child}` is stopping"),
            Self::PredecessorLingers { child, waited } => write!(
                f,
                "child `{child}` starts although its predecessor was not dropped within \
                 {waited:.1?}; check for a handler that blocks its thread, or a slow `Drop`"
            ),
            _ => Ok(()),
        }
    }

    /// Formats the reports of shards and their routers.
    fn fmt_keyed(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeyCrashed { kind, key, reason } => {
                write!(f, "the server of {key:?} in `{kind}` ended: {reason}")
            }
            Self::KeyHangs { kind, key, waited } => write!(
                f,
                "a handler of {key:?} in `{kind}` has run for {waited:.1?} without a caller, and \
                 blocks its key; `KeyedOptions::hang_limit` ends such handlers"
            ),
            Self::KeyBlocksThread { kind, key, blocked } => write!(
                f,
                "a handler of {key:?} in `{kind}` has blocked its thread and its key for \
                 {blocked:.1?}; check for a deadlock, and move blocking work to `spawn_blocking`"
            ),
            Self::KeysKilled { kind, servers } => write!(
                f,
                "{servers} servers of `{kind}` were killed before they had stopped, and may have lost \
                 their final writes; raise `KeyedOptions::grace`, or drain the host before a shutdown"
            ),

            Self::KeysOverloaded { kind, waiting, are_threads_busy } => {
                let cause = match are_threads_busy {
                    true => "they block their threads; add threads, or use `spawn_blocking`",
                    false => {
                        "an automatic limit is at work, because their calls were timing out; if they \
                         share a database, state its limit with `KeyedOptions::max_concurrency`"
                    }
                };
                write!(f, "`{kind}` sheds load while {waiting} starts and handlers wait: {cause}")
            }
            Self::KeysAtLimit { kind, pool, limit, waiting } => {
                write!(f, "`{kind}` sheds load while {waiting} starts and handlers wait: ")?;
                match pool {
                    Some(pool) => write!(f, "the pool {pool:?} is at its stated limit of {limit}"),
                    None => write!(f, "it is at its stated limit of {limit}"),
                }
            }
            Self::KeysNeedLimit { kind } => write!(
                f,
                "calls to `{kind}` keep timing out in its handlers or starts; if they share a database, \
                 state its limit with `KeyedOptions::max_concurrency`, so that an overload sheds only \
                 the excess"
            ),
            Self::LimitBypassed { kind, limit } => write!(
                f,
                "`{kind}` runs more than its limit of {limit} handlers for calls from keyed servers, \
                 which are exempt so that they cannot deadlock; give the calling kind a limit too"
            ),

            Self::TimersDropped { kind, keys } => write!(
                f,
                "no other host took {keys} keys of `{kind}` that had a timer set; they start again \
                 at their next call"
            ),
            Self::ShardMoved { kind, shard, waited } => {
                write!(f, "shard {shard} of `{kind}` was handed over after {waited:.1?}")
            }
            Self::ShardWaits { kind, shard, error } => {
                write!(f, "shard {shard} of `{kind}` waits for votes: {error}")
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Terminating { behaviour, reason, handling, handling_type, state, state_type } => {
                write!(f, "{behaviour} `{state_type}` ended: {reason}")?;
                fmt_circumstances(f, handling.as_deref().zip(*handling_type), state)
            }
            Self::HandlerCrashed { handler, reason, handling, handling_type, state } => {
                write!(f, "the event handler `{}`", handler.kind)?;
                if let Some(instance) = &handler.instance {
                    write!(f, " `{instance}`")?;
                }
                write!(f, " was removed: {reason}")?;
                fmt_circumstances(f, handling.as_deref().zip(*handling_type), state)
            }

            Self::OutputLimit { effects } => write!(
                f,
                "the process exits with {effects} messages queued; send less, or make \
                 their receivers read"
            ),
            Self::OutputLost { effects } => {
                write!(f, "the process was terminated with {effects} messages still queued")
            }
            Self::OutputFailed { error } => {
                write!(f, "messages of the process are dropped: {error}")
            }

            Self::Unexpected { info } => write!(f, "unhandled input: {info}"),
            Self::IncompatibleCall { server, reason } => write!(
                f,
                "`{server}` refused a call: {reason}; does the caller run another version?"
            ),
            Self::ReplyNotEncoded { reply, reason } => {
                write!(f, "a call has run, but its reply `{reply}` cannot be sent: {reason}")
            }
            Self::NestedCallTimedOut { caller, callee } => write!(
                f,
                "a call from {caller:?} to {callee:?} timed out or was canceled; check for a cycle \
                 of calls, because a server that awaits a reply handles no other call"
            ),
            Self::DirectoryBehind { node, others } => fmt_directory_behind(f, node, *others),
            Self::ShutdownCut(report) => write!(f, "{report}"),

            Self::ChildStarted { .. }
            | Self::ChildNotStarted { .. }
            | Self::ChildEnded { .. }
            | Self::ChildNotShutDown { .. }
            | Self::ChildStopping { .. }
            | Self::PredecessorLingers { .. }
            | Self::TooManyRestarts { .. } => self.fmt_child(f),

            Self::KeyCrashed { .. }
            | Self::KeyHangs { .. }
            | Self::KeyBlocksThread { .. }
            | Self::KeysKilled { .. }
            | Self::KeysOverloaded { .. }
            | Self::KeysAtLimit { .. }
            | Self::KeysNeedLimit { .. }
            | Self::LimitBypassed { .. }
            | Self::TimersDropped { .. }
            | Self::ShardMoved { .. }
            | Self::ShardWaits { .. } => self.fmt_keyed(f),
        }
    }
}

/// Formats the end of a crash report. `input` has the contents and the type.
fn fmt_circumstances(
    f: &mut fmt::Formatter<'_>,
    input: Option<(&str, &str)>,
    state: &str,
) -> fmt::Result {
    match input {
        Some((contents, _)) if f.alternate() => write!(f, ", while it handled {contents}")?,
        Some((_, name)) => write!(f, ", while it handled a `{name}`")?,
        None => {}
    }
    if f.alternate() { write!(f, "; its state was {state}") } else { Ok(()) }
}

fn fmt_directory_behind(f: &mut fmt::Formatter<'_>, node: &str, others: usize) -> fmt::Result {
    write!(f, "the groups and cluster names of {node}")?;
    if others > 0 {
        write!(f, " and of {others} more")?;
    }
    f.write_str(
        " are outdated on this node, because their changes have not arrived for a minute; check \
         the links to its peers",
    )
}

/// Formats a value with `Debug`, truncated to [`MAX_REPORT_TEXT`] bytes.
pub(crate) fn shown(value: &(impl fmt::Debug + ?Sized)) -> String {
    let mut cut = TruncatingWriter(String::new());
    // An error means that the maximum length is reached.
    _ = write!(cut, "{value:?}");
    cut.0
}

/// Truncates a text to [`MAX_REPORT_TEXT`] bytes.
pub(super) fn cut(text: &str) -> String {
    let mut cut = TruncatingWriter(String::new());
    _ = cut.write_str(text);
    cut.0
}

/// A writer that fails once it holds [`MAX_REPORT_TEXT`] bytes.
struct TruncatingWriter(String);

impl Write for TruncatingWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut room = (MAX_REPORT_TEXT - self.0.len()).min(text.len());
        while !text.is_char_boundary(room) {
            room -= 1;
        }
        self.0.push_str(&text[..room]);
        if room == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId, Serial};
    use alloc::vec::Vec;

    #[test]
    fn long_values_are_truncated_at_a_char_boundary() {
        assert_eq!(shown(&"short"), "\"short\"");
        let long: Vec<u32> = (0..100_000).collect();
        assert_eq!(shown(&long).len(), MAX_REPORT_TEXT);
        let umlauts = "ü".repeat(MAX_REPORT_TEXT);
        assert_eq!(shown(&umlauts).len(), MAX_REPORT_TEXT - 1, "a quote and whole characters");
    }

    #[test]
    fn a_graceful_exit_is_not_an_error() {
        let ended = |reason| {
            let node = NodeId::from_u64(1);
            let birth = Incarnation(1);
            let process = ProcessId { node, birth, serial: Serial(1) };
            Report::ChildEnded { child: "a".into(), process, reason }.severity()
        };

        let with = ExitReason::shutdown_with(b"x").unwrap();
        for orderly in [ExitReason::Normal, ExitReason::Shutdown, with] {
            assert_eq!(ended(orderly), Severity::Warning);
        }
        assert_eq!(ended(ExitReason::Killed), Severity::Error);
    }

    #[test]
    fn a_report_displays_as_a_sentence() {
        let handler = HandlerId { kind: "count".into(), instance: Some("first".into()) };
        let report = Report::HandlerCrashed {
            handler,
            reason: ExitReason::panicked("oh"),
            handling: Some("7".into()),
            handling_type: Some("u8"),
            state: "Count(3)".into(),
        };

        let text =
            "the event handler `count` `first` was removed: panicked: oh, while it handled a `u8`";
        assert_eq!(format!("{report}"), text);
        let text = "the event handler `count` `first` was removed: panicked: oh, while it handled 7; \
                    its state was Count(3)";
        assert_eq!(format!("{report:#}"), text);
        assert_eq!((report.name(), report.about()), ("handler_crashed", Some("count")));
        assert_eq!(format!("{:?}", report.reason()), "Some(panicked: oh)");
    }
}
