//! Tests for [`Joining`], using a minimal manager whose members each test sets directly.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::interface::{Command, Contact};
use crate::membership::Manager;
use crate::membership::testing::{Machine, Output, instance, me, spec_at};
use crate::types::{ConnectionId, Instance, Member, NodeSpec, OpenError, Refusal};
use crate::wire::ControlMessage;

const DEADLINE: Duration = Duration::from_secs(600);

/// A manager that supports joins and nothing else.
#[derive(Debug)]
struct Joiner {
    joining: Joining,
    members: Vec<NodeId>,
}

impl Manager for Joiner {
    fn start(&mut self, _cx: &mut Context<'_>) {}

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let members = self.members.clone();
        let is_member = |node| members.contains(&node);
        match command {
            Command::Join(contact) => {
                let result = self.joining.join(cx, contact, is_member);
                cx.reply(ticket, result.map(|()| Answer::Done));
            }
            Command::SyncJoin { contact, deadline } => {
                self.joining.sync_join(cx, ticket, (contact, deadline), is_member);
            }
            Command::TryJoin { contact, deadline } => {
                self.joining.try_join(cx, ticket, (contact, deadline), is_member);
            }
            _ => {}
        }
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::PeerUp { instance, contact: Some(contact), .. } => {
                self.joining.reached(*contact, instance.node);
            }
            Change::PeerDown { instance, reason, .. } => {
                self.joining.lost(cx, instance.node, *reason)
            }
            Change::ContactFailed { contact, error } => self.joining.failed(cx, *contact, *error),
            _ => {}
        }
    }

    fn receive(
        &mut self,
        _cx: &mut Context<'_>,
        _from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(Box::new(message))
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        if let Timer::EndJoin(ticket) = timer {
            self.joining.expire(cx, ticket);
        }
    }

    fn members(&self) -> Vec<Member> {
        Vec::new()
    }

    fn member(&self, _node: NodeId) -> Option<Member> {
        None
    }

    fn fingerprint(&self) -> u64 {
        0
    }
}

fn joiner() -> Machine<Joiner> {
    let joiner = Joiner { joining: Joining::new(4, true), members: Vec::new() };
    Machine::new(me(&spec_at("m", 1), 10), joiner)
}

fn sync(spec: &NodeSpec) -> Command {
    Command::SyncJoin { contact: Contact::from(spec), deadline: DEADLINE }
}

/// The contacts dialed in a step, each with its number of earlier failures.
fn dialed(output: &Output) -> Vec<(ContactId, u32)> {
    let dial = |change: &Change| match change {
        Change::DialContact { contact, failures, .. } => Some((*contact, *failures)),
        _ => None,
    };
    output.changes.iter().filter_map(dial).collect()
}

fn refused(refusal: Refusal) -> DialError {
    DialError::Closed(CloseReason::Refused(refusal))
}

#[test]
fn a_join_retries_after_any_rejection_and_its_timeout_reports_the_last_one() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let contact = dialed(&machine.command(1, sync(&a)))[0].0;
    let answers = [
        refused(Refusal::Version),
        refused(Refusal::Cluster),
        refused(Refusal::UnexpectedPeer),
        refused(Refusal::SelfConnection),
        refused(Refusal::DuplicateName),
        refused(Refusal::IdentifierCollision),
        refused(Refusal::NotWanted),
        refused(Refusal::NotMember(crate::Incarnation(3))),
        refused(Refusal::ClusterFull),
        DialError::Closed(CloseReason::OTHER_MANAGER),
        DialError::Open(OpenError::Unresolved),
        refused(Refusal::Secret),
    ];

    for error in answers {
        let output = machine.change(Change::ContactFailed { contact, error });
        assert!(output.changes.is_empty() && output.actions.is_empty(), "{error:?}");
    }

    let last = Some(JoinError::Refused(Refusal::Secret));
    let [join] = &machine.manager.joining.list()[..] else { panic!("not one join") };
    // Twelve attempts have failed, and the next one counts too.
    assert_eq!((join.attempts, &join.last_failure), (13, &last));
    assert_eq!((&join.contact, join.began), (&Contact::from(&*a), machine.now));

    let timeout = Err(CommandError::JoinTimeout { last });
    assert_eq!(machine.pass(DEADLINE).replies(), [(Ticket(1), timeout)]);
    assert_eq!(machine.manager.joining.len(), 1);
}

#[test]
fn a_contact_that_closes_or_declines_is_dialed_with_backoff() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let peer = instance(&a, 1);
    let mut contact = dialed(&machine.command(1, Command::Join(Contact::from(&*a))))[0].0;
    let began = machine.now;

    for failures in 0..3 {
        machine.up(&a, 1, ConnectionId::dialled(1), Some(contact));
        let again = dialed(&machine.down_for(peer, CloseReason::OTHER_MANAGER));
        assert_eq!(again[0].1, failures, "at once the first time");
        contact = again[0].0;
        machine.now += Duration::from_secs(5);
    }

    // After three closed sessions, the fourth attempt is declined.
    machine.up(&a, 1, ConnectionId::dialled(1), Some(contact));
    let answer = JoinError::Refused(Refusal::NotWanted);
    let again = machine.run(|joiner, cx| {
        joiner.joining.cancel(cx, a.id(), &CommandError::Join(answer.clone()));
    });

    assert_eq!(dialed(&again)[0].1, 3);
    assert_eq!(again.actions.len(), 1);
    assert!(matches!(
        again.notifications()[0],
        Notification::ContactDialFailed { failures: 4, .. }
    ));
    let [join] = &machine.manager.joining.list()[..] else { panic!("not one join") };
    assert_eq!((join.attempts, join.began), (5, began));
    assert_eq!(join.last_failure, Some(answer));
}

