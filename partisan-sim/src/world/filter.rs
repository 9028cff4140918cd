//! Chooses the events that the report of a run shows.

use std::str::FromStr;

use partisan_proto::Duration;
use partisan_proto::internals::config::duration_text;

/// Only the first faults get an excerpt. Shrinking rarely keeps more.
const MAX_EXCERPTS: usize = 12;
/// The number of events that an excerpt shows before its fault.
const BEFORE: usize = 2;
/// The number of events that an excerpt shows directly after its fault.
const AFTER: usize = 6;
/// The number of later changes and notes that an excerpt also shows, because nodes may take seconds
/// to detect a fault.
const LATER: usize = 6;

/// Selects the events that a report shows, in either simulator. An event must match all terms:
///
/// | Term | Selects |
/// |---|---|
/// | `node=3,4`, `node=a@one`, `node=a` | the events of any of these nodes, and those of no node |
/// | `from=1.5s`, `to=1800ms` | a span of simulated time. With `from`, a report shows the first events that match, and not the last. |
/// | `kind=call,fault` | any of `call`, `reply`, `message`, `library`, `ping`, `timer`, `note`, `change` and `fault`, or `all`. The default is all but `ping` and `timer`. |
/// | `text=rooms/lobby` | events that contain the rest of the filter, so this term comes last |
///
/// The failure of a call has the kind `reply`. A picture shows an outage only if `fault` is
/// selected. A trace keeps the last 262,144 events of the selected nodes, times and kinds, or with
/// `from` the first, and says so if it has dropped any.
///
/// ```
/// let filter: partisan_sim::world::Filter = "node=2 from=10s kind=change text=NodeDown".parse()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    nodes: Vec<String>,
    from: Option<Duration>,
    to: Option<Duration>,
    kinds: Vec<Kind>,
    text: Option<String>,
}

/// The error from parsing a [`Filter`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{term}` is not a valid filter term; {advice}")]
pub struct FilterError {
    term: String,
    advice: &'static str,
}

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Call,
    Reply,
    Message,
    /// A message of the protocol or of a service.
    Library,
    Ping,
    Timer,
    Note,
    /// A node, a session or a server starts or stops.
    Change,
    Fault,
}

const KINDS: [(&str, Kind); 9] = [
    ("call", Kind::Call),
    ("reply", Kind::Reply),
    ("message", Kind::Message),
    ("library", Kind::Library),
    ("ping", Kind::Ping),
    ("timer", Kind::Timer),
    ("note", Kind::Note),
    ("change", Kind::Change),
    ("fault", Kind::Fault),
];

/// One row of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Row {
    /// The event with this index.
    Event(usize),
    /// This many matching events are left out.
    Gap(usize),
}

impl Filter {
    /// The filter without terms.
    #[must_use]
    pub const fn new() -> Self {
        Self { nodes: Vec::new(), from: None, to: None, kinds: Vec::new(), text: None }
    }

    pub(crate) fn has_time_and_kind(&self, at: Duration, kind: Kind) -> bool {
        let is_usual = !matches!(kind, Kind::Ping | Kind::Timer);
        self.from.is_none_or(|from| from <= at)
            && self.to.is_none_or(|to| at <= to)
            && if self.kinds.is_empty() { is_usual } else { self.kinds.contains(&kind) }
    }

    /// Whether an event that involves these nodes matches. An event without nodes always does.
    pub(crate) fn has_node<T: ToString>(&self, nodes: impl IntoIterator<Item = T>) -> bool {
        let mut nodes = nodes.into_iter().peekable();
        self.nodes.is_empty()
            || nodes.peek().is_none()
            || nodes.any(|node| self.nodes.iter().any(|name| is_called(&node.to_string(), name)))
    }

    /// Returns a warning for the report if the filter names a node that is not in `nodes`.
    pub(crate) fn unknown_node(&self, nodes: &[String]) -> Option<String> {
        let unknown = self.nodes.iter().find(|name| !nodes.iter().any(|it| is_called(it, name)))?;
        Some(format!("the filter names {unknown:?}, but the nodes are {}", nodes.join(", ")))
    }

    /// Whether a report shows the first events that match, and not the last.
    pub(crate) const fn shows_first(&self) -> bool {
        self.from.is_some()
    }

    pub(crate) fn has_text(&self, text: impl FnOnce() -> String) -> bool {
        self.text.as_ref().is_none_or(|wanted| text().contains(wanted))
    }

    /// Whether the filter explicitly selects library messages or pings.
    #[cfg(feature = "services")]
    pub(crate) fn asks_for_library(&self) -> bool {
        self.kinds.iter().any(|kind| matches!(kind, Kind::Library | Kind::Ping))
    }

