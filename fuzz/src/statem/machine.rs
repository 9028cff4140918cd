//! A scripted state machine: each event carries the reaction to it. The machine logs every event.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::gen_statem::{Action, When};
use partisan_proto::processes::behaviour::{
    Caller, Entered, Event, GenStatem, Info, Initial, Protocol, Timeout, Transition,
};
use partisan_proto::{Duration, ExitReason, Instant};
use serde::{Deserialize, Serialize};

/// The maximum number of events that the machine reacts to, so that every script terminates.
#[doc(alias = "MAX_EVENTS")]
pub const OBEYS: usize = 300;

/// The states of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Arbitrary, Serialize, Deserialize)]
pub enum State {
    /// The first state.
    S,
    /// The second state.
    T,
    /// The third state.
    U,
}

/// The content of every event: a label, and a reaction for some states. In all other states the
/// machine keeps its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The text for the log.
    pub label: String,
    /// The reaction in each state.
    pub reactions: BTreeMap<State, Reaction>,
}

/// How the machine reacts to an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reaction {
    /// The change of state.
    pub to: Move,
    /// Further actions.
    pub deeds: Vec<Deed>,
}

/// A change of state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Arbitrary, Serialize, Deserialize)]
pub enum Move {
    /// Changes to this state.
    Next(State),
    /// Keeps the state.
    Keep,
    /// Enters the same state again.
    Repeat,
    /// Stops the machine.
    Stop,
}

/// An action of the machine.
#[doc(alias = "Action")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deed {
    /// Postpones the event (`true`), or overrides an earlier postpone action (`false`).
    Postpone(bool),
    /// Inserts an event.
    Insert(Note),
    /// Starts a timeout.
    Start(Kind, Delay, Note),
    /// Changes the content of a timeout.
    Update(Kind, Note),
    /// Cancels a timeout.
    Cancel(Kind),
    /// Sends this reply, if the event is a call.
    Reply(u8),
}

/// The kinds of timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Arbitrary, Serialize, Deserialize)]
pub enum Kind {
    /// The event timeout. Any event cancels it.
    Event,
    /// The state timeout. A change of state cancels it.
    State,
    /// The named timeout `g`.
    G,
    /// The named timeout `x`.
    X,
    /// The named timeout `y`.
    Y,
}

/// When a timeout fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Arbitrary, Serialize, Deserialize)]
pub enum Delay {
    /// After this many milliseconds.
    After(#[arbitrary(with = small_number)] u64),
    /// At this time, in milliseconds since the start of the machine.
    At(#[arbitrary(with = small_number)] u64),
}

/// The machine's init actions and state enter actions.
#[doc(alias = "Behavior")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manners {
    /// The actions at the start. Postponing has no effect there.
    pub init: Vec<Deed>,
    /// The actions on entering a state.
    pub enter: BTreeMap<State, Entry>,
}

/// What the machine does when it enters a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// How many times it enters the state again, counted over the whole run.
    pub repeats: u64,
    /// Whether the machine stops when it enters the state.
    pub stops: bool,
    /// Further actions. Only timeout actions have an effect.
    pub deeds: Vec<Deed>,
}

