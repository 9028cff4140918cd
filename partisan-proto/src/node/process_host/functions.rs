//! Serves calls to a host's processes and named functions, and remote spawn requests.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;

use bytes::Bytes;

use super::ProcessHost;
use super::life::Spawner;
use super::mailbox_map::Key;
use super::mailboxes::Entry;
use crate::interface::{Event, ProcessAct, Request, Servant};
use crate::node::Node;
use crate::node::built_in::{self, RemoteSpawn, Served, SpawnRequest, Tags};
use crate::processes::call::{Take, Turn};
use crate::processes::host::{NameRefused, catch_as_failure};
use crate::processes::{Actor, Input};
use crate::types::ordered::OrderedMap;
use crate::types::{Bounded, Failure, ProcessName, ReplyTo, Serial};

/// A function that any node can call by name. It runs on the driver's thread, so it must return
/// quickly. Slow work belongs in a process, which can reply later.
pub type Function = Box<dyn FnMut(Bytes) -> Result<Bytes, Failure> + Send>;

/// An actor factory that any node can spawn by name. It creates an actor from an argument, and
/// fails with [`Failure::NotUnderstood`] if it cannot decode the argument.
pub type Spawnable = Arc<dyn Fn(&[u8]) -> Result<Box<dyn Actor>, Failure> + Send + Sync>;

pub(super) struct Functions {
    functions: OrderedMap<ProcessName, Function>,
    spawnables: OrderedMap<ProcessName, Spawnable>,
    tags: Tags,
}

impl ProcessHost {
    /// Registers a function that any node can call. If it panics, the caller gets
    /// [`ExitReason::Panicked`](crate::ExitReason::Panicked).
    ///
    /// # Errors
    /// If the name is reserved, or another function has it.
    pub fn register_function(
        &mut self,
        name: ProcessName,
        function: Function,
    ) -> Result<(), NameRefused> {
        offer(&mut self.functions.functions, name.clone(), function)?;
        self.on_registered(Event::FunctionRegistered { name: name.as_str().into() });
        Ok(())
    }

    /// Removes a function. Returns whether there was one with this name.
    pub fn unregister_function(&mut self, name: &str) -> bool {
        self.functions.functions.remove(name).is_some()
    }

    /// Registers a program that any node can spawn here with [`built_in::SPAWN`].
    ///
    /// # Errors
    /// If the name is reserved, or another program has it.
    pub fn register_spawnable(
        &mut self,
        name: ProcessName,
        spawnable: Spawnable,
    ) -> Result<(), NameRefused> {
        offer(&mut self.functions.spawnables, name, spawnable)
    }

    /// Unregisters a program. Its processes keep running. Returns whether the name was registered.
    pub fn unregister_spawnable(&mut self, name: &str) -> bool {
        self.functions.spawnables.remove(name).is_some()
    }

    /// Sets the tags that [`built_in::TAGS`] returns. The default is the tags of the node's spec.
    pub fn set_tags(&mut self, tags: Tags) {
        self.functions.tags = tags;
    }

    /// Passes a request to its process or function. Returns the request if the driver must handle
    /// it.
    pub(super) fn serve(&mut self, node: &Node, request: Request) -> Option<Request> {
        let is_unclaimed = match &request.servant {
            Servant::Process(process) => !self.processes.contains_key(process),
            Servant::Function(name) => {
                !name.is_reserved() && !self.functions.functions.contains_key(name)
            }
        };
        if is_unclaimed && self.options.returns_unclaimed {
            return Some(request);
        }

        let Request { reply_to, servant, payload } = request;
        let result = match servant {
            Servant::Process(process) => {
                let request = Entry::Other(Input::Request { reply_to, payload });
                if self.admit_request(node, process, reply_to)
                    && self.put_if_room(Key::Process(process), request)
                {
                    self.mailboxes.queued.iter_mut().for_each(|queued| _ = queued.insert(reply_to));
                    self.on_requests_taken(process);
                    return None;
                }
                Err(Failure::Overloaded)
            }
            Servant::Function(name) if name.is_reserved() => {
                match self.serve_built_in(node, reply_to, &name, &payload) {
                    Ok(Some(answer)) => Ok(answer),
                    // The reply is sent later.
                    Ok(None) => return None,
                    Err(failure) => Err(failure),
                }
            }
            Servant::Function(name) => match self.functions.functions.get_mut(&name) {
                Some(function) => {
                    catch_as_failure(self.options.catch, || function(payload.clone()))
                }
                None => Err(Failure::NoFunction),
            },
        };

        self.queue_event(built_in::reply(reply_to, result));
        None
    }

    /// Gives the node the trace context of the call that an event makes.
    pub(super) fn pass_trace(&mut self, node: &mut Node, event: &Event) {
        let Some(parts) = node.optional.get_mut() else { return };
        parts.calls.trace = None;
        if let Event::Process { process, act } = event
            && let ProcessAct::Call { number, .. } = **act
        {
            parts.calls.trace =
                self.processes.get_mut(process).and_then(|it| it.runner.take_trace(number));
        }
    }

