//! The report of a failed run, as text and as a picture.
//!
//! All text from the application goes through [`printable`], so it cannot move a terminal's cursor,
//! start a new line, or make an SVG file invalid.

use std::fmt::{self, Write};
use std::time::Duration;

use partisan_proto::NodeId;

use super::recording::{Arrival, Event, EventKind, LinkChange, Links, Recording, SentFrame};
use crate::picture::Picture;
use crate::picture::sequence::{Category, Condition, Row, Sequence, Shape, truncate};
use crate::world::filter::{self, Filter, Kind};
use crate::world::naming::NodeNames;

/// The maximum number of characters in the text of an event.
pub(super) const MAX_TEXT: usize = 300;
/// The minimum limit on the number of events in [`Failure::conversation`].
const MIN_TRACE_EVENTS: usize = 60;
/// The last row of a report and of its picture.
const FAILURE_LINE: &str = "the test fails";

/// A run that failed. Its `Display` form is the report.
///
/// The sweep produces the report by replaying the seed with recording on, which does not affect the
/// run. In a report:
///
/// - A message *arrives* when the receiving node reads it. A message to several nodes is one event.
/// - Each `NodeId` is replaced with the node's name, even in your own error text. Control
///   characters are escaped.
/// - A process without a name appears with its type and number, as `Room#12`, or as `process#12`.
///
/// The picture has a line for each node, which shows when it is down, paused or cut off, and a
/// labeled row for each event. The failure is the last row.
///
/// A report omits:
///
/// - events before the last 262,144, or before the last 256 MiB of payloads;
/// - the text of an event beyond 300 characters, and the decoding of values above 16 KiB;
/// - a node's deliveries to its local subscribers and group members, and its broadcasts and
///   acknowledged messages to itself;
/// - the chunks of streams, unless you set `PARTISAN_SIM_LIBRARY`.
///
/// # Events
///
/// | Event | Example |
/// |---|---|
/// | a message, a cast, a publication, a broadcast | `a@one -> b@two  publish to news: Said { number: 3 }  (arrives at 4.012)` |
/// | a call and its reply, also within one node | `a@one  call rooms/lobby: Join("ann")`, `a@one  reply of rooms/lobby: Ok(2)` |
/// | a call without a reply | `a@one  call buy fails: no reply within the timeout; …` |
/// | the start and the end of a node or a keyed server; any abnormal exit of a process | `b@two  rooms/lobby starts with fence 7` |
/// | a failed join; a dial that keeps failing, unless it is for a peer that is down | `a@one  the contact at hub:9000 cannot be reached: connection refused: …` |
/// | a fault, including one that the test injects | `links are cut: a@one <-> b@two` |
/// | a note | `a@one  note: ann has seat 4` |
///
/// # Decoding other payloads, and notes
///
/// | In the test | Adds |
/// |---|---|
/// | `simulation.decode::<T>("room")` | the type of messages, publications and broadcasts for every receiver whose name begins with `room` |
/// | `simulation.decode_calls::<Request, Reply>("buy")` | the types of functions, and of processes that are not behaviors |
/// | `simulation.note(text)`, `note_at(node, text)` | a note at the current time |
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// How the run failed.
    pub kind: FailureKind,
    /// When it failed, measured from the start of the run.
    pub at: Duration,
    /// The returned error, or the panic message.
    pub explanation: String,
    /// The faults that remain after shrinking, with their times. The failure needs each of them,
    /// unless shrinking was [limited](super::Sweep::max_shrink_runs). For a
    /// [`FailureKind::Difference`], all faults up to that difference.
    pub faults: Vec<String>,
    /// A trace of the last events, one per line, with their times in seconds: application messages,
    /// notes and faults. It has up to 60 events, or [`Sweep::lines`](super::Sweep::lines) if that
    /// is more.
    #[doc(alias = "trace")]
    pub conversation: String,
    /// The events of the report as a sequence diagram.
    pub picture: Picture,
    report: String,
}

/// How a run failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The test or a program returned an error.
    Error,
    /// The test or a program panicked, or a handler or task did without
    /// [`Sweep::allow_panics`](super::Sweep::allow_panics).
    Panic,
    /// The test did not finish before its deadline.
    Deadline,
    /// Two runs with the same seed diverged, so the test is not deterministic.
    Difference,
}

