//! Tests of the votes and of one server. Tests on whole nodes are in `partisan-tokio` and in the simulator.

mod changes;
mod fences;

use alloc::vec::Vec;
use alloc::{format, vec};

use super::options::VoterSet;
use super::peers::Peers;
use super::rounds::{Kind, Question, Subject};
use super::tally::{Outcome, Tally};
use super::votes::{Owner, Verdict, Votes};
use super::*;
use crate::interface::{ProcessAct, Signal};
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::{Effect, Mail, Order, Solo};
use crate::types::{
    Bounded, Duration, ExitReason, Incarnation, Instant, ReplyTo, Serial, read_whole, write_whole,
};
use crate::wire::LeaseMessage;

const LENGTH: Duration = Duration::from_secs(8);

fn at(seconds: u64) -> Instant {
    Instant::from_secs(seconds)
}

fn name() -> ProcessName {
    ProcessName::new("writer").unwrap()
}

fn process(number: u64) -> ProcessId {
    let node = NodeId::from_u64(number);
    ProcessId { node, birth: Incarnation(1), serial: Serial(1) }
}

fn options(voters: &[u64]) -> LeaseOptions {
    let voters = voters.iter().copied().map(NodeId::from_u64).collect();
    LeaseOptions::of(VoterSet { voters, length: LENGTH })
}

fn candidate(number: u64, attempt: u64) -> Owner {
    Owner { process: process(number), attempt, is_holder: false }
}

fn holder(number: u64, attempt: u64) -> Owner {
    Owner { is_holder: true, ..candidate(number, attempt) }
}

#[test]
fn a_vote_belongs_to_one_process_until_it_expires() {
    // The voter may vote from second 13 on, for one name at most. A vote lasts 8 s.
    let mut votes = Votes::new(at(13), LENGTH, 1);
    let name = name();
    let too_early = votes.ask(at(12), &name, candidate(1, 1));
    assert_eq!(too_early, Verdict::Unavailable, "it may have voted before");
    assert_eq!(votes.ask(at(13), &name, candidate(1, 1)), Verdict::Yes);
    assert_eq!(votes.ask(at(15), &name, holder(1, 2)), Verdict::Yes);
    assert_eq!(votes.ask(at(22), &name, candidate(2, 1)), Verdict::Taken(holder(1, 2)));
    assert_eq!(votes.ask(at(23), &name, candidate(2, 1)), Verdict::Yes);

    // A release of an earlier attempt, or by another process, has no effect.
    votes.release(&name, process(2), 0);
    votes.release(&name, process(1), 9);
    assert_eq!(votes.owner(at(24), &name), Some(candidate(2, 1)), "this was for others");

    let other = ProcessName::new("other").unwrap();
    assert_eq!(votes.ask(at(24), &other, candidate(1, 3)), Verdict::Unavailable, "the limit");
    votes.release(&name, process(2), 1);
    assert_eq!(votes.ask(at(24), &other, candidate(1, 3)), Verdict::Yes);
}

#[test]
fn an_attempt_that_arrives_late_does_not_free_the_vote_of_a_later_one() {
    let mut votes = Votes::new(at(8), LENGTH, 1);
    let name = name();

    // Attempt 1 of the same process, and its release, arrive after attempt 2.
    votes.ask(at(9), &name, candidate(1, 2));
    votes.ask(at(9), &name, candidate(1, 1));
    votes.release(&name, process(1), 1);
    assert_eq!(votes.owner(at(9), &name), Some(candidate(1, 2)));
}

#[test]
fn a_holder_gets_the_vote_that_a_candidate_releases() {
    let mut votes = Votes::new(at(8), LENGTH, 1);
    let name = name();
    votes.ask(at(9), &name, candidate(2, 1));
    assert_eq!(votes.ask(at(9), &name, holder(1, 5)), Verdict::Taken(candidate(2, 1)));
    votes.release(&name, process(2), 1);
    assert_eq!(votes.ask(at(9), &name, candidate(3, 1)), Verdict::Taken(holder(1, 5)));
}

#[test]
fn only_an_elected_process_is_named() {
    let outcome = |verdicts: [Verdict; 3]| {
        let mut tally = Tally::default();
        let peers = Peers::new(options(&[1, 2, 3]));
        let voters = peers.options.voters();
        voters.iter().zip(verdicts).for_each(|(voter, verdict)| tally.count(*voter, verdict));
        tally.outcome(&peers, voters).unwrap()
    };
    let yes = Verdict::Yes;
    let taken = Verdict::Taken;
    let first = taken(candidate(1, 1));
    let again = taken(candidate(1, 2));

    // Two votes elect a process only if they are for the same attempt, or it is a holder.
    assert_eq!(outcome([yes, first, first]), Outcome::Taken(process(1)));
    assert_eq!(outcome([yes, first, taken(holder(1, 2))]), Outcome::Taken(process(1)));
    assert_eq!(outcome([yes, first, again]), Outcome::Split(candidate(1, 1)));
    assert_eq!(outcome([yes, taken(candidate(2, 1)), first]), Outcome::Split(candidate(1, 1)));
    assert_eq!(outcome([Verdict::Unavailable, Verdict::Unavailable, first]), Outcome::Unavailable);
}

