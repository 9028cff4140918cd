//! The report of a failed run, as text and as a picture.
//!
//! All texts of the application pass [`printable`] here, so none can move the cursor of a terminal,
//! begin a line of its own, or make an SVG file invalid.

use std::fmt::{self, Write};
use std::time::Duration;

use partisan_proto::NodeId;

use super::recording::{Arrival, Event, LinkChange, Links, Recording, SentFrame, What};
use crate::picture::Picture;
use crate::picture::sequence::{Condition, Row, Sequence, Shape, Tone, cut};
use crate::world::filter::{self, Filter, Kind};
use crate::world::naming::NodeNames;

/// The most letters of the text of an event.
pub(super) const MAX_TEXT: usize = 300;
/// How many events [`Failure::conversation`] has at least.
const MIN_CONVERSATION: usize = 60;
/// The last row of a report and of its picture.
const FAILS: &str = "the test fails";

/// A run that failed. Its `Display` form is the report.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that repeats the run.
    pub seed: u64,
    /// How the run failed.
    pub kind: FailureKind,
    /// When it failed, from the beginning of the run.
    pub at: Duration,
    /// What is wrong: the returned error, or the text of the panic.
    pub explanation: String,
    /// The faults without which the run does not fail in the same way, with their times.
    pub faults: Vec<String>,
    /// The last events, one a line, with their times in seconds: the messages of the application,
    /// notes and faults. It has up to 60 of them, or as many as [`Sweep::lines`](super::Sweep::lines).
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
    /// The test or a program panicked, or with [`Sweep::fail_on_panics`](super::Sweep::fail_on_panics) any task.
    Panic,
    /// The test did not end in time.
    Deadline,
    /// Two runs with one seed were not the same.
    Difference,
}

/// How and when a run failed, and why.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Verdict {
    pub(super) kind: FailureKind,
    pub(super) at: Duration,
    pub(super) explanation: String,
}

/// Puts a recording into words.
pub(super) struct Narrator<'a> {
    recording: &'a Recording,
    names: NodeNames,
}

/// An event in words.
struct Line<'a> {
    event: &'a Event,
    /// The number of the event in the run.
    number: usize,
    /// How many events are left out before it.
    gap: usize,
    /// The node, or the sender and the receiver.
    place: String,
    text: String,
    /// When the copies of a message arrive. Empty for other events.
    arrival: String,
    tone: Tone,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

impl<'a> Narrator<'a> {
    pub(super) fn new(recording: &'a Recording) -> Self {
        let names = recording.nodes.iter().map(|name| (name.id(), name.to_string()));
        Self { recording, names: NodeNames::new(names) }
    }

    /// The failure, with the events that the filter selects in its report and its picture.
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
        let all = dropped + events.len();
        let shown = self.select(count, filter);
        let mut report = heading.join("\n") + "\n";
        // Writing to a string does not fail.
        if shown.first().is_none_or(|first| first.number + shown.len() != all) && all > 0 {
            _ = writeln!(report, "{} of {all} events:", shown.len());
        } else if shown.len() < all {
            _ = writeln!(report, "the last {} of {all} events:", shown.len());
        }
        report += &table(&shown);
        // Runs that differ go on after their difference.
        let end = events.back().map_or(at, |event| event.at.max(at));
        report += &format!("{:>9}  {FAILS}\n", seconds(end));
        let picture = self.sequence(heading, &shown, end).picture();
        let first = events.len().saturating_sub(count.max(MIN_CONVERSATION));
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

    /// When two runs first send different frames, and these frames in two lines.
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
        for row in filter.select(&kinds, count, true) {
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
        let (place, text, tone) = match &event.what {
            What::Sent { from, content, copies } => {
                let place = match copies[..] {
                    [(to, _)] if to == *from => from.to_string(),
                    [(to, _)] => format!("{from} -> {to}"),
                    _ => format!("{from} -> {} nodes", copies.len()),
                };
                (place, content.text(&self.recording.types), content.tone)
            }
            What::Happened { node, tone, text } => {
                (node.map(|node| node.to_string()).unwrap_or_default(), text.clone(), *tone)
            }
            What::Links(change, links) => {
                let (words, tone) = match change {
                    LinkChange::Cut => ("links are cut", Tone::Fault),
                    LinkChange::Healed => ("links are healed", Tone::Change),
                    LinkChange::Slow => ("links are slow", Tone::Fault),
                    LinkChange::Fast => ("links are fast again", Tone::Change),
                    LinkChange::Reset => ("connections break", Tone::Fault),
                };
                (String::new(), format!("{words}: {}", list(links, *change)), tone)
            }
        };
        let [place, text, arrival] =
            [place, text, arrival_of(event)].map(|it| cut(&self.clean(&it), MAX_TEXT));
        Line { event, number: self.recording.dropped + index, gap: 0, place, text, arrival, tone }
    }

