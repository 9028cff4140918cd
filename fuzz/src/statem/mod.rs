//! Differential fuzzing of the `gen_statem` engine against a reference model. Each event carries
//! the machine's reaction to it.

pub mod machine;
mod model;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::processes::Solo;
use partisan_proto::processes::behaviour::{ServerRef, StatemProcess};
use partisan_proto::types::read_whole;
use partisan_proto::{Duration, ExitReason};

use self::machine::{Machine, Manners, Note};
use self::model::Model;

/// An event from outside, or the passing of time.
#[derive(Clone, Debug, Arbitrary)]
enum Step {
    Cast(Note),
    Call(Note),
    Info,
    /// Handles all waiting events.
    Run,
    /// Advances the time by this many milliseconds.
    Advance(#[arbitrary(with = |u: &mut Unstructured<'_>| u.int_in_range(0..=6))] u8),
}

#[derive(Clone, Debug, Arbitrary)]
struct Script {
    enters: bool,
    manners: Manners,
    #[arbitrary(with = steps)]
    steps: Vec<Step>,
}

/// Generates up to 16 steps, more than the derived implementation would.
fn steps(u: &mut Unstructured<'_>) -> arbitrary::Result<Vec<Step>> {
    (0..u.int_in_range(1..=16)?).map(|_| u.arbitrary()).collect()
}

/// The engine must behave like the model, whatever the events tell the machine to do.
pub fn statem(data: &[u8]) {
    let Ok(script) = Script::arbitrary(&mut Unstructured::new(data)) else {
        return;
    };
    match script.enters {
        true => compare::<true>(script),
        false => compare::<false>(script),
    }
}

fn compare<const ENTER: bool>(Script { manners, steps, .. }: Script) {
    let machine = Machine::<ENTER>::new(manners.clone());
    let mut engine = Solo::start(StatemProcess::new(machine));
    let mut model = Model::new(ENTER, manners);
    let mut calls = Vec::new();
    for step in steps.into_iter().chain([Step::Advance(20)]) {
        let write = "a note can be serialized";
        match step {
            Step::Cast(note) => {
                engine.message(ServerRef::<Machine<ENTER>>::write_cast(&note).expect(write));
                model.put("cast", note, None);
            }
            Step::Call(note) => {
                let call = ServerRef::<Machine<ENTER>>::write_call(&note).expect(write);
                model.put("call", note, Some(calls.len()));
                calls.push(engine.request(call));
            }
            Step::Info => {
                engine.message("i");
                model.put("info", Note::new("i"), None);
            }
            Step::Run => {
                engine.run();
                model.advance(0);
            }
            Step::Advance(span) => {
                engine.advance(Duration::from_millis(span.into()));
                model.advance(span.into());
            }
        }
    }
    assert_eq!(engine.actor().engine().machine().log(), model.log);
    assert_eq!(engine.ended(), model.ended.then_some(&ExitReason::Normal));
    for (number, call) in calls.into_iter().enumerate() {
        let reply =
            engine.take_reply(call).map(|reply| reply.expect("the machine understands the call"));
        let reply = reply.map(|reply| read_whole(&reply).expect("the reply has its type"));
        assert_eq!(reply, model.replies.get(&number).copied());
    }
}
