//! Handles the requests to a supervisor.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::change::{Purpose, Step};
use super::children::{Key, Owner};
use super::spec::contain_panic;
use super::{
    Answer, Ask, Child, ChildCount, ChildError, ChildSpec, SpecError, Strategy, SupervisorEngine,
};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::{Duration, TypeOwner};

impl SupervisorEngine {
    pub(super) fn on_request(
        &mut self,
        cx: &mut ActorContext<'_>,
        caller: Caller<Answer>,
        ask: Ask,
    ) {
        let not_started = |error| Answer::Started(Err(error));
        let not_done = |error| Answer::Done(Err(error));

        // `None` means that the request has begun a change, which replies when it completes.
        let answer = match ask {
            Ask::WhichChildren => Some(Answer::Children(self.children.infos())),
            Ask::CountChildren => Some(Answer::Count(self.count())),
            Ask::StartChild { id, args } => self.add(&id, args, caller).err().map(not_started),
            Ask::RestartChild(id) => self.start_stopped(&id, caller).err().map(not_started),
            Ask::DeleteChild(id) => Some(Answer::Done(self.delete(&id))),
            Ask::TerminateChild(child) => self.terminate_child(&child, caller).err().map(not_done),
            Ask::HostChild { number, id, args } => {
                let owner = Owner { process: caller.process(), number };
                self.host(cx, owner, (&id, args), caller).err().map(not_started)
            }
            Ask::ReleaseChild { number } => {
                let owner = Owner { process: caller.process(), number };
                self.release(owner, caller).err().map(not_done)
            }
        };

        if let Some(answer) = answer {
            caller.reply_as(TypeOwner::Library, cx, &answer);
        }
    }

    fn count(&self) -> ChildCount {
        let count = self.children.count();
        ChildCount { specs: if self.is_simple() { 1 } else { count.specs }, ..count }
    }

    fn add(&mut self, id: &str, args: Vec<u8>, caller: Caller<Answer>) -> Result<(), ChildError> {
        if !self.is_simple() {
            self.check_name_free(id)?;
        }
        let key = self.children.add(self.spec_for(id)?, args, None);
        self.begin_change(Purpose::Add(caller.reply_to()), [Step::Start(key)]);
        Ok(())
    }

    /// Returns the specification for a child with this name.
    pub(super) fn spec_for(&self, id: &str) -> Result<ChildSpec, ChildError> {
        if let ([one], true) = (&self.spec.children[..], self.is_simple()) {
            return Ok(one.clone());
        }
        let known = contain_panic(|| self.spec.dynamic.as_ref().and_then(|dynamic| dynamic(id)))?;
        let spec = ChildSpec { id: id.into(), ..known.ok_or(ChildError::Unknown)? };
        let bad = |error: SpecError| ChildError::BadSpec(error.to_string());
        self.spec.check_child(&spec).map_err(bad)?;
        Ok(spec)
    }

    fn check_name_free(&self, id: &str) -> Result<(), ChildError> {
        match self.children.named(id).map(|(_, child)| (child.process, child.is_restarting())) {
            None => Ok(()),
            Some((Some(process), _)) => Err(ChildError::AlreadyStarted(process)),
            Some((None, true)) => Err(ChildError::Restarting),
            Some((None, false)) => Err(ChildError::AlreadyPresent),
        }
    }

    /// Returns the child with this name, if it is stopped.
    fn stopped_child(&self, id: &str) -> Result<Key, ChildError> {
        if self.is_simple() {
            return Err(ChildError::Nameless);
        }
        match self.children.named(id) {
            None => Err(ChildError::NotFound),
            Some((_, child)) if child.process.is_some() => Err(ChildError::Running),
            Some((_, child)) if child.is_restarting() => Err(ChildError::Restarting),
            Some((key, _)) => Ok(key),
        }
    }

    fn start_stopped(&mut self, id: &str, caller: Caller<Answer>) -> Result<(), ChildError> {
        let key = self.stopped_child(id)?;
        self.begin_change(Purpose::Again(caller.reply_to()), [Step::Start(key)]);
        Ok(())
    }

    fn delete(&mut self, id: &str) -> Result<(), ChildError> {
        let key = self.stopped_child(id)?;
        self.children.remove(key);
        Ok(())
    }

    fn terminate_child(&mut self, child: &Child, caller: Caller<Answer>) -> Result<(), ChildError> {
        let key = self.children.find(child, self.is_simple())?;
        let stop = Step::Stop([key].into());
        // The retry that this cancels would also have started the later siblings.
        let has_order = matches!(self.spec.strategy, Strategy::RestForOne | Strategy::OneForAll);
        let blocked = has_order.then(|| self.children.blocked_by(key)).filter(|it| !it.is_empty());
        let starts = blocked.map(|blocked| Step::Delay(blocked, Duration::ZERO));
        self.begin_change(Purpose::Terminate(caller.reply_to()), [stop].into_iter().chain(starts));
        Ok(())
    }
}