/// How and when a run failed, and why.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Verdict {
    pub(super) kind: FailureKind,
    pub(super) at: Duration,
    pub(super) explanation: String,
}

impl Verdict {
    /// A sweep reports the failure with the lowest rank. Divergences rank last.
    pub(super) fn rank(&self, seed: u64) -> (bool, u64) {
        (self.kind == FailureKind::Difference, seed)
    }
}

/// Formats a recording as a report.
pub(super) struct ReportBuilder<'a> {
    recording: &'a Recording,
    names: NodeNames,
}

/// One formatted event.
struct Line<'a> {
    event: &'a Event,
    /// The number of the event in the run.
    number: usize,
    /// How many events are omitted before it.
    gap: usize,
    /// The node, or the sender and the receiver.
    place: String,
    text: String,
    /// When the copies of a message arrive. Empty for other events.
    arrival: String,
    category: Category,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

impl<'a> ReportBuilder<'a> {
    pub(super) fn new(recording: &'a Recording) -> Self {
        let names = recording.nodes.iter().map(|name| (name.id(), name.to_string()));
        Self { recording, names: NodeNames::new(names) }
    }

    /// Builds the [`Failure`]. Its report and picture show the events that `filter` selects, and
    /// `count` says how many.
    pub(super) fn failure(
        &self,
        seed: u64,
        Verdict { kind, at, explanation }: Verdict,
        faults: Vec<String>,
        (count, filter): (usize, &Filter),
    ) -> Failure {
        let heading = format!("seed {seed} fails after {at:?}: {explanation}");
        let mut heading: Vec<_> = heading.lines().map(|line| self.clean(line)).collect();
        heading.extend(faults.iter().map(|fault| self.clean(&format!("fault at {fault}"))));
        let Recording { events, dropped, nodes, .. } = self.recording;
        let nodes: Vec<_> = nodes.iter().map(|name| printable(name.as_str())).collect();
        heading.extend(filter.unknown_node(&nodes));

        // The recording has dropped its oldest events, but they still count.
        let all = dropped + events.len();
        let shown = self.select(count, filter);
        let mut report = heading.join("\n") + "\n";
        // The shown events are the tail if they reach the end of the run without a gap.
        let is_tail = shown.first().is_some_and(|first| first.number + shown.len() == all);
        // Writing to a string does not fail.
        if !is_tail && all > 0 {
            _ = writeln!(report, "{} of {all} events:", shown.len());
        } else if shown.len() < all {
            _ = writeln!(report, "the last {} of {all} events:", shown.len());
        }
        report += &table(&shown);

        // The recorded replay of a nondeterministic seed may have lasted longer than the failed run.
        let end = events.back().map_or(at, |event| event.at.max(at));
        report += &format!("{:>9}  {FAILURE_LINE}\n", seconds(end));
        let picture = self.sequence(heading, &shown, end).picture();

        // Unlike the report, `conversation` has the last events whatever the filter says.
        let first = events.len().saturating_sub(count.max(MIN_TRACE_EVENTS));
        let lines: Vec<_> = (first..events.len()).map(|index| self.line(index)).collect();
        Failure {
            seed,
            kind,
            at,
            explanation,
            faults,
            conversation: table(&lines),
            picture,
            report,
        }
    }

    /// Returns when two runs first send different frames, and one line for each of these frames.
    pub(super) fn difference(&self, other: &Recording) -> Option<(Duration, String)> {
        let frames = self.recording.first_difference(other);
        let at = frames.iter().flatten().map(|frame| frame.at).min()?;
        let [one, other] = frames.map(|frame| match frame {
            Some(SentFrame { at, from, to, text, .. }) => {
                self.clean(&format!("{}  {from} -> {to}  {text}", seconds(*at)))
            }
            None => "nothing".into(),
        });
        let content = if one == other { ", with other content" } else { "" };
        Some((at, format!("  one run sends:   {one}\n  the other sends: {other}{content}")))
    }

    fn clean(&self, text: &str) -> String {
        printable(&self.names.apply(text))
    }

    /// The lines that `filter` selects, each with the number of matching events skipped before it.
    fn select(&self, count: usize, filter: &Filter) -> Vec<Line<'a>> {
        let Recording { events, nodes, .. } = self.recording;
        let matches = |index: &usize| {
            let event = &events[*index];
            let of_event = nodes_of(event);
            filter.has_time_and_kind(event.at, kind_of(event))
                && filter.has_node(nodes.iter().filter(|name| of_event.contains(&name.id())))
                && filter.has_text(|| table(&[self.line(*index)]))
        };

