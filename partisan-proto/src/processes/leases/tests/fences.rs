//! Tests of fencing numbers. Tests on whole nodes are in the service simulator.

use alloc::vec;
use alloc::vec::Vec;

use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::leases::fences::{Answer, Question, write_question};
use crate::processes::leases::highest::{Highest, Memory};
use crate::processes::leases::*;
use crate::processes::{Effect, Mail, Order, Solo};
use crate::types::{Bounded, CallError, Incarnation, Serial, read_whole, write_whole};
use crate::wire::LeaseMessage;

const LENGTH: Duration = Duration::from_secs(8);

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

fn recalled(voters: usize, memories: &[Memory]) -> Option<u64> {
    let mut highest = Highest::default();
    highest.recall(server(1), voters, memories);
    highest.get()
}

#[test]
fn a_voter_needs_so_many_others_that_each_majority_includes_one() {
    let (kept, lost) = (Memory::Kept, Memory::Lost(server(2)));
    assert_eq!(recalled(3, &[kept(7)]), None);
    assert_eq!(recalled(3, &[kept(7), kept(9)]), Some(9));
    assert_eq!(recalled(5, &[kept(7), kept(9), lost]), None);
    assert_eq!(recalled(5, &[kept(7), kept(9), kept(8), lost]), Some(9));
}

#[test]
fn a_majority_without_numbers_begins_above_its_incarnations() {
    assert_eq!(recalled(1, &[]), Some(100));
    assert_eq!(recalled(3, &[Memory::Lost(server(2)), Memory::Kept(900)]), Some(900));
    let mut first = Highest::default();
    first.recall(server(1), 3, &[Memory::Lost(server(2))]);
    assert_eq!(recalled(3, &[first.memory(server(1), server(2))]), Some(200), "it took part");
    assert_eq!(recalled(3, &[first.memory(server(1), server(3))]), None);
}

/// The only voter, with a lease for [`Solo::other`].
struct Voter(Solo<ServerProcess<LeaseServer>>, Vec<(u64, u64)>);

impl Voter {
    fn start(stored: Option<u64>) -> Self {
        let options = LeaseOptions { voters: vec![NodeId::from_u64(1)], length: LENGTH };
        let store = Server::Function(NodeId::from_u64(1), name());
        let mut solo =
            Solo::start(ServerProcess::new(LeaseServer::new(options).with_store(store, stored)));
        solo.advance(LENGTH);
        let call = LeaseCall::Acquire(name(), solo.other());
        solo.request(ServerRef::<LeaseServer>::write_call(&call).unwrap());
        Self(solo, Vec::new())
    }

    fn ask(&mut self, holder: ProcessId) {
        self.0.message(FenceRequest { name: name(), holder, reply_to: self.0.other() }.write());
    }

    /// Lets time pass. Returns the replies, and notes the calls to the store.
    fn replies(&mut self, span: Duration) -> Vec<Option<u64>> {
        self.0.advance(span);
        let mut replies = Vec::new();
        for effect in self.0.take_effects() {
            match effect {
                Effect::Send(send) => replies.extend(FenceRequest::read_reply(&send.payload)),
                Effect::Act(ProcessAct::Call { number, payload, .. }) => {
                    self.1.push((number, read_whole(&payload).unwrap()));
                }
                _ => {}
            }
        }
        replies
    }

    /// Answers the call to the store. Returns the number that it stores.
    fn store(&mut self, result: Result<(), CallError>) -> u64 {
        let (number, stored) = self.1.pop().unwrap();
        self.0.signal(Signal::Answer { number, result: result.map(|()| "".into()) });
        stored
    }
}

#[test]
fn a_number_is_given_only_to_the_holder_and_only_when_it_is_stored() {
    let mut voter = Voter::start(Some(500));
    voter.ask(server(9));
    voter.ask(voter.0.other());
    assert_eq!(voter.replies(LENGTH / 4), [None]);
    assert_eq!(voter.store(Ok(())), 756);
    let [Some(first @ 501..756)] = voter.replies(LENGTH / 8)[..] else { panic!() };
    voter.ask(voter.0.other());
    assert_eq!(voter.replies(Duration::ZERO), [Some(first + 1)]);
}

#[test]
fn a_voter_confirms_a_number_only_for_the_process_that_has_its_vote() {
    let mut voter = Voter::start(Some(500));
    voter.replies(Duration::ZERO);
    let question = Question::Raise(7, vec![(name(), server(2)), (name(), voter.0.other())]);
    let content = Bounded::from_first(write_question(&question));
    let message = LeaseMessage { round: u64::MAX, is_answer: false, content };
    let mail = Mail { messages: vec![(server(2).node, message)], ..Mail::default() };
    // The first act of a lease server asks for mail.
    voter.0.signal(Signal::Timer { number: 1, payload: write_whole(&mail).unwrap() });
    voter.0.run();
    let answer = voter.0.take_effects().into_iter().find_map(|effect| {
        let Effect::Act(ProcessAct::SendAt { payload, .. }) = effect else { return None };
        let Ok(Order::Send(_, message)) = read_whole(&payload) else { return None };
        read_whole::<Answer>(&message.content).ok()
    });
    assert_eq!(answer, Some(Answer::Raised(500, vec![false, true])));
}

#[test]
fn a_store_that_fails_gives_no_number_and_is_tried_again() {
    let mut voter = Voter::start(None);
    voter.replies(Duration::ZERO);
    voter.store(Err(CallError::Timeout));
    voter.ask(voter.0.other());
    assert_eq!(voter.replies(LENGTH * 5 / 8), [None]);
    assert_eq!(voter.1.len(), 1);
}

#[test]
fn the_last_number_is_never_passed() {
    let mut voter = Voter::start(Some(MAX_FENCE));
    voter.replies(Duration::ZERO);
    voter.store(Ok(()));
    voter.ask(voter.0.other());
    assert_eq!(voter.replies(LENGTH * 5 / 8), [None]);
}

/// Other nodes read these bytes.
#[test]
fn questions_and_answers_about_numbers_keep_their_encoding() {
    assert_eq!(write_question(&Question::Recall(server(1)))[..], [4, 0, 1, 100, 1]);
    let raise = write_question(&Question::Raise(7, vec![(name(), server(1))]));
    assert_eq!(raise[..], [4, 1, 7, 1, 1, b'w', 1, 100, 1]);
    assert!(read_whole::<rounds::Question>(&raise).is_err(), "no question about votes");
    let memories = [Memory::Lost(server(1)), Memory::Kept(5), Memory::Founded(6)];
    let answers =
        (Answer::Unavailable, memories.map(Answer::Recalled), Answer::Raised(7, vec![true]));
    let golden = [0, 1, 0, 1, 100, 1, 1, 1, 5, 1, 2, 6, 2, 7, 1, 1];
    assert_eq!(write_whole(&answers).unwrap()[..], golden);
}
