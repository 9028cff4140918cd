//! Requests and state that call expiry and load shedding must not affect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{ActorContext, Event, GenStatem, Initial, Protocol, Transition};
use partisan_tokio::{ExitReason, TopicEvent};

use super::{Load, TIMEOUT, sweep};
use crate::support::{Clerk, MILLISECOND, Outcome, cluster, pass};

#[test]
fn an_overloaded_server_still_executes_a_stop_request() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        for node in [cluster.node(0), cluster.node(1)] {
            let server = cluster.node(0).start_async_server(Clerk(50 * MILLISECOND)).await?;
            let (server, caller) = (node.server::<Clerk>(server.reference().clone()), server);

            let call = move || {
                let caller = caller.clone();
                async move { caller.call_with(&(), TIMEOUT).await.into() }
            };
            let calls = Load { per_second: 60, lasts: 4 * TIMEOUT, tries: 1 }.offer(call).await;
            assert!(calls.so_far().refused > 0);

            // The request times out in the long queue, but still takes effect.
            server.stop(ExitReason::Normal, TIMEOUT / 4).await.unwrap_err();
            pass(2 * TIMEOUT).await;
            assert!(server.call(&()).await.is_err());
        }
        Outcome::Ok(())
    });
}

/// Replies to each call immediately and postpones it. After a cast, it counts the postponed calls.
#[derive(Debug)]
struct Confirming(Arc<AtomicU32>);

impl Protocol for Confirming {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenStatem for Confirming {
    type State = bool;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(false)
    }

    fn handle_event(
        &mut self,
        is_open: &bool,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match (is_open, event) {
            (false, Event::Call(caller, ())) => Transition::keep().reply(*caller, ()).postpone(),
            (false, _) => Transition::next(true),
            (true, _) => {
                self.0.fetch_add(1, Relaxed);
                Transition::keep()
            }
        }
    }
}

#[test]
fn a_postponed_call_that_already_has_a_reply_does_not_expire() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await?;
        let count = Arc::<AtomicU32>::default();
        let machine = cluster.node(0).start_statem(Confirming(count.clone())).await?;

        machine.call_with(&(), TIMEOUT).await?;
        machine.call_with(&(), TIMEOUT).await?;
        pass(2 * TIMEOUT).await;

        machine.cast(&()).await;
        pass(TIMEOUT).await;
        assert_eq!(count.load(Relaxed), 2);
        Outcome::Ok(())
    });
}

#[test]
fn an_expired_call_to_a_subscriber_does_not_cancel_its_subscription() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await?;
        let topic = cluster.node(0).topic::<u8>("numbers").await?;
        let mut subscriber = topic.subscribe().await?;

        cluster.node(0).call::<_, ()>(subscriber.id(), &(), TIMEOUT).await.unwrap_err();
        let publish = async { (pass(TIMEOUT).await, topic.publish(&7).await).1 };
        let (event, published) = tokio::join!(biased; subscriber.recv(), publish);
        assert_eq!((event, published), (Some(TopicEvent::Message(7)), Ok(())));
        Outcome::Ok(())
    });
}
