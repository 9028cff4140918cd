//! One call to any member of a group: its attempts, and its deadline.

use alloc::vec::Vec;

use bytes::Bytes;

use super::open_calls::OpenCall;
use super::{Group, OpenCalls};
use crate::interface::Lane;
use crate::processes::behaviour::ServerRef;
use crate::services::groups::{
    Choice, GroupServer, MemberProtocol, MemberReply, MemberRequest, Policy,
};
use crate::types::planted::Bug;
use crate::types::{
    CallError, ChannelId, CommandError, Duration, ExitReason, Failure, Instant, NodeId, ProcessId,
    Target, read_whole,
};

/// The state of a call that an [`AnyMember`](super::AnyMember) has begun; for drivers.
///
/// It asks the local group server for a member, calls that member, and repeats both until it has an
/// outcome. For each step, the driver calls [`set_time`](Self::set_time), makes the call that
/// [`write`](Self::write) returns, and passes the result to [`on_answer`](Self::on_answer).
#[derive(Debug)]
pub struct AnyCall {
    choice: Choice,
    payload: Bytes,
    channel: ChannelId,
    step: Step,
    /// The last time that the driver has told.
    now: Instant,
    time_left: Duration,
    /// `None` until the driver first tells the time.
    deadline: Option<Instant>,
    /// The error of the last attempt. No attempt so far has run.
    last_error: Option<CallError>,
    /// The node's counts, if the call is balanced.
    open_calls: Option<OpenCalls>,
    /// Makes the current attempt count in them.
    open: Option<OpenCall>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Choose,
    Call(ProcessId),
    Fail,
}

impl AnyCall {
    pub(super) fn new(group: &Group, policy: Policy, payload: Bytes, timeout: Duration) -> Self {
        Self {
            choice: Choice { group: group.name().clone(), policy, tried: Vec::new(), overloads: 0 },
            payload,
            channel: group.channel(),
            step: Step::Choose,
            now: Instant::ZERO,
            time_left: timeout,
            deadline: None,
            last_error: None,
            open_calls: None,
            open: None,
        }
    }

    /// Gives a balanced call the counts of its node.
    pub fn count_in(&mut self, open_calls: &OpenCalls) {
        self.open_calls = (self.choice.policy == Policy::Balanced).then(|| open_calls.clone());
    }

    /// Tells the call the current time. The timeout counts from the first such time.
    pub fn set_time(&mut self, now: Instant) {
        self.now = now;
        self.time_left = self.deadline.get_or_insert(now + self.time_left).since(now);
        // Another attempt could only time out, which would leave it unknown whether it has run.
        if self.time_left.is_zero() && self.last_error.is_some() {
            self.step = Step::Fail;
        }
    }

    /// Chooses the next member directly in the group server's state, if that needs no wait. This
    /// saves the call to that server.
    pub fn choose_in(&mut self, server: &mut GroupServer) {
        if self.step == Step::Choose
            && let Some(reply) = server.choose(&self.choice)
        {
            self.step = self.on_chosen(&reply);
        }
    }

    /// Returns the call that the node `me` must make next: its server, its payload and its timeout.
    ///
    /// # Errors
    /// The outcome, if no member or no time is left.
    pub fn write(&self, me: NodeId) -> Result<(Target, Bytes, Duration), CallError> {
        match self.step {
            Step::Choose => {
                let request = MemberRequest::Choose(self.choice.clone()).into();
                let payload = ServerRef::<MemberProtocol>::write_call(&request)
                    .expect("names and identifiers serialize");
                Ok((GroupServer::on(me).target().clone(), payload, self.time_left))
            }
            Step::Call(member) => Ok((member.into(), self.payload.clone(), self.time_left)),
            Step::Fail => Err(self.last_error.clone().unwrap_or_else(|| {
                CallError::NotSent(CommandError::NoMember(self.choice.group.clone()))
            })),
        }
    }