/// Other nodes read these bytes.
#[test]
fn requests_and_verdicts_keep_their_encoding() {
    let options = options(&[2]);
    let subject = Subject { name: ProcessName::new("w").unwrap(), process: Serial(5), attempt: 6 };
    for (number, kind) in (0..).zip([Kind::Release, Kind::Renew, Kind::Acquire, Kind::Find]) {
        let options = options.clone();
        let subjects = vec![subject.clone()];
        let question = Question { kind, options, incarnation: Incarnation(3), subjects };
        assert_eq!(write_whole(&question).unwrap()[..], [number, 1, 2, 8, 0, 3, 1, 1, b'w', 5, 6]);
    }
    let taken = Verdict::Taken(holder(7, 9));
    let verdicts = vec![Verdict::Yes, taken, Verdict::Unavailable, Verdict::OtherOptions];
    assert_eq!(write_whole(&verdicts).unwrap()[..], [4, 0, 1, 7, 1, 1, 9, 1, 2, 3]);
}

/// The server of node 1.
struct Server {
    solo: Solo<ServerProcess<LeaseServer>>,
    /// The timer by which the next [`Mail`] arrives.
    receiving: u64,
    /// The requests for votes that the test has not taken, each with its voter and its round.
    requests: Vec<(NodeId, u64, Kind)>,
    /// The same for requests about fencing tokens.
    token_requests: Vec<(NodeId, u64)>,
    monitors: Vec<u64>,
}

impl Server {
    /// A server that is connected to its voters.
    fn start(voters: &[u64]) -> Self {
        let mut server = Self::without_mail(voters);
        server.connect(voters);
        server
    }

    fn without_mail(voters: &[u64]) -> Self {
        let solo = Solo::start(ServerProcess::new(LeaseServer::new(options(voters))));
        Self {
            solo,
            receiving: 0,
            requests: Vec::new(),
            token_requests: Vec::new(),
            monitors: Vec::new(),
        }
    }

    /// Delivers the first mail.
    fn connect(&mut self, nodes: &[u64]) {
        let peers = nodes.iter().filter(|node| **node != 1);
        let routes = peers.map(|node| (NodeId::from_u64(*node), true)).collect();
        self.deliver(&Mail { routes, name: "one@h".parse().ok(), messages: Vec::new() });
    }

    fn deliver(&mut self, mail: &Mail) {
        self.note_effects();
        let payload = write_whole(mail).unwrap();
        self.solo.signal(Signal::Timer { number: self.receiving, payload });
        self.solo.run();
    }

    fn ask(&mut self, call: &LeaseCall) -> ReplyTo {
        let request = self.solo.request(ServerRef::<LeaseServer>::write_call(call).unwrap());
        self.solo.run();
        request
    }

    fn acquire(&mut self) -> ReplyTo {
        self.ask(&LeaseCall::Acquire(name(), self.solo.other()))
    }

    fn reply(&mut self, request: ReplyTo) -> Option<LeaseReply> {
        let reply = self.solo.take_reply(request)?.unwrap();
        Some(ServerRef::<LeaseServer>::read_reply(&reply).unwrap())
    }

