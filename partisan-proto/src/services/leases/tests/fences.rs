//! Tests of fencing tokens. Tests on whole nodes are in the service simulator.

use alloc::vec;
use alloc::vec::Vec;

use super::options;
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::{Effect, Mail, Order, Solo};
use crate::services::leases::fences::{Answer, Question, write_question};
use crate::services::leases::highest::{HighestToken, TokenReport};
use crate::services::leases::peers::Peers;
use crate::services::leases::rounds::{self, Subject};
use crate::services::leases::votes::Verdict;
use crate::services::leases::*;
use crate::types::{Bounded, CallError, Duration, Incarnation, Serial, read_whole, write_whole};
use crate::wire::LeaseMessage;

const LENGTH: Duration = Duration::from_secs(8);

/// The lease server of a node. Its incarnation, a lower bound for its tokens, is 100 times
/// `number`.
fn server(number: u64) -> ProcessId {
    ProcessId {
        node: NodeId::from_u64(number),
        birth: Incarnation(number * 100),
        serial: Serial(1),
    }
}

fn name() -> ProcessName {
    ProcessName::new("w").unwrap()
}

/// Lets server 1 recover its highest token from the reports of the servers 2, 3 and so on.
fn recover(options: LeaseOptions, reports: &[TokenReport]) -> HighestToken {
    let reports: Vec<_> = (2..).map(NodeId::from_u64).zip(reports.iter().copied()).collect();
    let mut highest = HighestToken::default();
    highest.recover(server(1), &Peers::new(options), &reports);
    highest
}

/// The token that server 1 recovers if the nodes 1 to `voters` are the voters.
fn recovered_token(voters: u64, reports: &[TokenReport]) -> Option<u64> {
    recover(options(&Vec::from_iter(1..=voters)), reports).get()
}

#[test]
fn a_voter_needs_enough_others_to_intersect_every_majority() {
    let kept = TokenReport::Kept;
    let lost = |number| TokenReport::Lost(server(number));

    // It needs the tokens of two others among three voters, and of three among five.
    assert_eq!(recovered_token(3, &[kept(700)]), None);
    assert_eq!(recovered_token(3, &[kept(700), kept(900)]), Some(900));
    assert_eq!(recovered_token(5, &[kept(700), kept(900), lost(4)]), None);
    assert_eq!(recovered_token(5, &[kept(700), kept(900), kept(800), lost(5)]), Some(900));
}

#[test]
fn a_majority_without_tokens_starts_above_its_incarnations() {
    assert_eq!(recovered_token(1, &[]), Some(100));
    assert_eq!(
        recovered_token(3, &[TokenReport::Lost(server(2)), TokenReport::Kept(900)]),
        Some(900)
    );

    // Server 1 has started anew together with server 2, so its report suffices only for that one.
    let first = recover(three_voters(), &[TokenReport::Lost(server(2))]);
    assert_eq!(
        recovered_token(3, &[first.report(server(1), server(2))]),
        Some(200),
        "it took part"
    );
    assert_eq!(recovered_token(3, &[first.report(server(1), server(3))]), None);
}

#[test]
fn new_voters_start_above_the_token_of_the_previous_ones() {
    let both = || options(&[1, 2, 6]).previous(options(&[3, 4, 5]));
    let kept = TokenReport::Kept;
    let lost = TokenReport::Lost(server(2));

    // The reports come from the new voter 2, and from the previous voters 3 and 4.
    assert_eq!(recover(both(), &[lost, kept(700)]).get(), None);
    assert_eq!(recover(both(), &[lost, kept(700), kept(900)]).get(), Some(900));
}

#[test]
fn a_token_that_is_older_than_the_wall_clock_is_not_used() {
    // The wall clock is the incarnation of server 1, which is 100.
    assert_eq!(recovered_token(3, &[TokenReport::Kept(7), TokenReport::Kept(9)]), Some(100));

    for (stored, expected) in [(7, 100), (700, 700)] {
        let store = Server::Function(NodeId::from_u64(1), name());
        let mut highest = HighestToken::with_store(store, Some(stored));
        highest.start(Instant::ZERO, server(1));
        assert_eq!(highest.get(), Some(expected));
    }
}

