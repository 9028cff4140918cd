//! A message is acknowledged only if a receiver takes it.

use std::sync::{Arc, Mutex};

use super::causal::{causal, send_causal};
use super::*;
use crate::interface::Send;
use crate::types::{ChannelName, ChannelOptions, Channels, Incarnation, Serial};
use crate::wire::ProcessAt;

/// The inbox, and the destinations that the test has added.
#[derive(Debug, Default)]
struct Mailboxes(Mutex<Vec<Destination>>);

impl Receivers for Mailboxes {
    fn accepts(&self, destination: &Destination) -> bool {
        *destination == Destination::Inbox || self.0.lock().unwrap().contains(destination)
    }
}

impl Mailboxes {
    fn at(net: &mut Net, index: usize) -> Arc<Self> {
        let mailboxes = Arc::new(Self::default());
        net.receivers = Some((index, mailboxes.clone()));
        mailboxes
    }

    fn register(&self) {
        self.0.lock().unwrap().push(name());
    }
}

fn name() -> Destination {
    Destination::name("orders").unwrap()
}

fn exited_process() -> Destination {
    Destination::Process(ProcessAt { birth: Incarnation(1), serial: Serial(7) })
}

/// The same message without an order, ordered and causal.
fn kinds() -> [fn(u8) -> SendReliable; 3] {
    [
        |number| SendReliable { id: Some(number.into()), ..message(1, number) },
        |number| SendReliable { ordered: true, key: None, ..message(1, number) },
        |number| causal(1, number),
    ]
}

fn send_to(net: &mut Net, kind: fn(u8) -> SendReliable, number: u8, destination: Destination) {
    let message = SendReliable { destination, ..kind(number) };
    send(net, 0, message);
}

#[test]
fn messages_for_a_name_are_retransmitted_until_it_is_registered() {
    for kind in kinds() {
        let mut net = cluster(2);
        let mailboxes = Mailboxes::at(&mut net, 1);

        (1..=3).for_each(|number| send_to(&mut net, kind, number, name()));
        net.run_for(2 * SECOND);
        assert_eq!((delivered(&mut net, 1), replies(&mut net)), (vec![], vec![]));

        mailboxes.register();
        net.run_for(2 * SECOND);
        assert_eq!(delivered(&mut net, 1), [1, 2, 3]);
        assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 3]);
        assert_clean(&net);
    }
}

#[test]
fn a_message_for_an_unregistered_name_expires_and_unblocks_later_ones() {
    for kind in kinds() {
        let mut net = cluster(2);
        Mailboxes::at(&mut net, 1);

        send_to(&mut net, kind, 1, name());
        net.run_for(SECOND / 10);
        send_to(&mut net, kind, 2, Destination::Inbox);
        net.run_for(61 * SECOND);

        assert_eq!(delivered(&mut net, 1), [2]);
        let replies = replies(&mut net);
        assert!(replies.contains(&Err(CommandError::NotAcknowledged(net.id(1)))));
        assert!(replies.contains(&Ok(Answer::Acknowledged)));
        assert_clean(&net);
    }
}

#[test]
fn a_message_for_an_exited_process_fails_fast_and_blocks_no_other() {
    for kind in kinds() {
        let mut net = cluster(2);
        Mailboxes::at(&mut net, 1);

        send_to(&mut net, kind, 1, exited_process());
        send_to(&mut net, kind, 2, Destination::Inbox);
        net.run_for(SECOND / 100);

        assert_eq!(delivered(&mut net, 1), [2]);
        let replies = replies(&mut net);
        assert!(replies.contains(&Err(CommandError::NoReceiver(net.id(1)))));
        assert!(replies.contains(&Ok(Answer::Acknowledged)));
        assert_clean(&net);
    }
}

#[test]
fn every_message_of_a_burst_to_an_exited_process_is_rejected() {
    let mut net = cluster(2);
    Mailboxes::at(&mut net, 1);
    (0..600).for_each(|_| send_to(&mut net, kinds()[2], 1, exited_process()));
    net.run_for(Duration::ZERO);
    assert_eq!(replies(&mut net), vec![Err(CommandError::NoReceiver(net.id(1))); 600]);
}

#[test]
fn a_message_that_waited_is_not_acknowledged_if_its_receiver_has_gone_meanwhile() {
    let mut net = cluster(2);
    let mailboxes = Mailboxes::at(&mut net, 1);
    mailboxes.register();

    // Message 2, for the name, waits at node 1 for the lost message 1.
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    send_to(&mut net, kinds()[2], 2, name());
    net.settle();

    mailboxes.0.lock().unwrap().clear();
    net.run_for(2 * SECOND);
    assert_eq!((delivered(&mut net, 1), replies(&mut net).len()), (vec![1], 1));

    mailboxes.register();
    net.run_for(4 * SECOND);
    assert_eq!((delivered(&mut net, 1), replies(&mut net).len()), (vec![2], 1));
}

#[test]
fn a_local_message_without_a_receiver_fails() {
    let mut net = cluster(1);
    Mailboxes::at(&mut net, 0);
    let message = SendReliable { destination: name(), ..message(0, 1) };
    send(&mut net, 0, message);
    assert_eq!(replies(&mut net), [Err(CommandError::NoReceiver(net.id(0)))]);
}

#[test]
fn the_newest_value_waits_for_a_name_for_a_limited_time() {
    let options = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
    let channels = Channels::new([(ChannelName::new("load").unwrap(), options)]).unwrap();
    for registers in [true, false] {
        let mut net = Net::mesh(2, &Config { channels: channels.clone(), ..config() });
        let mailboxes = Mailboxes::at(&mut net, 1);
        let to = net.id(1);
        let channel = ChannelId(2);
        let payload = vec![1].into();
        let value = Send { to, channel, key: None, destination: name(), relay: false, payload };

        net.command(0, Command::Send(value));
        net.run_for(2 * SECOND);
        assert_eq!(delivered(&mut net, 1), [0; 0]);

        if registers {
            mailboxes.register();
        }
        net.run_for(if registers { 2 * SECOND } else { 100 * SECOND });
        assert_eq!(delivered(&mut net, 1), [1]);
        assert_clean(&net);
    }
}