/// One line of the log: the state, the kind of event, and its label.
pub type Line = (State, &'static str, String);

/// The state machine. `ENTER` enables state enter calls.
#[derive(Debug, Default)]
pub struct Machine<const ENTER: bool> {
    manners: Manners,
    log: Vec<Line>,
    handled: usize,
    repeated: BTreeMap<State, u64>,
}

impl<const ENTER: bool> Machine<ENTER> {
    /// Creates a machine with these init actions and state enter actions.
    #[must_use]
    pub fn new(manners: Manners) -> Self {
        Self { manners, ..Self::default() }
    }

    /// The log. A line about an entered state has the old state as its label.
    #[must_use]
    pub fn log(&self) -> &[Line] {
        &self.log
    }
}

impl<const ENTER: bool> Protocol for Machine<ENTER> {
    type Call = Note;
    type Reply = u8;
    type Cast = Note;
}

impl<const ENTER: bool> GenStatem for Machine<ENTER> {
    type State = State;
    type Content = Note;
    type Timer = Kind;

    const STATE_ENTER: bool = ENTER;

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        let mut initial = Initial::state(State::S);
        for deed in &self.manners.init {
            initial = match deed.clone() {
                Deed::Insert(note) => initial.next_event(Event::Internal(note)),
                Deed::Start(kind, delay, note) => initial.timeout(kind.into(), delay, note),
                Deed::Update(kind, note) => initial.update(kind.into(), note),
                Deed::Cancel(kind) => initial.cancel(kind.into()),
                Deed::Postpone(_) | Deed::Reply(_) => initial,
            };
        }
        initial
    }

    fn handle_event(
        &mut self,
        state: &State,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        let (what, note, caller) = parts(event);
        self.log.push((*state, what, note.label.clone()));
        self.handled += 1;
        match note.reactions.get(state) {
            Some(reaction) if self.handled <= OBEYS => transition(reaction, caller),
            _ => Transition::keep(),
        }
    }

    fn enter(&mut self, old: &State, state: &State, _: &mut ActorContext<'_>) -> Entered<Self> {
        self.log.push((*state, "enter", format!("{old:?}")));
        let Some(entry) = self.manners.enter.get(state) else {
            return Entered::keep();
        };
        let repeated = self.repeated.entry(*state).or_default();
        let mut entered = match entry.stops {
            true => Entered::stop(ExitReason::Normal),
            false if *repeated < entry.repeats => {
                *repeated += 1;
                Entered::repeat()
            }
            false => Entered::keep(),
        };
        for deed in &entry.deeds {
            entered = match deed.clone() {
                Deed::Start(kind, delay, note) => entered.timeout(kind.into(), delay, note),
                Deed::Update(kind, note) => entered.update(kind.into(), note),
                Deed::Cancel(kind) => entered.cancel(kind.into()),
                Deed::Postpone(_) | Deed::Insert(_) | Deed::Reply(_) => entered,
            };
        }
        entered
    }

    fn terminate(&mut self, state: &State, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.log.push((*state, "terminate", reason.to_string()));
    }
}

fn transition<const ENTER: bool>(
    reaction: &Reaction,
    caller: Option<Caller<u8>>,
) -> Transition<Machine<ENTER>> {
    let mut transition = match reaction.to {
        Move::Next(state) => Transition::next(state),
        Move::Keep => Transition::keep(),
        Move::Repeat => Transition::repeat(),
        Move::Stop => Transition::stop(ExitReason::Normal),
    };
    for deed in &reaction.deeds {
        transition = match deed.clone() {
            Deed::Postpone(on) => transition.action(Action::Postpone(on)),
            Deed::Insert(note) => transition.next_event(Event::Internal(note)),
            Deed::Start(kind, delay, note) => transition.timeout(kind.into(), delay, note),
            Deed::Update(kind, note) => transition.update(kind.into(), note),
            Deed::Cancel(kind) => transition.cancel(kind.into()),
            Deed::Reply(reply) => match caller {
                Some(caller) => transition.reply(caller, reply),
                None => transition,
            },
        };
    }
    transition
}

fn parts<const ENTER: bool>(
    event: &Event<Machine<ENTER>>,
) -> (&'static str, Note, Option<Caller<u8>>) {
    match event {
        Event::Call(caller, note) => ("call", note.clone(), Some(*caller)),
        Event::Cast(note) => ("cast", note.clone(), None),
        Event::Internal(note) => ("internal", note.clone(), None),
        Event::Timeout(timeout, note) => (Kind::name(timeout), note.clone(), None),
        Event::Info(Info::Message { payload, .. }) => {
            let label = String::from_utf8_lossy(payload).into_owned();
            ("info", Note { label, ..Note::default() }, None)
        }
        Event::Info(info) => ("info", Note { label: format!("{info:?}"), ..Note::default() }, None),
    }
}

