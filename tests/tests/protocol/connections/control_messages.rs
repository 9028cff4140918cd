//! A burst of control messages must not close a session with a healthy peer.

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig,
};
use partisan_proto::driver::mailbox::Load;
use partisan_proto::endpoint::{EndpointEvent, Network};
use partisan_proto::internals::wire::StarMessage;
use partisan_proto::types::Tag;
use partisan_proto::wire::{ControlMessage, Destination, Frame};
use partisan_proto::{ChannelId, Config, Contact, Duration, Notification, Send};
use partisan_sim::Death;

use crate::setup::{count_frames, watched};

const SECOND: Duration = Duration::from_secs(1);

/// Each mailbox sends the sender a pause message when it fills, and a resume when it closes.
#[test]
#[ignore = "long tier"]
fn thousands_of_mailboxes_fill_and_close_at_once_under_every_manager() {
    let scamp = StrategyConfig::ScampV2(ScampConfig::default());
    let managers = [
        ManagerConfig::default(),
        ManagerConfig::Pluggable(PluggableConfig { strategy: scamp, ..PluggableConfig::default() }),
        HyParViewConfig::default().into(),
        ManagerConfig::ClientServer(ClientServerConfig::default()),
        ManagerConfig::Static(StaticConfig::default()),
    ];
    let mailbox = |number| Destination::name(&format!("mailbox {number}")).unwrap();
    let mailboxes: Vec<_> = (0..2_000).map(mailbox).collect();

    for manager in managers {
        let mut network = Network::default();
        for _ in 0..2 {
            let started = network.start(|options| {
                options.config.manager = manager.clone();
                options.tags = vec![Tag::new("server").unwrap()];
            });
            started.unwrap();
        }
        let now = network.now();
        network[0].join(now, Contact::at(Network::address(1))).unwrap();
        network.run_for(5 * SECOND);

        // Each mailbox gets one message more than it holds.
        let now = network.now();
        let to = network[1].node().instance().node;
        for mailbox in &mailboxes {
            network[1].open_mailbox(mailbox, Load { messages: 1, bytes: 100 }).unwrap();
            for _ in 0..2 {
                let channel = ChannelId::DEFAULT;
                let destination = mailbox.clone();
                let payload = "x".into();
                let send = Send { to, channel, key: None, destination, relay: false, payload };
                network[0].send(now, send).unwrap();
            }
        }
        network.run_for(SECOND);

        mailboxes.iter().for_each(|mailbox| network[1].close_mailbox(mailbox));
        network.run_for(SECOND);

        let is_down = |event: &EndpointEvent| {
            matches!(event, EndpointEvent::Notification(Notification::NodeDown { .. }))
        };
        let downs: Vec<_> = network.events(1).into_iter().filter(is_down).collect();
        assert!(downs.is_empty(), "{downs:?} under {manager:?}");
    }
}

#[test]
fn a_server_batches_its_reports_of_clients_that_crash_together() {
    const CLIENTS: usize = 30;
    let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
    let config = Config { manager, ..Config::default() };
    let mut world = watched(1, config.clone());
    for node in 0..2 + CLIENTS {
        let role = if node < 2 { "server" } else { "client" };
        world.add_tagged(config.clone().into(), vec![Tag::new(role).unwrap()]);
        if node > 0 {
            world.join(node, 0);
        }
    }
    world.run_for(5 * SECOND);

    // Count the frames in which server 0 reports lost clients, and the clients in them.
    let reported = std::rc::Rc::new(std::cell::Cell::new(0));
    let lost = reported.clone();
    let frames = count_frames(&mut world, move |sent| match sent.frame {
        Frame::Control(ControlMessage::Star(StarMessage::Clients { nodes, attached: false }))
            if sent.from == 0 =>
        {
            lost.set(lost.get() + nodes.len());
            true
        }
        _ => false,
    });

    (2..2 + CLIENTS).for_each(|client| world.crash_as(client, Death::Process));
    world.run_for(SECOND);

    assert_eq!(reported.get(), CLIENTS);
    assert!(frames.get() <= 3, "{} frames", frames.get());
    assert_eq!(world.violations(), []);
}