        let matching: Vec<_> = (0..events.len()).filter(matches).collect();
        let kinds: Vec<_> = matching.iter().map(|index| kind_of(&events[*index])).collect();

        let mut lines = Vec::new();
        let mut gap = 0;
        let has_excerpts = true;
        for row in filter.select(&kinds, count, has_excerpts) {
            match row {
                filter::Row::Gap(count) => gap = count,
                filter::Row::Event(at) => {
                    lines.push(Line { gap: std::mem::take(&mut gap), ..self.line(matching[at]) });
                }
            }
        }
        lines
    }

    fn line(&self, index: usize) -> Line<'a> {
        let event = &self.recording.events[index];
        let (place, text, category) = match &event.what {
            EventKind::Sent { from, content, copies } => {
                let place = match copies[..] {
                    [(to, _)] if to == *from => from.to_string(),
                    [(to, _)] => format!("{from} -> {to}"),
                    _ => format!("{from} -> {} nodes", copies.len()),
                };
                (place, content.text(&self.recording.types), content.category)
            }
            EventKind::Happened { node, category, text } => {
                (node.map(|node| node.to_string()).unwrap_or_default(), text.clone(), *category)
            }
            EventKind::Links(change, links) => {
                let (description, category) = match change {
                    LinkChange::Cut => ("links are cut", Category::Fault),
                    LinkChange::Healed => ("links are healed", Category::Change),
                    LinkChange::Slow => ("links are slow", Category::Fault),
                    LinkChange::Fast => ("links are fast again", Category::Change),
                    LinkChange::Reset => ("connections break", Category::Fault),
                };
                (String::new(), format!("{description}: {}", list(links, *change)), category)
            }
        };

        let [place, text, arrival] =
            [place, text, arrival_of(event)].map(|cell| truncate(&self.clean(&cell), MAX_TEXT));
        Line {
            event,
            number: self.recording.dropped + index,
            gap: 0,
            place,
            text,
            arrival,
            category,
        }
    }

    fn sequence(&self, heading: Vec<String>, lines: &[Line<'_>], end: Duration) -> Sequence {
        // A node gets a column only if a line involves it or shows a fault of it.
        let is_shown = |node: NodeId| {
            let has_fault = |line: &Line<'_>| line.event.conditions.contains_key(&node);
            lines.iter().any(|line| nodes_of(line.event).contains(&node) || has_fault(line))
        };
        let nodes: Vec<_> =
            self.recording.nodes.iter().filter(|name| is_shown(name.id())).collect();
        let column = |node| nodes.iter().position(|name| name.id() == node);

        let row = |Line { event, text, category, .. }: &Line<'_>| {
            let shape = match &event.what {
                EventKind::Sent { from, copies, .. } => {
                    let arrow = |(to, arrival): &(NodeId, Option<Arrival>)| {
                        Some((column(*to)?, arrival.map(|arrival| row_of(arrival, lines))))
                    };
                    let to = copies.iter().filter_map(arrow).collect();
                    Shape::Arrows { from: column(*from).unwrap_or_default(), to }
                }
                _ => Shape::Dots(nodes_of(event).into_iter().filter_map(column).collect()),
            };
            let condition =
                |node| event.conditions.get(&node).copied().unwrap_or(Condition::Healthy);
            let conditions = nodes.iter().map(|name| condition(name.id())).collect();
            Row {
                time: seconds(event.at),
                text: text.clone(),
                shape,
                category: *category,
                conditions,
            }
        };

        let mut rows: Vec<Row> = Vec::new();
        for line in lines {
            if line.gap > 0 {
                rows.push(Row {
                    time: String::new(),
                    text: filter::Row::gap(line.gap),
                    shape: Shape::Dots(Vec::new()),
                    category: Category::Library,
                    conditions: rows.last().map(|row| row.conditions.clone()).unwrap_or_default(),
                });
            }
            rows.push(row(line));
        }
        rows.push(Row {
            time: seconds(end),
            text: FAILURE_LINE.into(),
            shape: Shape::Dots(Vec::new()),
            category: Category::Failure,
            conditions: Vec::new(),
        });

        Sequence {
            heading,
            nodes: nodes.iter().map(|name| printable(name.as_str())).collect(),
            rows,
        }
    }
}

