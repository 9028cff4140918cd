//! Many topics that wait for one mailbox. No time passes while its process receives, so the tests
//! see a wake-up that is lost, although a retry timer would make up for it.

use alloc::format;

use super::*;
use crate::services::client::Topic;
use crate::services::topics::{TopicCall, TopicEvent, TopicName, TopicServer, WhenFull};

const TOPICS: usize = 20;
const MAILBOX: usize = 4;

struct Crowd {
    net: Network,
    process: ProcessId,
    /// A second subscriber, which never blocks a topic.
    other: ProcessId,
}

impl Crowd {
    /// Topics that wait for a full mailbox. Each has published its number `count` times.
    fn new(count: usize) -> Self {
        let mut net = cluster(1, |_, options| options.host.mailbox.messages = MAILBOX);
        let now = net.now();
        net[0].start_service(now, Service::Topics).unwrap();
        let [process, other] = [(); 2].map(|()| net[0].attach(now, Default::default()).unwrap());
        let mut crowd = Self { net, process, other };
        for number in 0..TOPICS {
            crowd.call(&TopicCall::Subscribe(topic(number), process, WhenFull::Wait));
            crowd.call(&TopicCall::Subscribe(topic(number), other, WhenFull::Miss));
            for _ in 0..count {
                let publish = Topic::new(topic(number).as_str()).unwrap().publish(&number);
                let _request = crowd.net[0].request(now, publish);
                crowd.net.run_for(Duration::ZERO);
            }
        }
        crowd
    }

    fn call(&mut self, call: &TopicCall) {
        let now = self.net.now();
        let server = TopicServer::on(self.process.node);
        self.net[0].act(now, self.other, |cx| server.call(cx, call, None)).unwrap().unwrap();
        self.net.run_for(Duration::ZERO);
    }

    /// The topics of all publications that arrive without a timer.
    fn receive(&mut self) -> Vec<usize> {
        let topics = from_fn(|| {
            self.net.run_for(Duration::ZERO);
            let Input::Message { payload, .. } = self.net[0].receive(self.process)? else {
                panic!();
            };
            let Some((_, TopicEvent::Message(topic))) = TopicEvent::<usize>::read(&payload) else {
                panic!();
            };
            Some(topic)
        });
        topics.collect()
    }
}

fn topic(number: usize) -> TopicName {
    TopicName::new(&format!("topic {number}")).unwrap()
}

#[test]
fn topics_with_a_backlog_take_turns_at_a_full_mailbox() {
    let received = Crowd::new(MAILBOX).receive();
    // The first topic has filled the mailbox.
    let rounds = (0..MAILBOX).flat_map(|_| 1..TOPICS);
    assert_eq!(received, Vec::from_iter([0; MAILBOX].into_iter().chain(rounds)));
}

#[test]
fn a_topic_that_no_longer_waits_passes_its_turn_on() {
    let mut crowd = Crowd::new(1);
    for number in MAILBOX..TOPICS - 1 {
        crowd.call(&TopicCall::Unsubscribe(topic(number), crowd.process));
        // Half of the forwarders lose their last subscriber.
        if number % 2 == 0 {
            crowd.call(&TopicCall::Unsubscribe(topic(number), crowd.other));
        }
    }
    crowd.net.run_for(SECOND);

    assert_eq!(crowd.receive(), [0, 1, 2, 3, TOPICS - 1]);
}