    /// Selects the rows to show, given the `kinds` of all matching events: the last `count` events
    /// (the first, if `from` is set), plus an excerpt around each fault if `has_excerpts`.
    pub(crate) fn select(&self, kinds: &[Kind], count: usize, has_excerpts: bool) -> Vec<Row> {
        let all = kinds.len();
        let mut shown: Vec<usize> = match self.from {
            Some(_) => (0..all.min(count)).collect(),
            None => (all.saturating_sub(count)..all).collect(),
        };

        let faults = (0..all).filter(|at| kinds[*at] == Kind::Fault);
        let max_excerpts = if has_excerpts && self.from.is_none() { MAX_EXCERPTS } else { 0 };
        for fault in faults.take(max_excerpts) {
            let end = all.min(fault + 1 + AFTER);
            shown.extend(fault.saturating_sub(BEFORE)..end);
            let is_notable = |at: &usize| matches!(kinds[*at], Kind::Change | Kind::Note);
            shown.extend((end..all).filter(is_notable).take(LATER));
        }
        shown.sort_unstable();
        shown.dedup();

        let mut rows = Vec::new();
        let mut next = shown.first().copied().unwrap_or_default();
        for at in shown {
            if at > next {
                rows.push(Row::Gap(at - next));
            }
            rows.push(Row::Event(at));
            next = at + 1;
        }
        rows
    }
}

fn is_called(node: &str, name: &str) -> bool {
    node.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('@'))
}

/// Parses a duration. Also accepts fractional seconds, because reports print times that way.
fn parse_time(text: &str) -> Option<Duration> {
    let Some((whole, decimals)) = text.strip_suffix('s').and_then(|it| it.split_once('.')) else {
        return duration_text::parse(text);
    };
    let nanos = format!("{decimals:0<9}").parse().ok().filter(|_| decimals.len() <= 9)?;
    Some(Duration::new(whole.parse().ok()?, nanos))
}

impl Row {
    /// The text of a gap.
    pub(crate) fn gap(count: usize) -> String {
        format!("… {count} {} …", if count == 1 { "event" } else { "events" })
    }
}

impl FromStr for Filter {
    type Err = FilterError;

    fn from_str(terms: &str) -> Result<Self, FilterError> {
        // `text=` takes the rest of the line, which may contain spaces.
        let (terms, text) = match terms.split_once("text=") {
            Some((terms, text)) => (terms, Some(text)),
            None => (terms, None),
        };
        let mut filter = Self { text: text.map(str::to_owned), ..Self::new() };

        for term in terms.split_whitespace() {
            let error = |advice| FilterError { term: term.into(), advice };
            let time = |text| {
                parse_time(text)
                    .ok_or_else(|| error("write seconds, as in 1.5s, or a whole number and a unit"))
            };
            match term.split_once('=') {
                Some(("node", names)) => filter.nodes.extend(names.split(',').map(str::to_owned)),
                Some(("from", text)) => filter.from = Some(time(text)?),
                Some(("to", text)) => filter.to = Some(time(text)?),
                Some(("kind", "all")) => filter.kinds = KINDS.map(|(_, kind)| kind).into(),
                Some(("kind", names)) => {
                    for name in names.split(',') {
                        let advice = "choose all, or some of call, reply, message, library, ping, timer, \
                                      note, change and fault";
                        let known = KINDS.iter().find(|(known, _)| *known == name);
                        let (_, kind) = known.ok_or_else(|| error(advice))?;
                        filter.kinds.push(*kind);
                    }
                }
                _ => return Err(error("begin it with node=, from=, to=, kind= or text=")),
            }
        }
        Ok(filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(terms: &str) -> Filter {
        terms.parse().unwrap()
    }

    #[test]
    fn all_terms_must_hold() {
        let filter = filter("node=1,a@b from=2s to=3s kind=ping,call text=two words");
        let at = Duration::from_secs;
        assert_eq!(
            [1, 2, 3, 4].map(|it| filter.has_time_and_kind(at(it), Kind::Ping)),
            [false, true, true, false]
        );
        assert!(!filter.has_time_and_kind(at(2), Kind::Fault));
        assert!(filter.has_node([7, 1]) && filter.has_node(["a@b"]) && !filter.has_node([11]));
        assert!(filter.has_node([0; 0]), "a partition concerns no single node");
        assert!(filter.has_text(|| "in two words".into()) && !filter.has_text(|| "two".into()));

        assert!(!Filter::new().has_time_and_kind(at(0), Kind::Ping));
        assert_eq!(self::filter("from=28.161s"), self::filter("from=28161ms"));

        let names = ["ann@two".to_owned(), "1".to_owned()];
        assert_eq!(self::filter("node=ann,1").unknown_node(&names), None);
        assert!(self::filter("node=an").unknown_node(&names).unwrap().ends_with("ann@two, 1"));

        for bad in ["nodes=1", "from=3", "kind=pong", "3"] {
            assert!(bad.parse::<Filter>().unwrap_err().to_string().contains(bad));
        }
    }

    #[test]
    fn a_report_shows_a_fault_its_later_effects_and_the_end() {
        let mut kinds = [Kind::Message; 1_000];
        kinds[100] = Kind::Fault;
        kinds[500] = Kind::Change;

        // Two events before the fault and six after it, the change, and the last three events.
        let events = |range: std::ops::Range<usize>| range.map(Row::Event).collect::<Vec<_>>();
        let gaps = vec![Row::Gap(393), Row::Event(500), Row::Gap(496)];
        let expected = [events(98..107), gaps, events(997..1_000)].concat();

        assert_eq!(Filter::new().select(&kinds, 3, true), expected);
        assert_eq!(Filter::new().select(&kinds, 3, false), events(997..1_000));
        assert_eq!(filter("from=1s").select(&kinds, 3, true), events(0..3));
    }
}
