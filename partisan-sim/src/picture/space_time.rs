//! A space-time diagram: a horizontal line for each node and an arrow for each message.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{Action, Instant};
use svg::node::element::{Circle, Group, Polygon};

use super::{Picture, line, number, rounded, tooltip};
use crate::check::{Checker, Violation};
use crate::world::{Happened, Step, World};

const WIDTH: f64 = 1_280.0;
const LEFT: f64 = 48.0;
/// The approximate width of a character.
const CHAR_WIDTH: f64 = 7.0;
const LANE: f64 = 34.0;
const TOP: f64 = 24.0;
const BOTTOM: f64 = 40.0;
/// The length of the stroke for a message that never arrives.
const STUB: f64 = 6.0;

/// One message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Message {
    /// The sender.
    pub from: usize,
    /// The time of sending.
    pub sent: Instant,
    /// The receiver and the time of arrival, if the message arrived.
    pub arrived: Option<(usize, Instant)>,
    /// The kind of message in a word or two.
    pub name: String,
}

/// The messages and events that a [`SpaceTime`] recorded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    /// The messages, by the time of sending.
    pub messages: Vec<Message>,
    /// Starts (`false`) and crashes (`true`) of nodes.
    pub lives: Vec<(usize, Instant, bool)>,
}

/// Records the first messages of a world. It is a checker that reports no violations.
#[derive(Debug)]
pub(crate) struct SpaceTime {
    max_messages: usize,
    seen: Rc<RefCell<Seen>>,
    /// The messages in flight, by sender and connection.
    in_flight: OrderedMap<(usize, ConnectionId), VecDeque<usize>>,
    now: Instant,
}

impl SpaceTime {
    /// Creates a recorder for the first `max_messages` messages. The second value is the record
    /// that it fills.
    #[must_use]
    pub(crate) fn new(max_messages: usize) -> (Self, Rc<RefCell<Seen>>) {
        let seen = Rc::new(RefCell::new(Seen::default()));
        let in_flight = OrderedMap::new();
        let now = Instant::ZERO;
        (Self { max_messages, seen: seen.clone(), in_flight, now }, seen)
    }
}

