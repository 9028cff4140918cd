//! Typed requests and events about groups and topics.

use alloc::string::String;

use super::*;
use crate::config::{ManagerConfig, OnDemandConfig, StaticConfig};
use crate::endpoint::group_sends::MAX_SENDS;
use crate::services::client::{GlobalName, Group, Leases, Request, ServiceError, Topic};
use crate::services::groups::{GroupCall, GroupServer, MemberChange};
use crate::services::leases::LeaseOptions;
use crate::services::topics::{TopicEvent, WhenFull};

/// Runs the network until a request has its outcome.
pub(super) fn outcome<T: 'static>(
    net: &mut Network,
    index: usize,
    request: &RequestHandle<T>,
) -> Result<T, ServiceError> {
    let mut outcomes = (0..10_000).filter_map(|_| {
        net.run_for(Duration::from_millis(1));
        net[index].take_outcome(request)
    });
    outcomes.next().expect("each request has an outcome")
}

pub(super) fn run_request<T: core::marker::Send + 'static>(
    net: &mut Network,
    index: usize,
    request: Request<T>,
) -> Result<T, ServiceError> {
    let now = net.now();
    let request = net[index].request(now, request);
    outcome(net, index, &request)
}

fn events<E>(endpoint: &mut Endpoint, listener: &mut Listener<E>) -> Vec<Result<E, ServiceError>> {
    from_fn(|| endpoint.take_event(listener)).collect()
}

#[test]
fn a_listener_gets_the_publications_of_another_node_until_it_is_dropped() {
    let mut net = cluster(2, |_, _| {});
    let topic = Topic::<u32>::new("prices").unwrap();
    let now = net.now();
    let mut prices = net[1].listen(now, topic.events(WhenFull::Miss)).unwrap();
    assert!(!net[1].is_listening(&prices));
    net.run_for(SECOND);
    assert!(net[1].is_listening(&prices));
    run_request(&mut net, 0, Topic::<()>::new("other").unwrap().publish(&())).unwrap();
    net.run_for(SECOND);
    _ = (events(&mut net[1], &mut prices), net.events(0), net.events(1));

    net[0].request(now, topic.publish(&1));
    let second = net[0].request(now, topic.publish(&2));
    net.run_for(SECOND);
    assert_eq!(net.events(0), [EndpointEvent::Outcome(second.ticket())]);
    assert_eq!(net[1].take_outcome(&second), None, "it is that of another endpoint");
    assert_eq!([(); 2].map(|()| net[0].take_outcome(&second)), [Some(Ok(())), None]);
    assert_eq!(net.events(1), [EndpointEvent::Inputs(prices.id())]);
    assert_eq!(events(&mut net[1], &mut prices), [1, 2].map(|it| Ok(TopicEvent::Message(it))));

    run_request(&mut net, 0, topic.publish(&3)).unwrap();
    net.run_for(SECOND);
    let Some(Input::Message { from, .. }) = net[1].receive(prices.id()) else { panic!() };
    assert_eq!(from, net[0].id(), "the sender is the node of the publisher");

    let reserved = run_request(&mut net, 0, topic.on(ChannelId::MEMBERSHIP).publish(&3));
    assert_eq!(reserved, Err(CommandError::ReservedChannel.into()));
    let process = prices.id();
    drop(prices);
    net.run_for(SECOND);
    assert_eq!(net[1].node().process(process.serial), None);
    assert_eq!([0, 1].map(|it| net[it].requests.handles.len()), [0, 0]);
}

#[test]
fn a_group_message_opens_a_session_on_demand_instead_of_being_relayed() {
    // Endpoint 1 sends to a member on endpoint 2. Both have joined only endpoint 0.
    let mut net = cluster(3, |_, options| {
        options.config.manager = ManagerConfig::Static(StaticConfig::default());
        options.config.on_demand = OnDemandConfig::enabled();
    });
    let group = Group::new("room 1").unwrap();
    let now = net.now();
    let member = net[2].listen(now, group.messages::<String>()).unwrap();
    run_request(&mut net, 1, group.count()).unwrap();
    net.run_for(10 * SECOND);

    let now = net.now();
    let sent = net[1].send_to_group(now, &group, "hello");
    assert_eq!(outcome(&mut net, 1, &sent).unwrap().sent, 1);
    net.run_for(SECOND);
    assert!(net[1].node().routes().session(net[2].id()).is_some());
    assert!(matches!(net[2].receive(member.id()), Some(Input::Message { .. })));
}

