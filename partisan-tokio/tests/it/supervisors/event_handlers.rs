//! A supervised event handler belongs to the process that adds it.

use partisan_tokio::behaviour::ActorContext;
use partisan_tokio::behaviour::gen_event::{
    Answer, Ask, Bus, EventManager, Handled, Handler, HandlerExit, Leaving,
};
use partisan_tokio::process::Input;

use crate::support::{DEADLINE, me, pair, poll_delay, soon};

/// Removes itself at the first event.
#[derive(Debug)]
struct Once;

impl Bus for Once {
    type Event = ();
    type Query = ();
    type Answer = ();
}

impl Handler<Self> for Once {
    fn handle_event(&mut self, (): &(), _: &mut ActorContext<'_>) -> Handled {
        Handled::Remove
    }

    fn handle_call(&mut self, (): (), _: &mut ActorContext<'_>) -> ((), Handled) {
        ((), Handled::Keep)
    }
}

#[tokio::test]
async fn its_owner_is_told_of_its_removal_and_takes_it_along_when_it_exits() {
    let (a, b) = pair().await;
    let manager = EventManager::<Once>::new().kind("once", |_, _| Ok(Once));
    let manager = a.start_event_manager(manager).await.unwrap().with_timeout(DEADLINE);
    let add = Ask::Add { handler: "once".into(), args: vec![], supervised: true };

    for node in [&a, &b] {
        let mut owner = me(node).await;
        let handle = node.server(manager.reference().clone()).with_timeout(DEADLINE);
        assert_eq!(owner.call_server(&handle, &add).await, Ok(Answer::Done(Ok(()))));
        manager.cast(&()).await;
        let Some(Input::Message(message)) = soon(owner.recv()).await else { panic!() };
        let removed = HandlerExit { handler: "once".into(), why: Leaving::Removed };
        assert_eq!(message.decode::<HandlerExit>().unwrap(), removed);

        owner.call_server(&handle, &add).await.unwrap();
        drop(owner);
        soon(async {
            while manager.call(&Ask::Which).await != Ok(Answer::Handlers(vec![])) {
                poll_delay().await;
            }
        })
        .await;
    }
}