impl Note {
    /// An event with this label and no reactions.
    #[must_use]
    pub fn new(label: &str) -> Self {
        Self { label: label.into(), reactions: BTreeMap::new() }
    }

    /// Adds a reaction for a state.
    #[must_use]
    pub fn when(mut self, state: State, to: Move, deeds: impl IntoIterator<Item = Deed>) -> Self {
        self.reactions.insert(state, Reaction { to, deeds: deeds.into_iter().collect() });
        self
    }
}

impl Kind {
    fn name(timeout: &Timeout<Self>) -> &'static str {
        match timeout {
            Timeout::Event => "timeout",
            Timeout::State => "state_timeout",
            Timeout::Named(Self::X) => "{timeout,x}",
            Timeout::Named(Self::Y) => "{timeout,y}",
            Timeout::Named(_) => "{timeout,g}",
        }
    }
}

impl From<Kind> for Timeout<Kind> {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Event => Self::Event,
            Kind::State => Self::State,
            Kind::G | Kind::X | Kind::Y => Self::Named(kind),
        }
    }
}

impl From<Delay> for When {
    fn from(delay: Delay) -> Self {
        match delay {
            Delay::After(after) => Self::After(Duration::from_millis(after)),
            Delay::At(at) => Self::At(Instant::from_millis(at)),
        }
    }
}

// These are not derived, because derived implementations would spend most input bytes on the first
// list and leave the other lists empty.

impl<'a> Arbitrary<'a> for Note {
    fn arbitrary(u: &mut Unstructured<'a>) -> arbitrary::Result<Self> {
        arbitrary_note(u, 0)
    }
}

impl<'a> Arbitrary<'a> for Manners {
    fn arbitrary(u: &mut Unstructured<'a>) -> arbitrary::Result<Self> {
        let init = arbitrary_actions(u, 1)?;
        let mut enter = BTreeMap::new();
        for state in [State::S, State::T, State::U] {
            if u.arbitrary()? {
                let repeats = small_number(u)? / 3;
                let stops = u.ratio(1, 16)?;
                enter.insert(state, Entry { repeats, stops, deeds: arbitrary_actions(u, 1)? });
            }
        }
        Ok(Self { init, enter })
    }
}

/// A random note. The deeper it is nested, the fewer reactions it has.
fn arbitrary_note(u: &mut Unstructured<'_>, depth: u8) -> arbitrary::Result<Note> {
    let mut note = Note::new(u.choose(&["a", "b", "c", "d"])?);
    for state in [State::S, State::T, State::U] {
        if depth < 2 && u.ratio(3 - depth, 4)? {
            let to = match u.int_in_range(0..=15)? {
                0 => Move::Stop,
                1 | 2 => Move::Repeat,
                3..=8 => Move::Keep,
                _ => Move::Next(u.arbitrary()?),
            };
            note.reactions.insert(state, Reaction { to, deeds: arbitrary_actions(u, depth)? });
        }
    }
    Ok(note)
}

fn arbitrary_actions(u: &mut Unstructured<'_>, depth: u8) -> arbitrary::Result<Vec<Deed>> {
    (0..u.int_in_range(0..=3 - depth)?).map(|_| arbitrary_action(u, depth + 1)).collect()
}

fn arbitrary_action(u: &mut Unstructured<'_>, depth: u8) -> arbitrary::Result<Deed> {
    Ok(match u.int_in_range(0..=15)? {
        0..=4 => Deed::Postpone(u.ratio(4, 5)?),
        5 | 6 => Deed::Insert(arbitrary_note(u, depth)?),
        7..=10 => Deed::Start(u.arbitrary()?, u.arbitrary()?, arbitrary_note(u, depth)?),
        11 | 12 => Deed::Update(u.arbitrary()?, arbitrary_note(u, depth)?),
        13 => Deed::Cancel(u.arbitrary()?),
        _ => Deed::Reply(u.arbitrary()?),
    })
}

fn small_number(u: &mut Unstructured<'_>) -> arbitrary::Result<u64> {
    u.int_in_range(0..=5)
}