    fn note_effects(&mut self) {
        self.solo.run();
        for effect in self.solo.take_effects() {
            match effect {
                Effect::Act(ProcessAct::Monitor { number, .. }) => self.monitors.push(number),
                Effect::Act(ProcessAct::SendAt { number, payload, .. }) => {
                    match read_whole(&payload) {
                        Ok(Order::Receive) => self.receiving = number,
                        Ok(Order::Send(voter, LeaseMessage { round, .. })) if round >= 1 << 63 => {
                            self.token_requests.push((voter, round));
                        }
                        Ok(Order::Send(voter, LeaseMessage { round, content, .. })) => {
                            let question = read_whole::<Question>(&content);
                            self.requests.extend(question.map(|it| (voter, round, it.kind)));
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
    }

    /// The voter and the round of each request of this kind since the last call.
    fn take_requests(&mut self, kind: Kind) -> Vec<(NodeId, u64)> {
        self.note_effects();
        let requests = self.requests.extract_if(.., |(.., it)| *it == kind);
        requests.map(|(voter, round, _)| (voter, round)).collect()
    }

    /// Answers one request for each voter. `None` stands for a lost connection.
    fn answer<const N: usize>(
        &mut self,
        requests: Vec<(NodeId, u64)>,
        verdicts: [Option<Verdict>; N],
    ) {
        assert_eq!(requests.len(), N);
        for ((voter, round), verdict) in requests.into_iter().zip(verdicts) {
            let content = Bounded::from_first(write_whole(verdict.as_slice()).unwrap());
            let messages = vec![(voter, LeaseMessage { round, is_answer: true, content })];
            self.deliver(&Mail { messages, ..Mail::default() });
        }
    }
}

const YES: Option<Verdict> = Some(Verdict::Yes);

#[test]
fn a_round_waits_until_the_server_knows_its_sessions() {
    let mut server = Server::without_mail(&[2, 3, 4]);
    let request = server.acquire();
    assert_eq!((server.reply(request), server.take_requests(Kind::Acquire)), (None, vec![]));

    server.connect(&[2, 3]);
    let requests = server.take_requests(Kind::Acquire);
    server.answer(requests, [YES, YES]);
    assert!(matches!(server.reply(request), Some(LeaseReply::Held(_))));
}

#[test]
fn two_of_three_votes_are_enough_and_one_is_not() {
    let mut server = Server::start(&[2, 3, 4]);
    let taken = Some(Verdict::Taken(candidate(9, 1)));
    let differs = LeaseReply::OtherOptions(NodeId::from_u64(2));
    for (replies, expected) in [
        ([None, YES, None], LeaseReply::Unavailable),
        ([taken, None, None], LeaseReply::Unavailable),
        ([taken, YES, taken], LeaseReply::Taken(process(9))),
        ([Some(Verdict::OtherOptions), None, None], differs),
        ([None, YES, YES], LeaseReply::Held(Instant::ZERO + LENGTH * 7 / 8)),
    ] {
        let request = server.acquire();
        let asked = server.take_requests(Kind::Acquire);
        server.answer(asked, replies);
        assert_eq!(server.reply(request), Some(expected));
    }

    let request = server.ask(&LeaseCall::Holder(name()));
    assert_eq!(server.reply(request), Some(LeaseReply::Taken(server.solo.other())));
}

#[test]
fn a_second_request_shares_the_votes_of_the_first() {
    let mut server = Server::start(&[2, 3, 4]);
    let requests = [server.acquire(), server.acquire()];
    let asked = server.take_requests(Kind::Acquire);
    server.answer(asked, [YES, YES, None]);

    for request in requests {
        assert!(matches!(server.reply(request), Some(LeaseReply::Held(_))));
    }
    assert_eq!(server.take_requests(Kind::Release), [], "no vote is given back");
}

#[test]
fn released_votes_do_not_count_for_the_next_request() {
    let mut server = Server::start(&[2, 3, 4]);
    let first = server.acquire();
    let asked = server.take_requests(Kind::Acquire);

    server.ask(&LeaseCall::Release(name(), server.solo.other()));
    assert_eq!(server.reply(first), Some(LeaseReply::Unavailable));

    // The votes for the first request arrive only after the second has begun.
    let second = server.acquire();
    server.answer(asked, [YES, YES, YES]);
    assert_eq!(server.reply(second), None);
}

#[test]
fn the_votes_of_a_killed_holder_are_released_when_its_time_expires() {
    // Each row has the second at which the holder is killed, and that at which its votes are
    // released.
    for (killed_at, released_at) in [(1, 1), (6, 7)] {
        let mut server = Server::start(&[2, 3, 4]);
        server.acquire();
        let asked = server.take_requests(Kind::Acquire);
        server.answer(asked, [YES, YES, YES]);

        server.solo.advance(Duration::from_secs(killed_at));
        let target = server.solo.other().into();
        let reason = ExitReason::Killed;
        server.solo.signal(Signal::Down { number: server.monitors[0], target, reason, tag: 0 });
        server.solo.run();

        while server.take_requests(Kind::Release).len() != 3 {
            assert!(server.solo.now() < at(released_at));
            server.solo.advance(Duration::from_millis(100));
        }
        assert_eq!(server.solo.now(), at(released_at));
    }
}

#[test]
#[ignore = "long tier"]
fn the_leases_of_a_node_are_limited_as_documented() {
    let mut server = Server::start(&[1]);
    server.solo.advance(LENGTH);
    for number in 0..=MAX_LEASES {
        let name = ProcessName::new(&format!("{number:05}")).unwrap();
        let request = server.ask(&LeaseCall::Acquire(name, server.solo.other()));
        let reply = server.reply(request).unwrap();
        // Acquired at second 8, a lease is usable for 7/8 of its length.
        let held = LeaseReply::Held(at(15));
        assert_eq!(reply, if number < MAX_LEASES { held } else { LeaseReply::Full });
        server.solo.take_effects();
    }
}