#[test]
fn a_group_message_that_is_too_large_for_a_node_fails() {
    let mut net = cluster(2, |_, options| options.config.connections.max_frame = 1 << 16);
    let group = Group::new("room 1").unwrap();
    let now = net.now();
    let _member = net[1].listen(now, group.messages::<String>()).unwrap();
    run_request(&mut net, 0, group.count()).unwrap();
    net.run_for(SECOND);

    let (now, large) = (net.now(), "x".repeat(1 << 16));
    for sent in
        [net[0].send_to_group(now, &group, &large), net[0].offer_to_group(now, &group, &large)]
    {
        let error = outcome(&mut net, 0, &sent).unwrap_err();
        assert!(
            matches!(error, ServiceError::Node(CommandError::PayloadTooLarge { .. })),
            "{error}"
        );
    }
}

#[test]
fn members_their_values_and_their_messages_are_typed() {
    let mut net = cluster(2, |_, _| {});
    let group = Group::new("room 1").unwrap();
    let now = net.now();
    let mut changes = net[0].listen(now, group.changes()).unwrap();
    let mut members = [(); 2].map(|()| net[1].listen(now, group.messages::<String>()).unwrap());
    let ada = members[0].id();
    assert_eq!(run_request(&mut net, 1, group.join_with(ada, "ada")), Ok(()));
    assert_eq!(run_request(&mut net, 0, group.join(ada)), Err(ServiceError::NotHere(ada)));
    net.run_for(SECOND);

    assert_eq!(run_request(&mut net, 0, group.count()), Ok(2));
    assert_eq!(run_request(&mut net, 0, group.values()), Ok(vec![(ada, String::from("ada"))]));
    assert!(matches!(
        run_request(&mut net, 0, group.value::<bool>(ada)),
        Err(ServiceError::Decode(_))
    ));
    assert!(matches!(events(&mut net[0], &mut changes)[0], Ok(MemberChange::Joined(..))));

    // The first message does not decode as a `String`.
    net[0].send_to_group(now, &group, &u64::MAX);
    let sent = net[0].send_to_group(now, &group, "hello");
    assert_eq!(outcome(&mut net, 0, &sent).unwrap().sent, 2);
    net.run_for(SECOND);
    for member in &mut members {
        let events = events(&mut net[1], member);
        assert!(matches!(&events[..], [Err(ServiceError::Decode(_)), Ok(it)] if it == "hello"));
    }

    net[1].end(now, ada, ExitReason::Killed);
    assert_eq!(events(&mut net[1], &mut members[0]), [Err(ServiceError::Ended(ada))]);
    net.run_for(SECOND);
    assert_eq!(events(&mut net[0], &mut changes), [Ok(MemberChange::Left(ada))]);
}

#[test]
fn a_cluster_name_has_one_process() {
    let mut net = cluster(2, |_, _| {});
    let name = GlobalName::new("clock").unwrap();
    let [first, second] = [0, 1].map(|index| attach(&mut net, index));
    assert_eq!(run_request(&mut net, 0, name.register(first)), Ok(()));
    assert_eq!(run_request(&mut net, 1, name.register(second)), Err(ServiceError::Taken(first)));
    assert_eq!(run_request(&mut net, 1, name.whereis()), Ok(Some(first)));
    assert_eq!(run_request(&mut net, 0, name.unregister(first)), Ok(()));
    assert_eq!(run_request(&mut net, 0, name.whereis()), Ok(None));
}

/// One endpoint with a group whose one member has a full mailbox.
fn full_member() -> (Network, Group, Listener<usize>) {
    let mut net = cluster(1, |_, _| {});
    let now = net.now();
    let group = Group::new("slow").unwrap();
    let member = net[0].listen(now, group.messages()).unwrap();
    net.run_for(SECOND);
    let endpoint = &mut net[0];
    let destination = Destination::of(&member.id().into());
    let filler = Send { destination, ..message(endpoint.id(), vec![0; 1 << 20]) };
    while endpoint.send(now, filler.clone()).is_ok() {}
    (net, group, member)
}

#[test]
fn sends_to_a_full_member_queue_in_order_up_to_a_limit_and_an_offer_skips_it() {
    let (mut net, group, mut member) = full_member();
    let now = net.now();
    let offer = net[0].offer_to_group(now, &group, &0_usize);
    assert_eq!(outcome(&mut net, 0, &offer).unwrap().passed_over, [member.id()]);

    let sends: Vec<_> = (0..=MAX_SENDS).map(|it| net[0].send_to_group(now, &group, &it)).collect();
    assert_eq!(net[0].take_outcome(&sends[MAX_SENDS]), Some(Err(ServiceError::Full)));
    net.run_for(SECOND);
    assert_eq!(net[0].take_outcome(&sends[0]), None);

    // Emptying the mailbox lets the queued sends through.
    events(&mut net[0], &mut member);
    assert_eq!(outcome(&mut net, 0, &sends[MAX_SENDS - 1]).unwrap().sent, 1);
    assert!(events(&mut net[0], &mut member).into_iter().eq((0..MAX_SENDS).map(Ok)));
}

