//! Which incarnation of a node a goodbye belongs to.

use super::*;
use crate::interface::{ProcessAct, Server as Callee};
use crate::types::{CloseReason, Instance, write_whole};

/// A server with a subscriber, and a link to the server `old` of a connected node.
struct Scene {
    server: Server,
    instance: Instance,
    old: ProcessId,
}

impl Scene {
    fn new() -> Self {
        let (mut server, instance, number) = connected();
        let old = ProcessId { node: instance.node, ..process(0, 1) };
        let subscriber = server.other();
        call(&mut server, &TopicCall::Subscribe(topic("t"), subscriber, WhenFull::Miss));
        let result = Ok(Caller::write(&TopicReply::Server(old)).unwrap());
        server.signal(Signal::Answer { number, result });
        receive(&mut server, old.node, &ServerMessage::Sync(link(old), None));
        receive(&mut server, subscriber.node, &ServerMessage::Added(topic("t"), Serial(2)));
        server.take_effects();
        Self { server, instance, old }
    }

    fn reconnect(&mut self, incarnation: u64) {
        let reason = CloseReason::NotWanted;
        self.server.signal(Signal::NodeDown { instance: self.instance, reason });
        self.instance.incarnation = Incarnation(incarnation);
        let spec = Arc::new(crate::connections::tests::net::spec(0, &crate::Config::default()));
        self.server.signal(Signal::NodeUp { instance: self.instance, spec });
        self.server.run();
    }

    fn say_goodbye(&mut self) {
        let goodbye = ServerMessage::Goodbye(link(self.old), Vec::new());
        receive(&mut self.server, self.old.node, &goodbye);
    }

    /// Answers for a node that has started as `birth` and runs a server, after the incarnation
    /// `previous`. Returns whether the subscriber gets a gap.
    fn has_gap_after(&mut self, birth: u64, previous: u64) -> bool {
        let present = TopicReply::Server(ProcessId { birth: Incarnation(birth), ..self.old });
        let mut has_gap = false;
        for _ in 0..100 {
            for effect in self.server.take_effects() {
                match effect {
                    Effect::Send(send) => has_gap |= send.payload == ForwarderMessage::Gap.write(),
                    Effect::Act(ProcessAct::Call { number, server, .. })
                        if server.node() == self.old.node =>
                    {
                        let result = Ok(match server {
                            Callee::Function(..) => write_whole(&Incarnation(previous)).unwrap(),
                            _ => Caller::write(&present).unwrap(),
                        });
                        self.server.signal(Signal::Answer { number, result });
                    }
                    _ => {}
                }
            }
            self.server.run();
            self.server.advance(Duration::from_millis(25));
        }
        has_gap
    }
}

const fn link(from: ProcessId) -> Link {
    Link { from, epoch: 1, peer_epoch: FIRST_EPOCH + 1, known: Some(1), has_published: true }
}

#[test]
fn a_goodbye_that_the_next_session_overtakes_causes_no_gap() {
    let mut scene = Scene::new();
    scene.reconnect(2);
    scene.say_goodbye();
    assert!(!scene.has_gap_after(2, 1));
}

#[test]
fn an_overtaken_goodbye_does_not_vouch_for_the_next_incarnation() {
    let mut scene = Scene::new();
    scene.reconnect(2);
    scene.say_goodbye();
    scene.reconnect(3);
    assert!(scene.has_gap_after(3, 2));
}

#[test]
fn a_goodbye_covers_a_later_incarnation_in_which_its_server_has_run() {
    let mut scene = Scene::new();
    scene.reconnect(2);
    assert!(!scene.has_gap_after(1, 0));
    scene.say_goodbye();
    scene.reconnect(3);
    assert!(!scene.has_gap_after(3, 2));
}