    /// The lane of the call that [`AnyCall::write`] returns.
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self.step {
            Step::Call(_) => Lane { channel: self.channel, key: None },
            Step::Choose | Step::Fail => Lane::default(),
        }
    }

    /// Handles the answer to the last call. Returns the outcome, or `None` if another step follows.
    pub fn on_answer(
        &mut self,
        answer: Result<Bytes, CallError>,
    ) -> Option<Result<Bytes, CallError>> {
        if let (Some(open), Err(CallError::Timeout)) = (self.open.take(), &answer) {
            open.on_timeout(self.deadline.unwrap_or(Instant::ZERO));
        }

        self.step = match (self.step, answer) {
            (Step::Call(member), Err(error)) if can_try_another(&error) => {
                self.on_refusal(member, error)
            }
            // An attempt that may have run is the last one, so no later error can hide it.
            (Step::Call(_), answer) => return Some(answer),

            (_, Ok(reply)) => read_whole(&reply).map_or(Step::Fail, |reply| self.on_chosen(&reply)),
            (_, Err(CallError::Timeout)) => Step::Fail,
            (_, Err(CallError::Failed(Failure::Exited(ExitReason::Shutdown)))) => {
                return Some(Err(CallError::NotSent(CommandError::Stopping)));
            }
            (_, Err(error)) => return Some(Err(error)),
        };
        None
    }

    fn on_chosen(&mut self, reply: &MemberReply) -> Step {
        match (reply, &self.open_calls) {
            (MemberReply::Drawn(members), Some(open_calls)) => {
                Step::Call(self.open.insert(open_calls.open(self.now, *members)).member)
            }
            (MemberReply::Drawn([member, _]) | MemberReply::Picked(Some(member)), _) => {
                Step::Call(*member)
            }
            _ => Step::Fail,
        }
    }

    fn on_refusal(&mut self, member: ProcessId, error: CallError) -> Step {
        let Choice { tried, overloads, .. } = &mut self.choice;
        tried.insert(tried.partition_point(|other| *other < member), member);
        *overloads =
            overloads.saturating_add((error == CallError::Failed(Failure::Overloaded)).into());
        self.last_error = Some(error);
        if self.choice.gives_up() { Step::Fail } else { Step::Choose }
    }
}