/// Formats the events as a table with one line each.
fn table(lines: &[Line<'_>]) -> String {
    let width = lines.iter().map(|line| line.place.chars().count()).max().unwrap_or_default();
    let mut table = String::new();
    for Line { event, gap, place, text, arrival, .. } in lines {
        // Writing to a string does not fail.
        if *gap > 0 {
            _ = writeln!(table, "{:>9}  {}", "", filter::Row::gap(*gap));
        }
        _ = writeln!(table, "{:>9}  {place:<width$}  {text}{arrival}", seconds(event.at));
    }
    table
}

/// Formats the arrival times of a message's copies, in parentheses.
fn arrival_of(event: &Event) -> String {
    let EventKind::Sent { from, copies, .. } = &event.what else { return String::new() };
    let copy = |(to, arrival): &(NodeId, Option<Arrival>)| match arrival {
        Some(arrival) => format!("{to} at {}", seconds(arrival.at)),
        None if to == from => format!("{to} at once"),
        None => format!("not yet {to}"),
    };
    match copies[..] {
        [(to, _)] if to == *from => String::new(),
        [(_, Some(arrival))] => format!("  (arrives at {})", seconds(arrival.at)),
        [(_, None)] => "  (has not arrived)".into(),
        _ => format!("  (reaches {})", copies.iter().map(copy).collect::<Vec<_>>().join(", ")),
    }
}

/// Returns the fractional row of an arrival: below the preceding event and earlier arrivals.
fn row_of(Arrival { after, rank, .. }: Arrival, lines: &[Line<'_>]) -> f64 {
    let before = &lines[..lines.partition_point(|line| line.number <= after)];
    let rows = before.len() + before.iter().filter(|line| line.gap > 0).count();
    rows.saturating_sub(1) as f64 + 0.9 - 0.5 / (rank + 1) as f64
}

fn kind_of(event: &Event) -> Kind {
    match &event.what {
        EventKind::Sent { content, .. } => match content.category {
            Category::Call => Kind::Call,
            Category::Reply | Category::Error => Kind::Reply,
            Category::Library if content.is_ping() => Kind::Ping,
            Category::Library => Kind::Library,
            _ => Kind::Message,
        },
        EventKind::Happened { category: Category::Note, .. } => Kind::Note,
        EventKind::Happened { category: Category::Fault, .. } => Kind::Fault,
        EventKind::Happened { .. } | EventKind::Links(LinkChange::Healed | LinkChange::Fast, _) => {
            Kind::Change
        }
        EventKind::Links(..) => Kind::Fault,
    }
}

fn nodes_of(event: &Event) -> Vec<NodeId> {
    match &event.what {
        EventKind::Sent { from, copies, .. } => {
            copies.iter().map(|(to, _)| *to).chain([*from]).collect()
        }
        EventKind::Happened { node, .. } => node.iter().copied().collect(),
        EventKind::Links(_, links) => links.iter().flat_map(|(from, to)| [*from, *to]).collect(),
    }
}

/// Formats a list of links. The two directions between a pair of nodes merge into one entry.
fn list(links: &Links, change: LinkChange) -> String {
    let entry = |(place, (from, to)): (usize, &(NodeId, NodeId))| match links
        .iter()
        .position(|link| *link == (*to, *from))
    {
        // The opposite direction came earlier, and its entry covers both.
        Some(back) if back < place => None,
        // A reset always breaks both directions.
        None if change != LinkChange::Reset => Some(format!("{from} -> {to}")),
        _ => Some(format!("{from} <-> {to}")),
    };
    links.iter().enumerate().filter_map(entry).collect::<Vec<_>>().join(", ")
}

fn seconds(at: Duration) -> String {
    format!("{:.3}", at.as_secs_f64())
}

/// Escapes control characters, invisible characters, and those that change the text direction.
pub(super) fn printable(text: &str) -> String {
    // `escape_debug` would escape these too, although they are printable.
    let is_quoted = |character| matches!(character, '"' | '\'' | '\\');
    let mut printable = String::with_capacity(text.len());
    for chunk in text.split_inclusive(is_quoted) {
        let unquoted = chunk.trim_end_matches(is_quoted);
        printable.extend(unquoted.escape_debug());
        printable += &chunk[unquoted.len()..];
    }
    printable
}