    fn sequence(&self, heading: Vec<String>, lines: &[Line<'_>], end: Duration) -> Sequence {
        let is_shown = |node: NodeId| {
            let has_trouble = |line: &Line<'_>| line.event.conditions.contains_key(&node);
            lines.iter().any(|line| nodes_of(line.event).contains(&node) || has_trouble(line))
        };
        let nodes: Vec<_> = self.recording.nodes.iter().filter(|it| is_shown(it.id())).collect();
        let column = |node| nodes.iter().position(|name| name.id() == node);
        let row = |Line { event, text, tone, .. }: &Line<'_>| {
            let shape = match &event.what {
                What::Sent { from, copies, .. } => {
                    let arrow = |(to, arrival): &(NodeId, Option<Arrival>)| {
                        Some((column(*to)?, arrival.map(|it| row_of(it, lines))))
                    };
                    let to = copies.iter().filter_map(arrow).collect();
                    Shape::Arrows { from: column(*from).unwrap_or_default(), to }
                }
                _ => Shape::Dots(nodes_of(event).into_iter().filter_map(column).collect()),
            };
            let condition = |node| event.conditions.get(&node).copied().unwrap_or(Condition::Well);
            let conditions = nodes.iter().map(|name| condition(name.id())).collect();
            Row { time: seconds(event.at), text: text.clone(), shape, tone: *tone, conditions }
        };
        let failure = Row {
            time: seconds(end),
            text: FAILS.into(),
            shape: Shape::Dots(Vec::new()),
            tone: Tone::Failure,
            conditions: Vec::new(),
        };
        let mut rows: Vec<Row> = Vec::new();
        for line in lines {
            if line.gap > 0 {
                rows.push(Row {
                    time: String::new(),
                    text: filter::Row::gap(line.gap),
                    shape: Shape::Dots(Vec::new()),
                    tone: Tone::Library,
                    conditions: rows.last().map(|row| row.conditions.clone()).unwrap_or_default(),
                });
            }
            rows.push(row(line));
        }
        rows.push(failure);
        Sequence {
            heading,
            nodes: nodes.iter().map(|name| printable(name.as_str())).collect(),
            rows,
        }
    }
}

/// One line for each event, in columns.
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

/// When the copies of a message arrive, in parentheses.
fn arrival_of(event: &Event) -> String {
    let What::Sent { from, copies, .. } = &event.what else { return String::new() };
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

/// The row of an arrival: below the event before it, and below earlier arrivals.
fn row_of(Arrival { after, rank, .. }: Arrival, lines: &[Line<'_>]) -> f64 {
    let before = &lines[..lines.partition_point(|line| line.number <= after)];
    let rows = before.len() + before.iter().filter(|line| line.gap > 0).count();
    rows.saturating_sub(1) as f64 + 0.9 - 0.5 / (rank + 1) as f64
}

fn kind_of(event: &Event) -> Kind {
    match &event.what {
        What::Sent { content, .. } => match content.tone {
            Tone::Call => Kind::Call,
            Tone::Reply | Tone::Error => Kind::Reply,
            Tone::Library if content.is_ping() => Kind::Ping,
            Tone::Library => Kind::Library,
            _ => Kind::Message,
        },
        What::Happened { tone: Tone::Note, .. } => Kind::Note,
        What::Happened { tone: Tone::Fault, .. } => Kind::Fault,
        What::Happened { .. } | What::Links(LinkChange::Healed | LinkChange::Fast, _) => {
            Kind::Change
        }
        What::Links(..) => Kind::Fault,
    }
}

fn nodes_of(event: &Event) -> Vec<NodeId> {
    match &event.what {
        What::Sent { from, copies, .. } => {
            copies.iter().map(|(to, _)| *to).chain([*from]).collect()
        }
        What::Happened { node, .. } => node.iter().copied().collect(),
        What::Links(_, links) => links.iter().flat_map(|(from, to)| [*from, *to]).collect(),
    }
}

/// Lists links. Both directions between two nodes are one entry.
fn list(links: &Links, change: LinkChange) -> String {
    let entry = |(place, (from, to)): (usize, &(NodeId, NodeId))| match links
        .iter()
        .position(|link| *link == (*to, *from))
    {
        Some(back) if back < place => None,
        None if change != LinkChange::Reset => Some(format!("{from} -> {to}")),
        _ => Some(format!("{from} <-> {to}")),
    };
    links.iter().enumerate().filter_map(entry).collect::<Vec<_>>().join(", ")
}

fn seconds(at: Duration) -> String {
    format!("{:.3}", at.as_secs_f64())
}

/// Escapes control characters, and others that are not seen or that change the direction of writing.
fn printable(text: &str) -> String {
    // `escape_debug` would escape these too, although they are printable.
    let is_quoted = |letter| matches!(letter, '"' | '\'' | '\\');
    let mut printable = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_quoted) {
        let plain = piece.trim_end_matches(is_quoted);
        printable.extend(plain.escape_debug());
        printable += &piece[plain.len()..];
    }
    printable
}