    /// Notifies each server process of its requests that are no longer pending.
    pub(super) fn notify_ended_requests(&mut self, node: &mut Node) {
        let Some(parts) = node.optional.get_mut() else { return };
        let Some(requests) = parts.calls.table.ended_requests() else { return };
        for ended in requests.drain(..) {
            self.mailboxes.queued.iter_mut().for_each(|queued| _ = queued.remove(&ended.request));
            if let Some(process) = self.processes.get_mut(&ended.server) {
                process.runner.callers.on_end(&ended);
            }
        }
    }

    /// Begins to keep the set of queued requests, which only a shutdown reads.
    pub(super) fn track_queued_requests(&mut self) {
        if self.mailboxes.queued.is_none() {
            let callers = self.processes.values_mut().map(|it| &mut it.runner.callers);
            self.mailboxes.queued = Some(callers.flat_map(|it| it.track_queued()).collect());
        }
    }

    /// Updates the set of queued requests, if there is one, with those that a process has dequeued.
    pub(super) fn on_requests_taken(&mut self, process: Serial) {
        if let Some(queued) = &mut self.mailboxes.queued
            && let Some(process) = self.processes.get_mut(&process)
        {
            process.runner.callers.collect_taken().iter().for_each(|it| _ = queued.remove(it));
        }
    }

    /// Whether to deliver this input to an attached process. A request is skipped if it has expired
    /// or is shed.
    pub(super) fn admits(&mut self, process: Serial, input: &Input) -> bool {
        let (Input::Request { reply_to, .. }, Some(entry)) =
            (input, self.processes.get_mut(&process))
        else {
            return true;
        };
        // A shed request gets an error reply. Any other skipped request is dropped silently.
        let (turn, _) = entry.runner.callers.take(self.now, process, reply_to, Take::First);
        self.on_requests_taken(process);
        if turn == Turn::Refuse {
            self.queue_event(built_in::reply(*reply_to, Err(Failure::Overloaded)));
        }
        matches!(turn, Turn::Begin(_))
    }

    /// Registers a new request and its caller's deadline with the server process. Returns `false`
    /// if load shedding rejects the request.
    fn admit_request(&mut self, node: &Node, process: Serial, request: ReplyTo) -> bool {
        let wait = node.optional.get().and_then(|parts| parts.calls.table.wait_of(&request));
        let server_and_wait = self.processes.get_mut(&process).zip(wait);
        server_and_wait.is_none_or(|(process, (wait, tally))| {
            process.runner.callers.admits((request, request.node == self.me.node), wait, tally)
        })
    }

    /// Runs a built-in function. Returns `None` for a spawn, whose reply is sent once the node has
    /// spawned the process.
    fn serve_built_in(
        &mut self,
        node: &Node,
        reply_to: ReplyTo,
        name: &ProcessName,
        payload: &[u8],
    ) -> Result<Option<Bytes>, Failure> {
        let waiting = |process| {
            self.mailboxes.get(Key::Process(process)).map_or(0, |it| it.admission.load().messages)
        };
        match built_in::serve(node, name, payload, &self.functions.tags, waiting)? {
            Served::Answer(answer) => Ok(Some(answer)),
            Served::Spawn(request) => self.spawn_requested(reply_to, &request).map(|()| None),
            Served::Overview => {
                let mut overview = self.overview(self.now);
                overview.warnings.extend(node.lane_concerns());
                overview.write(name.as_str()).map(Some)
            }
        }
    }

    fn spawn_requested(
        &mut self,
        reply_to: ReplyTo,
        request: &SpawnRequest,
    ) -> Result<(), Failure> {
        let spawnable = self.functions.spawnables.get(&request.spawnable);
        let spawnable = spawnable.ok_or(Failure::NoFunction)?;
        let actor = catch_as_failure(self.options.catch, || spawnable(&request.argument))?;
        let spawner = Spawner::Peer(RemoteSpawn::new(reply_to, request), request.limit());
        self.spawn_for(spawner, actor, request.options());
        Ok(())
    }
}

impl Functions {
    pub(super) fn new(node: &Node) -> Self {
        let tags = Bounded::from_first(node.spec().tags().iter().cloned());
        Self { functions: OrderedMap::new(), spawnables: OrderedMap::new(), tags }
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.functions.keys()).entries(self.spawnables.keys()).finish()
    }
}

/// Registers a function or a spawnable under a name that is neither reserved nor taken.
fn offer<T>(
    offers: &mut OrderedMap<ProcessName, T>,
    name: ProcessName,
    offer: T,
) -> Result<(), NameRefused> {
    if name.is_reserved() {
        return Err(NameRefused::Reserved);
    }
    if offers.contains_key(&name) {
        return Err(NameRefused::InUse);
    }
    offers.insert(name, offer);
    Ok(())
}