fn three_voters() -> LeaseOptions {
    options(&[1, 2, 3])
}

/// A voter that has run for a lease. It has no peers, so it cannot recover its token.
fn one_of_three() -> Solo<ServerProcess<LeaseServer>> {
    let mut solo = Solo::start(ServerProcess::new(LeaseServer::new(three_voters())));
    solo.advance(LENGTH);
    solo
}

fn sent_answer(solo: &mut Solo<ServerProcess<LeaseServer>>) -> Option<Answer> {
    solo.run();
    solo.take_effects().into_iter().find_map(|effect| {
        let Effect::Act(ProcessAct::SendAt { payload, .. }) = effect else { return None };
        let Ok(Order::Send(_, message)) = read_whole(&payload) else { return None };
        read_whole::<Answer>(&message.content).ok()
    })
}

/// The only voter, with a lease for [`Solo::other`].
struct Voter {
    solo: Solo<ServerProcess<LeaseServer>>,
    /// The pending calls to the token store: the number of each call, and the token to persist.
    writes: Vec<(u64, u64)>,
}

impl Voter {
    fn start(stored: Option<u64>) -> Self {
        let options = options(&[1]);
        let store = Server::Function(NodeId::from_u64(1), name());
        let mut solo =
            Solo::start(ServerProcess::new(LeaseServer::new(options).with_store(store, stored)));
        solo.advance(LENGTH);
        let call = LeaseCall::Acquire(name(), solo.other());
        solo.request(ServerRef::<LeaseServer>::write_call(&call).unwrap());
        Self { solo, writes: Vec::new() }
    }

    /// Requests a fencing token for `holder`.
    fn ask(&mut self, holder: ProcessId) {
        self.solo
            .message(FenceRequest { name: name(), holder, reply_to: self.solo.other() }.write());
    }

    /// Advances time by `span`. Returns the replies, and records the calls to the store.
    fn replies(&mut self, span: Duration) -> Vec<Option<u64>> {
        self.solo.advance(span);
        let mut replies = Vec::new();
        for effect in self.solo.take_effects() {
            match effect {
                Effect::Send(send) => replies.extend(FenceRequest::read_reply(&send.payload)),
                Effect::Act(ProcessAct::Call { number, payload, .. }) => {
                    self.writes.push((number, read_whole(&payload).unwrap()));
                }
                _ => {}
            }
        }
        replies
    }

    /// Completes the pending call to the store. Returns the token that it was to persist.
    fn store(&mut self, result: Result<(), CallError>) -> u64 {
        let (number, stored) = self.writes.pop().unwrap();
        self.solo.signal(Signal::Answer { number, result: result.map(|()| "".into()) });
        stored
    }
}

#[test]
fn a_token_is_issued_only_to_the_holder_and_only_once_it_is_persisted() {
    let mut voter = Voter::start(Some(500));

    // The first request names a process without the lease, and is refused. The second waits.
    voter.ask(server(9));
    voter.ask(voter.solo.other());
    assert_eq!(voter.replies(LENGTH / 4), [None]);

    // The voter reserves a block of 256 tokens above the stored one.
    assert_eq!(voter.store(Ok(())), 756);
    let [Some(first @ 501..756)] = voter.replies(LENGTH / 8)[..] else { panic!() };

    voter.ask(voter.solo.other());
    assert_eq!(voter.replies(Duration::ZERO), [Some(first + 1)]);
}