impl Checker for SpaceTime {
    fn on_step(&mut self, step: &Step<'_>, world: &World, _: &mut Vec<Violation>) {
        let mut seen = self.seen.borrow_mut();
        self.now = step.now;
        match step.happened {
            Happened::Start if seen.messages.len() < self.max_messages => {
                let is_crash = false;
                seen.lives.push((step.node, step.now, is_crash));
            }
            Happened::Received(connection) if !self.in_flight.is_empty() => {
                // Connections are FIFO, so the oldest message from the peer's end has arrived.
                let mut links = world.network().links(step.node);
                if let Some(link) = links.find(|link| link.id == connection)
                    && let Some(peer_id) = link.peer_id
                    && let Some(in_flight) = self.in_flight.get_mut(&(link.peer, peer_id))
                    && let Some(message) = in_flight.pop_front()
                {
                    seen.messages[message].arrived = Some((step.node, step.now));
                }
            }
            _ => {}
        }

        for action in step.actions {
            let Action::Send { connection, frame } = action else {
                continue;
            };
            if seen.messages.len() < self.max_messages {
                let from = step.node;
                let sent = step.now;
                let name = name(frame);
                let key = (from, *connection);
                self.in_flight.entry(key).or_default().push_back(seen.messages.len());
                seen.messages.push(Message { from, sent, arrived: None, name });
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        let mut seen = self.seen.borrow_mut();
        if seen.messages.len() < self.max_messages {
            let is_crash = true;
            seen.lives.push((node, self.now, is_crash));
        }
        // After a restart the node numbers its connections from 0 again.
        self.in_flight.retain(|(from, _), _| *from != node);
    }
}

/// The kind of a frame, without its content.
pub(crate) fn name(frame: &Frame) -> String {
    match frame {
        Frame::Hello(_) => "Hello".into(),
        Frame::Refuse(_) => "Refuse".into(),
        Frame::App { .. } => "Message".into(),
        Frame::Relayed { .. } => "Relayed".into(),
        Frame::Broadcast(_) => "Broadcast".into(),
        Frame::Signal(_) => "Signal".into(),
        Frame::Newest { .. } => "Newest".into(),
        Frame::Reliable { .. } => "Reliable".into(),
        Frame::Request { .. } => "Request".into(),
        Frame::Reply { .. } if frame.is_go_away() => "GoAway".into(),
        Frame::Reply { .. } => "Reply".into(),
        Frame::Control(ControlMessage::Custom(message)) => {
            format!("Custom {}", String::from_utf8_lossy(&message.name))
        }
        Frame::Control(message) => {
            // Take the names of the outer and the inner variant from the `Debug` output.
            let text = format!("{message:?}");
            let words = text.split(|character: char| !character.is_alphanumeric());
            let words: Vec<_> = words.filter(|word| !word.is_empty()).take(2).collect();
            let inner = words.get(1).filter(|word| word.starts_with(char::is_uppercase));
            match (words.first(), inner) {
                (Some(outer), Some(inner)) if outer != inner => format!("{outer} {inner}"),
                (Some(outer), _) => (*outer).to_owned(),
                (None, _) => String::new(),
            }
        }
    }
}

/// The color of a kind of message.
fn color(name: &str) -> usize {
    match name.split(' ').next().unwrap_or_default() {
        "Hello" | "Confirm" | "Accept" | "Refuse" | "Goodbye" => 7,
        "Ping" | "Pong" => 4,
        "Message" | "Relayed" | "Reliable" | "Newest" | "Request" | "Reply" => 1,
        "Broadcast" | "Plumtree" | "Relay" => 2,
        _ => 0,
    }
}

impl Seen {
    /// Draws the record for the first `nodes` nodes.
    #[must_use]
    pub(crate) fn picture(&self, nodes: usize) -> Picture {
        self.picture_of(&numbered(nodes))
    }

    /// Draws the record for nodes with these names.
    #[must_use]
    pub(crate) fn picture_of(&self, names: &[String]) -> Picture {
        self.draw(names, "milliseconds; pauses are shortened")
    }

    /// Like [`Seen::picture`], for a record in which each step of a run takes one millisecond.
    pub(crate) fn picture_of_steps(&self, nodes: usize) -> Picture {
        self.draw(&numbered(nodes), "steps")
    }

    fn draw(&self, names: &[String], unit: &str) -> Picture {
        let nodes = names.len();
        let longest = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
        let left = LEFT.max(longest as f64 * CHAR_WIDTH + 12.0);
        let height = TOP + BOTTOM + LANE * nodes.saturating_sub(1) as f64;
        let mut picture = Picture::new("Messages between nodes", WIDTH, height);

        let axis = Axis::of(self);
        let milliseconds = |at: Instant| at.as_nanos() as f64 / 1e6;
        let x = |at: f64| left + axis.place(at) * (WIDTH - left - 12.0);
        let name_of = |node: usize| names.get(node).map_or("?", |name| name);
        let y = |node: usize| TOP + node as f64 * LANE;

        // The time axis, and a horizontal line for each node.
        for (tick, place) in axis.ticks() {
            let at = left + place * (WIDTH - left - 12.0);
            picture.line((at, TOP - 8.0), (at, height - BOTTOM + 8.0), "rule");
            picture.text((at, height - 16.0), "label middle", &number(tick));
        }
        picture.text((WIDTH - 8.0, height - 3.0), "label end", unit);
        for (node, name) in names.iter().enumerate() {
            picture.line((left, y(node)), (WIDTH - 12.0, y(node)), "axis");
            picture.text((left - 8.0, y(node) + 4.0), "label end", name);
        }

        // An arrow for each message. A lost one is a stub without a head.
        for message in self.messages.iter().filter(|message| message.from < nodes) {
            let sent = milliseconds(message.sent);
            let from = (x(sent), y(message.from));
            let class = format!("s{}", color(&message.name));
            let (to, class, text) = match message.arrived {
                Some((to, at)) => {
                    let text =
                        format!("{} to {}: {}", names[message.from], name_of(to), message.name);
                    ((x(milliseconds(at)), y(to)), format!("arrow {class}"), text)
                }
                None => {
                    let text = format!("{} lost: {}", names[message.from], message.name);
                    let (from_x, from_y) = from;
                    ((from_x + STUB, from_y + LANE / 3.0), "arrow lost mark".to_owned(), text)
                }
            };

            let stroke = line(from, to, &class);
            let mut group = Group::new().add(tooltip(text)).add(stroke);
            if message.arrived.is_some() {
                let fill = format!("f{}", color(&message.name));
                group = group.add(head(from, to, 6.0).set("class", fill));
            }
            picture.add(group);
        }

        // A dot for each crash and start.
        for (node, at, crash) in self.lives.iter().filter(|(node, ..)| *node < nodes) {
            let (class, what) = if *crash { ("v0", "crashes") } else { ("root", "starts") };
            let dot = Circle::new().set("cx", rounded(x(milliseconds(*at)))).set("cy", y(*node));
            let text = format!("{} {what} at {at}", names[*node]);
            picture.add(dot.set("r", 4).set("class", class).add(tooltip(text)));
        }

        picture
    }
}

/// The names of nodes that have only a number.
fn numbered(nodes: usize) -> Vec<String> {
    (0..nodes).map(|node| format!("n{node}")).collect()
}

/// A time axis that is proportional, except that long pauses are shortened.
struct Axis {
    /// Times in milliseconds, and their positions from 0 to 1.
    places: Vec<(f64, f64)>,
}

impl Axis {
    fn of(seen: &Seen) -> Self {
        let arrivals = seen.messages.iter().filter_map(|message| message.arrived);
        let sent = seen.messages.iter().map(|message| message.sent);
        let mut times: Vec<f64> = sent
            .chain(arrivals.map(|(_, at)| at))
            .chain(seen.lives.iter().map(|(_, at, _)| *at))
            .map(|at| at.as_nanos() as f64 / 1e6)
            .chain([0.0])
            .collect();
        times.sort_by(f64::total_cmp);
        times.dedup();

        let gaps = || times.windows(2).map(|pair| pair[1] - pair[0]);
        let mut sorted: Vec<f64> = gaps().collect();
        sorted.sort_by(f64::total_cmp);
        // No gap is drawn wider than four times the median gap.
        let longest = sorted.get(sorted.len() / 2).map_or(1.0, |median| median * 4.0);

        let mut at = 0.0;
        let mut places = vec![(0.0, 0.0)];
        for (time, gap) in times.iter().skip(1).zip(gaps()) {
            at += gap.min(longest);
            places.push((*time, at));
        }
        places.iter_mut().for_each(|(_, place)| *place /= f64::max(at, 1e-9));
        Self { places }
    }

    fn place(&self, time: f64) -> f64 {
        let next = self.places.partition_point(|place| place.0 < time - 1e-9);
        self.places.get(next).or_else(|| self.places.last()).map_or(0.0, |place| place.1)
    }

    /// The times to label, and their positions.
    fn ticks(&self) -> Vec<(f64, f64)> {
        let mut ticks: Vec<(f64, f64)> = Vec::new();
        for place in &self.places {
            if ticks.last().is_none_or(|last| place.1 - last.1 > 0.08) {
                ticks.push(*place);
            }
        }
        ticks
    }
}

/// The head of an arrow.
pub(super) fn head(from: (f64, f64), to: (f64, f64), size: f64) -> Polygon {
    let dx = to.0 - from.0;
    let dy = to.1 - from.1;
    let length = (dx * dx + dy * dy).sqrt().max(1e-9);
    let dx = dx / length * size;
    let dy = dy / length * size;
    let base_x = to.0 - dx;
    let base_y = to.1 - dy;
    let corners =
        [to, (base_x - dy / 2.5, base_y + dx / 2.5), (base_x + dy / 2.5, base_y - dx / 2.5)];
    let points = corners.map(|(x, y)| format!("{},{}", rounded(x), rounded(y)));
    Polygon::new().set("points", points.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WorldOptions;
    use partisan_proto::Duration;

    fn seen(crash: bool) -> Seen {
        let mut world = World::new(WorldOptions::default());
        let (watch, seen) = SpaceTime::new(40);
        world.check(watch);
        world.add_nodes(2);
        world.join(1, 0);
        if crash {
            world.run_for(Duration::from_millis(1));
            world.crash(0);
        }
        world.run_for(Duration::from_secs(1));
        seen.take()
    }

    #[test]
    fn messages_are_matched_with_their_arrival() {
        // Node 1 joins node 0, and at most 40 messages are recorded.
        let seen = seen(false);
        assert!(seen.messages.len() > 4 && seen.messages.len() <= 40);
        let hello = &seen.messages[0];
        assert_eq!((hello.from, hello.name.as_str()), (1, "Hello"));
        let (to, at) = hello.arrived.unwrap();
        assert!(to == 0 && at > hello.sent);
        assert!(seen.messages.iter().all(|message| message.arrived.is_some()));
        assert_eq!(seen.lives, [(0, Instant::ZERO, false), (1, Instant::ZERO, false)]);

        let text = seen.picture(2).inline();
        assert!(text.contains("n1 to n0: Hello") && text.contains("n0 to n1: Accept"), "{text}");
        assert_eq!(text.matches("<polygon").count(), seen.messages.len());
    }

    #[test]
    fn lost_messages_and_crashed_nodes_are_marked() {
        // Node 0 crashes while node 1 joins it.
        let seen = seen(true);
        let text = seen.picture(2).inline();
        assert!(text.contains("n0 crashes") && !text.contains("NaN"));
        let lost = seen.messages.iter().filter(|message| message.arrived.is_none()).count();
        assert_eq!(text.matches(" lost: ").count(), lost);
        assert!(lost > 0);
    }

    #[test]
    fn the_number_of_recorded_messages_is_limited() {
        let mut world = World::new(WorldOptions::default());
        let (watch, seen) = SpaceTime::new(3);
        world.check(watch);
        world.add_nodes(3);
        (1..3).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(5));
        assert_eq!(seen.borrow().messages.len(), 3);
    }
}