/// Whether an error proves that the call has not run, and another member might not give it.
fn can_try_another(error: &CallError) -> bool {
    use CommandError::{NotSupported, PayloadTooLarge, ReservedChannel, Stopping, UnknownChannel};
    match error {
        CallError::NotSent(
            NotSupported(_)
            | PayloadTooLarge { .. }
            | ReservedChannel
            | Stopping
            | UnknownChannel(_),
        )
        | CallError::CallingItself
        | CallError::TooManyCalls { .. } => false,
        // During a rolling upgrade, another member may have the caller's version of the interface.
        CallError::Failed(failure) if failure.incompatibility().is_some() => true,
        CallError::NoConnection if Bug::RetriesAfterLostConnection.is_planted() => true,
        error => !error.may_have_run(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::testing::{name, process};
    use crate::types::{ReasonBytes, write_whole};

    const ME: NodeId = NodeId::from_u64(1);
    const SECOND: Duration = Duration::from_secs(1);
    const OVERLOADED: CallError = CallError::Failed(Failure::Overloaded);

    /// A call with a timeout of three seconds, which began at time zero.
    fn begin() -> AnyCall {
        begin_with(Policy::LocalFirst)
    }

    fn begin_with(policy: Policy) -> AnyCall {
        let mut call = AnyCall::new(&Group::new("a").unwrap(), policy, Bytes::new(), 3 * SECOND);
        call.set_time(Instant::ZERO);
        call
    }

    fn choose(call: &mut AnyCall, member: Option<ProcessId>) {
        assert_eq!(call.write(ME).unwrap().0, *GroupServer::on(ME).target());
        assert_eq!(call.on_answer(Ok(write_whole(&MemberReply::Picked(member)).unwrap())), None);
    }

    /// A call whose first member has refused it.
    fn refused() -> AnyCall {
        let mut call = begin();
        choose(&mut call, Some(process(3, 1)));
        assert_eq!(call.on_answer(Err(OVERLOADED)), None);
        call
    }

    #[test]
    fn only_a_members_refusal_moves_on() {
        use CallError::{Failed, NoConnection, NotSent, Timeout, TooManyCalls};
        let thrown = |text: &str| Failure::Thrown(ReasonBytes::new(text.as_bytes()).unwrap());
        for (error, moves_on) in [
            (Failed(Failure::NoProcess), true),
            (OVERLOADED, true),
            (Failed(thrown("partisan: incompatible call: no such method")), true),
            (NotSent(CommandError::Disconnected(ME)), true),
            (NotSent(CommandError::NoSuchChannel(ME)), true),
            (Timeout, false),
            (NoConnection, false),
            (Failed(Failure::Exited(ExitReason::Shutdown)), false),
            (Failed(Failure::NotUnderstood), false),
            (Failed(thrown("no")), false),
            (NotSent(CommandError::PayloadTooLarge { bytes: 2, most: 1 }), false),
            (NotSent(CommandError::UnknownChannel(9)), false),
            (NotSent(CommandError::Stopping), false),
            (TooManyCalls { limit: 1 }, false),
        ] {
            let mut call = refused();
            choose(&mut call, Some(process(2, 1)));
            assert_eq!(call.on_answer(Err(error.clone())), (!moves_on).then_some(Err(error)));
        }
    }

    #[test]
    fn the_last_error_is_returned_when_all_members_are_tried() {
        let mut call = refused();
        choose(&mut call, Some(process(2, 1)));
        call.on_answer(Err(CallError::Failed(Failure::NoProcess)));
        assert_eq!(call.choice.tried, [process(2, 1), process(3, 1)]);
        choose(&mut call, None);
        assert_eq!(call.write(ME), Err(CallError::Failed(Failure::NoProcess)));
    }

    #[test]
    fn only_a_balanced_call_gives_up_and_only_after_three_overloads() {
        let no_process = CallError::Failed(Failure::NoProcess);
        for policy in [Policy::LocalFirst, Policy::Spread, Policy::Balanced] {
            let mut call = begin_with(policy);
            let errors =
                [OVERLOADED, no_process.clone(), no_process.clone(), OVERLOADED, OVERLOADED];
            for (serial, error) in (1..).zip(errors) {
                choose(&mut call, Some(process(2, serial)));
                assert_eq!(call.on_answer(Err(error)), None);
            }
            assert_eq!(call.write(ME).err(), (policy == Policy::Balanced).then_some(OVERLOADED));
        }
    }

    #[test]
    fn a_balanced_attempt_counts_until_it_ends_or_for_longer_if_it_times_out() {
        let members = [process(2, 1), process(3, 1)];
        let endings = [Ok(Bytes::new()), Err(OVERLOADED), Err(CallError::NoConnection)];
        for answer in endings.into_iter().chain([Err(CallError::Timeout)]) {
            let open_calls = OpenCalls::default();
            let is_counted =
                || open_calls.open(Instant::from_secs(4), members).member != members[0];
            let mut call = begin_with(Policy::Balanced);
            call.count_in(&open_calls);
            call.on_answer(Ok(write_whole(&MemberReply::Drawn(members)).unwrap()));
            assert!(is_counted());

            call.on_answer(answer.clone());
            assert_eq!(is_counted(), answer == Err(CallError::Timeout));
        }
    }

    #[test]
    fn attempts_share_one_deadline_and_none_begins_at_it() {
        let mut call = refused();
        choose(&mut call, Some(process(2, 1)));
        call.set_time(Instant::from_secs(2));
        assert_eq!(call.write(ME), Ok((process(2, 1).into(), Bytes::new(), SECOND)));
        call.set_time(Instant::from_secs(3));
        assert_eq!(call.write(ME), Err(OVERLOADED));
    }

    #[test]
    fn a_timeout_in_an_empty_group_says_that_the_call_has_not_run() {
        let no_member = CallError::NotSent(CommandError::NoMember(name("a")));
        for (mut call, error) in [(begin(), no_member), (refused(), OVERLOADED)] {
            assert_eq!(call.on_answer(Err(CallError::Timeout)), None);
            assert_eq!(call.write(ME), Err(error));
        }
    }
}