#[test]
fn a_voter_confirms_a_token_only_for_the_process_that_has_its_vote() {
    let mut voter = Voter::start(Some(500));
    voter.replies(Duration::ZERO);

    let question = Question::Raise(7, vec![(name(), server(2)), (name(), voter.solo.other())]);
    let content = Bounded::from_first(write_question(&question));
    assert!(read_whole::<rounds::Question>(&content).is_err(), "no question about votes");
    let message = LeaseMessage { round: u64::MAX, is_answer: false, content };
    let mail = Mail { messages: vec![(server(2).node, message)], ..Mail::default() };
    // Mail arrives as timer 1, because the first act of a lease server is to ask for it.
    voter.solo.signal(Signal::Timer { number: 1, payload: write_whole(&mail).unwrap() });
    assert_eq!(sent_answer(&mut voter.solo), Some(Answer::Raised(500, vec![false, true])));
}

#[test]
fn a_failed_write_issues_no_token_and_is_retried() {
    let mut voter = Voter::start(None);
    voter.replies(Duration::ZERO);

    voter.store(Err(CallError::Timeout));
    voter.ask(voter.solo.other());
    assert_eq!(voter.replies(LENGTH * 5 / 8), [None]);
    assert_eq!(voter.writes.len(), 1);
}

#[test]
fn the_maximum_token_is_never_exceeded() {
    let mut voter = Voter::start(Some(MAX_FENCE));
    voter.replies(Duration::ZERO);
    voter.store(Ok(()));

    voter.ask(voter.solo.other());
    assert_eq!(voter.replies(LENGTH * 5 / 8), [None]);
}

#[test]
fn a_voter_without_its_token_votes_but_confirms_no_token() {
    let mut solo = one_of_three();
    let subjects = vec![Subject { name: name(), process: server(2).serial, attempt: 0 }];
    let incarnation = server(2).birth;
    let vote = rounds::Question {
        kind: rounds::Kind::Acquire,
        options: three_voters(),
        incarnation,
        subjects,
    };
    let raise = Question::Raise(0, vec![(name(), server(2))]);
    let message = |round, content| {
        let content = Bounded::from_first(content);
        (server(2).node, LeaseMessage { round, is_answer: false, content })
    };

    let messages =
        vec![message(1, write_whole(&vote).unwrap()), message(u64::MAX, write_question(&raise))];
    let mail = Mail { messages, ..Mail::default() };
    solo.signal(Signal::Timer { number: 1, payload: write_whole(&mail).unwrap() });
    solo.run();
    let answers = Vec::from_iter(solo.take_effects().into_iter().filter_map(|effect| {
        let Effect::Act(ProcessAct::SendAt { payload, .. }) = effect else { return None };
        let Ok(Order::Send(_, message)) = read_whole(&payload) else { return None };
        Some((message.round, message.content)).filter(|_| message.is_answer)
    }));
    let answer_in = |round| &answers.iter().find(|it| it.0 == round).unwrap().1;
    assert_eq!(read_whole(answer_in(1)), Ok(vec![Verdict::Yes]));
    assert_eq!(read_whole(answer_in(u64::MAX)), Ok(Answer::Unavailable));
}

#[test]
fn a_holder_whose_token_is_not_confirmed_requests_votes_immediately() {
    let mut server = super::Server::start(&[1, 2, 3]);
    server.solo.advance(LENGTH);
    server.acquire();

    // With its own vote, one more wins the lease.
    let asked = server.take_requests(rounds::Kind::Acquire);
    server.answer(asked, [super::YES, None]);
    server.solo.advance(Duration::from_millis(1));
    assert_eq!(server.take_requests(rounds::Kind::Renew), []);

    let holder = server.solo.other();
    server.solo.message(FenceRequest { name: super::name(), holder, reply_to: holder }.write());
    // Neither of the other voters confirms the token.
    server.note_effects();
    for request in core::mem::take(&mut server.token_requests) {
        server.answer(vec![request], [None]);
    }
    server.solo.advance(Duration::from_millis(1));
    assert_eq!(server.take_requests(rounds::Kind::Renew).len(), 2);
}