#[test]
fn the_first_refusal_by_a_manager_delays_the_next_dial() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let (contact, _) = dialed(&machine.command(1, Command::Join(Contact::from(&*a))))[0];
    machine.up(&a, 1, ConnectionId::dialled(1), Some(contact));

    let answer = JoinError::Refused(Refusal::NotWanted);
    let again = machine.run(|joiner, cx| joiner.joining.declined(cx, a.id(), &answer));
    let (_, earlier_failures) = dialed(&again)[0];
    assert_eq!(earlier_failures, 1, "a dial waits for its backoff only after a failure");
}

#[test]
fn the_application_can_cancel_a_join() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let contact = dialed(&machine.command(1, sync(&a)))[0].0;

    let cancelled = CommandError::Join(JoinError::Cancelled);
    let output = machine.run(|joiner, cx| joiner.joining.cancel(cx, a.id(), &cancelled));

    assert_eq!(output.changes, [Change::DropContact { contact }]);
    assert_eq!(output.replies(), [(Ticket(1), Err(cancelled))]);
    let result = Err(JoinError::Cancelled);
    assert_eq!(output.notifications(), [&Notification::JoinEnded { result }]);
    assert_eq!(machine.manager.joining.list(), vec![]);
}

#[test]
fn a_join_to_an_unconnected_member_dials_it() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    machine.manager.members.push(a.id());
    assert_eq!(dialed(&machine.command(1, sync(&a))).len(), 1);

    // A contact without an address cannot be dialed. The join succeeds immediately, because the
    // manager dials its members anyway.
    let nowhere = Contact { addresses: vec![], ..Contact::from(&*a) };
    let output = machine.command(2, Command::Join(nowhere));
    let result = Ok(a.id());
    assert_eq!(output.notifications(), [&Notification::JoinEnded { result }]);
}

#[test]
fn a_sync_join_that_waits_for_lanes_reports_why_the_session_ended() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let contact = dialed(&machine.command(1, sync(&a)))[0].0;
    let peer = instance(&a, 1);
    machine.route(peer, ConnectionId::dialled(1), false);
    machine.run(|joiner, cx| {
        joiner.joining.reached(contact, peer.node);
        joiner.joining.through(cx, peer.node);
    });

    machine.down_for(peer, CloseReason::PingTimeout);
    let last = Some(JoinError::Closed(CloseReason::PingTimeout));
    let timeout = Err(CommandError::JoinTimeout { last });
    assert_eq!(machine.pass(DEADLINE).replies(), [(Ticket(1), timeout)]);
}

#[test]
fn a_removal_during_a_join_restarts_the_join() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let b = spec_at("b", 3);
    let first = dialed(&machine.command(1, sync(&a)))[0].0;
    machine.command(2, sync(&b));
    let peer = instance(&a, 1);
    machine.route(peer, ConnectionId::dialled(1), false);
    machine.run(|joiner, cx| {
        joiner.joining.reached(first, peer.node);
        // The removal comes after the join has succeeded and before every lane is open.
        joiner.joining.through(cx, peer.node);
    });

    let output = machine.run(|joiner, cx| joiner.joining.renew(cx));

    assert!(output.replies().is_empty());
    assert_eq!(dialed(&output).len(), 2);
    let contacts: Vec<_> = machine.manager.joining.list();
    let contacts: Vec<_> = contacts.into_iter().map(|join| join.contact).collect();
    assert!([&a, &b].iter().all(|spec| contacts.contains(&Contact::from(&***spec))));
    assert_eq!(machine.manager.joining.waiting(), 2);
}

#[test]
fn try_join_stops_at_its_deadline_unless_another_command_shares_the_join() {
    let mut machine = joiner();
    let a = spec_at("a", 2);
    let b = spec_at("b", 3);
    let attempt = |spec: &NodeSpec| {
        let contact = Contact::from(spec);
        Command::TryJoin { contact, deadline: DEADLINE }
    };

    let contact = dialed(&machine.command(1, attempt(&a)))[0].0;
    let ended = machine.pass(DEADLINE);
    let timeout = Err(CommandError::JoinTimeout { last: None });
    assert_eq!(ended.replies(), [(Ticket(1), timeout)]);
    assert_eq!(ended.changes, [Change::DropContact { contact }]);
    assert!(machine.manager.joining.is_empty());

    machine.command(2, attempt(&b));
    machine.command(3, Command::Join(Contact::from(&*b)));
    assert!(machine.pass(DEADLINE).changes.is_empty());
    assert_eq!(machine.manager.joining.len(), 1);
}