#[test]
fn a_message_waits_for_a_full_member_until_its_deadline_or_until_the_member_leaves() {
    let (mut net, group, member) = full_member();
    let now = net.now();
    let me = net[0].id();

    let sent = net[0].send_to_group(now, &group, &0);
    assert_eq!(outcome(&mut net, 0, &sent).unwrap().unconfirmed, [me].into());

    // This time the member leaves after a second, which ends the wait.
    let now = net.now();
    let sent = net[0].send_to_group(now, &group, &0);
    net.run_for(SECOND);
    run_request(&mut net, 0, group.leave(member.id())).unwrap();
    assert_eq!(outcome(&mut net, 0, &sent), Ok(Default::default()));
    assert!(net.now() < now + 2 * SECOND);
}

#[test]
fn pick_skips_a_process_that_a_monitor_reported_down() {
    let mut net = cluster(2, |_, _| {});
    let group = Group::new("workers").unwrap();
    let [me, first, second] = [0, 1, 1].map(|index| attach(&mut net, index));
    _ = [first, second].map(|it| run_request(&mut net, 1, group.join(it)));
    run_request(&mut net, 0, group.count()).unwrap();
    let now = net.now();
    net[0].act(now, me, |cx| cx.monitor(first)).unwrap();
    net.run_for(SECOND);

    // The network runs only until the monitor fires.
    net[1].end(now, first, ExitReason::Killed);
    while net[0].receive(me).is_none() {
        net.step();
    }

    let count = net[0].request(now, group.count());
    let pick = net[0].request(now, group.pick(None));
    assert_eq!(outcome(&mut net, 0, &count), Ok(2), "the group has not learned of the end");
    assert_eq!(outcome(&mut net, 0, &pick), Ok(Some(second)));
}

#[test]
fn each_request_has_an_outcome_when_the_node_stops() {
    let (mut net, group, _member) = full_member();
    let now = net.now();
    let keyed = crate::services::keyed::KeyedOptions::new("nowhere").unwrap();
    let keyed = net[0].keyed_client::<GroupServer>(now, keyed).unwrap();
    let call = net[0].request(now, keyed.call_with("key", &GroupCall::Groups, 60 * SECOND));
    let sent = net[0].send_to_group(now, &group, &0);
    net.run_for(SECOND);

    net[0].stop(now);
    assert!(matches!(outcome(&mut net, 0, &call), Err(ServiceError::Keyed(_))));
    assert!(outcome(&mut net, 0, &sent).is_ok());

    net.run_for(10 * SECOND);
    assert_eq!(run_request(&mut net, 0, group.count()), Err(CommandError::Stopping.into()));
}

#[test]
fn later_requests_do_not_overtake_a_registration() {
    let mut net = cluster(1, |_, _| {});
    let name = GlobalName::new("boss").unwrap();
    let now = net.now();
    let process = net[0].attach(now, Default::default()).unwrap();

    net[0].request(now, name.register(process));
    let holder = net[0].request(now, name.whereis());
    net[0].request(now, name.unregister(process));

    assert_eq!(outcome(&mut net, 0, &holder), Ok(Some(process)));
    assert_eq!(run_request(&mut net, 0, name.whereis()), Ok(None));
}

/// Starts a node that is the only voter, with small mailboxes, and attaches two processes.
fn lone_voter() -> (Network, Leases, [ProcessId; 2]) {
    let mut net = cluster(1, |_, options| options.host.mailbox.messages = 100);
    let now = net.now();
    let node = &mut net[0];
    let leases = node.leases(now, LeaseOptions::single_node(node.node().spec().name())).unwrap();
    let processes = [(); 2].map(|()| node.attach(now, Default::default()).unwrap());
    (net, leases, processes)
}

#[test]
fn a_dropped_lease_request_does_not_block_the_next_one() {
    let (mut net, leases, [first, second]) = lone_voter();
    let now = net.now();
    let won = net[0].request(now, leases.hold("boss", first));
    net.run_for(SECOND);

    drop(won);
    assert_eq!(
        run_request(&mut net, 0, leases.hold("boss", second)).map(|it| it.holder()),
        Ok(second)
    );
}

#[test]
#[ignore = "long tier"]
fn dropped_lease_requests_are_all_withdrawn_despite_backpressure() {
    let (mut net, leases, [process, _]) = lone_voter();
    let mut bids = Vec::new();
    for name in (0..1_300).map(|number| alloc::format!("{number}")) {
        let now = net.now();
        bids.push(net[0].request(now, leases.hold(&name, process)));
        net.run_for(Duration::ZERO);
    }
    net.run_for(SECOND);
    assert!(net[0].node().is_holder(process.serial));

    drop(bids);
    net.run_for(2 * SECOND);
    assert!(!net[0].node().is_holder(process.serial));
}
