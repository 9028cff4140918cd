//! The wait of a first publication for a node with a long round trip.

use super::*;
use crate::interface::ReachNews;
use crate::types::Instance;

const ROUND_TRIP: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(50);

/// A new server with one connected node.
struct Scene {
    server: Server,
    instance: Instance,
    /// The number of the call that asks the node for its server.
    identify: u64,
}

impl Scene {
    fn new(round_trip: Duration) -> Self {
        let (mut server, instance, identify) = connected();
        server.signal(Signal::Reach(ReachNews::Distant(instance.node, round_trip)));
        server.run();
        Self { server, instance, identify }
    }

    fn peer(&self) -> ProcessId {
        ProcessId { node: self.instance.node, ..process(0, 1) }
    }

    fn pass(&mut self, span: Duration) {
        (0..span.as_millis() / STEP.as_millis()).for_each(|_| self.server.advance(STEP));
    }

    fn identify(&mut self) {
        let result = Ok(Caller::write(&TopicReply::Server(self.peer())).unwrap());
        self.server.signal(Signal::Answer { number: self.identify, result });
        self.server.run();
    }

    fn send_batch(&mut self, after: u64, has_more: bool) {
        let from = self.peer();
        let link = Link {
            from,
            epoch: 1,
            peer_epoch: FIRST_EPOCH + 1,
            known: Some(0),
            has_published: false,
        };
        let batch = Batch { after, last: after + 1, has_more, changes: Vec::new() };
        receive(&mut self.server, from.node, &ServerMessage::Sync(link, Some(batch)));
    }

    /// Connects another node, which never answers.
    fn connect_silent_node(&mut self) {
        let spec = Arc::new(crate::connections::tests::net::spec(1, &crate::Config::default()));
        let instance = Instance { node: spec.id(), incarnation: Incarnation(1) };
        self.server.signal(Signal::Reach(ReachNews::Distant(instance.node, ROUND_TRIP)));
        self.server.signal(Signal::NodeUp { instance, spec });
        self.server.run();
    }

    /// Publishes, and returns how long that took, in milliseconds.
    fn publish(&mut self) -> u128 {
        let publish = TopicCall::publish(&topic("t"), CHANNEL, &()).unwrap();
        let request = call(&mut self.server, &publish);
        let mut waited = Duration::ZERO;
        while reply(&mut self.server, request).is_none() {
            self.server.advance(STEP);
            waited += STEP;
        }
        waited.as_millis()
    }
}

#[test]
fn a_silent_node_is_skipped_after_four_of_its_round_trips_and_at_most_twelve_seconds() {
    let waits = [50, 760, 5_000].map(|it| Scene::new(Duration::from_millis(it)).publish());
    assert_eq!(waits, [700, 3_050, 12_000]);
}

#[test]
fn each_step_of_a_node_restarts_its_timeout() {
    let mut scene = Scene::new(ROUND_TRIP);
    scene.pass(2 * ROUND_TRIP);
    scene.identify();
    scene.pass(3 * ROUND_TRIP);
    scene.send_batch(0, true);
    assert_eq!(scene.publish(), 4_000);
}

#[test]
fn the_wait_ends_when_the_node_has_sent_its_interests_has_no_topics_or_disconnects() {
    let ends: [fn(&mut Scene); 3] = [
        |scene| {
            scene.identify();
            scene.send_batch(0, false);
        },
        |scene| {
            let result = Err(CallError::Failed(Failure::NoProcess));
            scene.server.signal(Signal::Answer { number: scene.identify, result });
        },
        |scene| {
            let reason = crate::types::CloseReason::Broken;
            scene.server.signal(Signal::NodeDown { instance: scene.instance, reason });
        },
    ];
    for end in ends {
        let mut scene = Scene::new(ROUND_TRIP);
        scene.pass(ROUND_TRIP);
        end(&mut scene);
        assert_eq!(scene.publish(), 0);
    }
}

#[test]
fn a_later_publication_does_not_wait_longer_for_a_distant_node() {
    let mut scene = Scene::new(Duration::from_millis(50));
    assert_eq!(scene.publish(), NODE_PATIENCE.as_millis());
    scene.connect_silent_node();
    assert_eq!(scene.publish(), NODE_PATIENCE.as_millis());
}

#[test]
fn a_node_that_connects_later_is_awaited_only_in_the_first_twelve_seconds() {
    let waits = [4, 10, 13].map(|seconds| {
        let mut scene = Scene::new(Duration::from_millis(50));
        scene.pass(Duration::from_secs(seconds));
        scene.connect_silent_node();
        scene.publish()
    });
    assert_eq!(waits, [4_000, 2_000, 0]);
}

#[test]
fn a_subscription_does_not_wait_longer_for_a_distant_node() {
    let mut scene = Scene::new(ROUND_TRIP);
    let subscriber = scene.server.other();
    call(&mut scene.server, &TopicCall::Subscribe(topic("t"), subscriber, WhenFull::Miss));
    scene.pass(NODE_PATIENCE);
    let add = ForwarderMessage::Add(subscriber.serial, WhenFull::Miss).write();
    assert_eq!(local_commands(&mut scene.server), [add]);
}
