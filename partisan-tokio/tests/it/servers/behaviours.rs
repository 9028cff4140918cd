//! State machines and event managers over real TCP.

use std::time::Duration;

use crate::support::{DEADLINE, me, pair, soon};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::gen_event::{
    self, Bus, EventManager, Handled, Handler, HandlerExit,
};
use partisan_proto::processes::behaviour::{
    Event, GenStatem, Initial, Protocol, Timeout, Transition,
};
use partisan_tokio::ExitReason;
use partisan_tokio::behaviour::{ServerHandle, ServerRef};
use partisan_tokio::process::{Input, Process};
use serde::{Deserialize, Serialize};

/// A door that closes after a time.
#[derive(Debug)]
struct Door;

#[derive(Debug, PartialEq)]
enum State {
    Locked,
    Open,
}

#[derive(Debug, Serialize, Deserialize)]
enum Ask {
    /// Postponed until the door is open.
    Enter,
    IsOpen,
}

impl Protocol for Door {
    type Call = Ask;
    type Reply = bool;
    /// For how many milliseconds the door opens.
    type Cast = u64;
}

impl GenStatem for Door {
    type State = State;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(State::Locked)
    }

    fn handle_event(
        &mut self,
        state: &State,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match (state, event) {
            (_, Event::Call(caller, Ask::IsOpen)) => {
                Transition::keep().reply(*caller, *state == State::Open)
            }
            (State::Locked, Event::Call(..)) => Transition::keep().postpone(),
            (State::Open, Event::Call(caller, Ask::Enter)) => {
                Transition::keep().reply(*caller, true)
            }
            (_, Event::Cast(millis)) => {
                let after = Duration::from_millis(*millis);
                Transition::next(State::Open).timeout(Timeout::State, after, ())
            }
            (_, Event::Timeout(Timeout::State, ())) => Transition::next(State::Locked),
            _ => Transition::keep(),
        }
    }
}

#[tokio::test]
async fn a_state_machine_postpones_calls_and_its_timeout_fires() {
    let (a, b) = pair().await;
    let here = a.start_statem(Door).await.unwrap();
    let there = b.server::<Door>(here.reference().clone());

    let entering = there.send_request(&Ask::Enter, DEADLINE).await.unwrap();
    assert_eq!(there.call(&Ask::IsOpen).await, Ok(false));

    // Opens the door for 30 ms.
    there.cast(&30).await;
    assert_eq!(soon(entering.answer()).await, Ok(true));

    soon(async { while there.call(&Ask::IsOpen).await.unwrap() {} }).await;
    let status = there.status().await.unwrap();
    assert!(status.state.contains("state: Some(Locked)"), "{}", status.state);
}

/// An event bus that carries strings.
#[derive(Debug)]
struct News;

impl Bus for News {
    type Event = String;
    type Query = ();
    type Answer = Vec<String>;
}

/// Remembers all events. It panics on "bad".
#[derive(Debug, Default)]
struct Memory(Vec<String>);

impl Handler<News> for Memory {
    fn handle_event(&mut self, event: &String, _: &mut ActorContext<'_>) -> Handled {
        assert!(event != "bad", "too much");
        self.0.push(event.clone());
        Handled::Keep
    }

    fn handle_call(&mut self, (): (), _: &mut ActorContext<'_>) -> (Vec<String>, Handled) {
        (self.0.clone(), Handled::Keep)
    }
}

fn news() -> EventManager<News> {
    EventManager::new().kind("memory", |_, _| Ok(Memory::default()))
}

/// Adds a supervised handler, which is owned by `process`.
async fn add_handler(
    process: &Process,
    manager: &ServerHandle<EventManager<News>>,
    instance: &str,
) {
    let handler = handler(instance);
    let ask = gen_event::Ask::Add { handler, args: vec![], supervised: true };
    let ask = ServerRef::<EventManager<News>>::write_call(&ask).unwrap();
    let target = manager.reference().target().clone();
    let answer = process.call_bytes(target, ask, DEADLINE).await.unwrap();
    let answer = ServerRef::<EventManager<News>>::read_reply(&answer).unwrap();
    assert_eq!(answer, gen_event::Answer::Done(Ok(())));
}

fn handler(instance: &str) -> gen_event::HandlerId {
    gen_event::HandlerId { kind: "memory".into(), instance: Some(instance.into()) }
}

#[tokio::test]
async fn events_arrive_from_another_node_and_handlers_are_removed_with_their_owners() {
    let (a, b) = pair().await;
    let here = a.start_event_manager(news()).await.unwrap();
    let there = b.server::<EventManager<News>>(here.reference().clone());
    let first = me(&a).await;
    let mut second = me(&b).await;
    add_handler(&first, &here, "first").await;
    add_handler(&second, &here, "second").await;

    there.cast(&"good".to_owned()).await;
    let query = gen_event::Ask::Query(handler("second"), ());
    let heard = gen_event::Answer::Answered(Ok(vec!["good".to_owned()]));
    assert_eq!(there.call(&query).await, Ok(heard));

    // The owner of the first handler exits.
    drop(first);
    let which = gen_event::Ask::Which;
    let left = gen_event::Answer::Handlers(vec![handler("second")]);
    soon(async { while here.call(&which).await.unwrap() != left {} }).await;

    // The second handler panics, and its owner is notified.
    there.call(&gen_event::Ask::Notify("bad".to_owned())).await.unwrap();
    match soon(second.receive()).await {
        Some(Input::Message(message)) => {
            let exit: HandlerExit = message.decode().unwrap();
            assert_eq!(exit.handler, handler("second"));
            let crashed = gen_event::Leaving::Crashed(ExitReason::panicked("too much"));
            assert_eq!(exit.why, crashed);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(here.call(&which).await, Ok(gen_event::Answer::Handlers(vec![])));
}
