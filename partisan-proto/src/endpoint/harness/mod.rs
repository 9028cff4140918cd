//! A fuzzing harness: connected nodes that run the application's code.

mod honest;
mod hostile;
mod run;
mod step;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::any::TypeId;
use core::fmt;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;

use self::run::Run;
use self::step::{Operation, Step};
use super::network::{MakeManager, Network};
use super::{EndpointOptions, StartError};
use crate::membership::Manager;
use crate::node::NodeOptions;
use crate::processes::Actor;
use crate::processes::behaviour::{Protocol, ServerRef, SupervisorProcess};
use crate::processes::description::{Description, Meaning, Payload};
use crate::services::startup::Service;
use crate::types::{CommandError, ConfigError, ExitReason, ProcessName};
use crate::wire::{ControlMessage, Custom};

/// A fuzzing harness: two nodes that run the application's actors or manager over a hostile
/// network. The fuzzer's input decides what happens:
///
/// - Clients send messages, calls and exit signals to the actors, as raw bytes or typed values.
/// - The network delays, cuts and corrupts connections, and forges frames and manager messages.
/// - Nodes restart, leave, join and remove each other.
///
/// That finds input which makes your code panic. To check an application's invariants, use
/// [`Harness::honest`].
///
/// Panics are not caught, so that the fuzzer sees them. The same input gives the same run.
/// [`Harness::describe`] lists its steps, and [`Harness::shrink`] removes those that a failure does
/// not need.
///
/// ```
/// use partisan_proto::ProcessName;
/// use partisan_proto::endpoint::Harness;
/// use partisan_proto::processes::{Actor, ActorContext, Input};
///
/// #[derive(Debug)]
/// struct Echo;
///
/// impl Actor for Echo {
///     fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
///         if let Input::Request { reply_to, payload } = input {
///             cx.reply(reply_to, Ok(payload));
///         }
///     }
/// }
///
/// fn fuzz(data: &[u8]) {
///     let harness = Harness::new().actor(ProcessName::new("echo").unwrap(), || Echo);
///     harness.run(data).unwrap();
/// }
/// # fuzz(b"any bytes");
/// ```
///
/// The nodes connect before the input is read, because a fuzzer would never produce a valid
/// handshake. For the same reason, calls and casts are generated as values of the server's types.
/// Replies are not fed back into later calls, so a client never presents a token that it was given.
///
/// The harness has no tokio runtime, so `tokio::time::sleep` and other tokio timers panic in it. Use `cx.sleep` and the
/// other timers of `AsyncContext`. It does not start keyed servers.
///
/// To write your own harness, use the `Arbitrary` implementations of `Event`, `Command` and `wire::Frame`. Settings and
/// `NodeOptions` do not implement it.
#[derive(Default)]
#[doc(alias = "fuzzing")]
pub struct Harness {
    programs: Vec<Program>,
    services: Vec<Service>,
    options: Option<Box<ChangeOptions>>,
    manager: Option<MakeManager>,
    custom: Option<Generator<ControlMessage>>,
    is_honest: bool,
}

type ChangeOptions = dyn Fn(usize, &mut EndpointOptions);
/// Generates a message from the fuzzer's input.
type Generator<T = Bytes> = fn(&mut Unstructured<'_>) -> Option<T>;

/// An actor that runs on each node.
struct Program {
    name: ProcessName,
    create: Box<dyn Fn() -> Box<dyn Actor>>,
    /// Whether the actor is a supervisor, whose child is meant to get the typed messages.
    is_supervised_server: bool,
    description: Description,
    message: Generator,
    call: Generator,
}

/// Why a [`Harness`] could not set up its nodes. It does not depend on the input, unless
/// [honest](Harness::honest) nodes do not recover from their faults.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HarnessError {
    /// A node did not start.
    #[error("a node did not start: {0}")]
    Start(#[from] StartError),
    /// A node refused an actor, a service or the join.
    #[error("a node refused an actor, a service or the join: {0}")]
    Refused(#[from] CommandError),
    /// The join opened no session.
    #[error("the nodes did not connect; check that their manager and their tags allow it")]
    NotConnected,
    /// An actor of an [honest](Harness::honest) node did not start.
    #[error(
        "`{name}` did not start, so nothing tests it; check its `init` and its children: {reason}"
    )]
    #[non_exhaustive]
    NotStarted {
        /// The name under which it was added.
        name: ProcessName,
        /// Why it exited.
        reason: ExitReason,
    },
}

impl Harness {
    /// A harness for two nodes of a full mesh, without actors.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets only those things happen that can happen among honest nodes, so that an application can
    /// check its invariants. The same input decodes differently in this mode.
    ///
    /// - There are three nodes with two clients each. Nodes 1 and 2 join node 0.
    /// - No frame is damaged or forged, and a [server](Harness::server) gets only values of its types.
    /// - Connections stall and break, and partitions isolate a node. Clients exit. Nodes crash, shut down
    ///   gracefully, leave, and remove each other. Time passes by up to half an hour at once.
    /// - An actor that cannot start fails the run with [`HarnessError::NotStarted`]. That is any
    ///   abnormal exit in the first 15 s. One that exits later is
    ///   spawned again after the next wait.
    /// - At the end, all nodes have their actors, and have been joined for 15 s without a fault. A node
    ///   is restarted if nothing else brings an actor back. Only an actor that soon exits by itself may be missing.
    ///
    /// A restart loses the state of a node's actors. Before half of the shutdowns, the servers are asked to stop,
    /// so that an unsupervised one runs `terminate` even if it does not trap exits.
    #[must_use]
    pub const fn honest(mut self) -> Self {
        self.is_honest = true;
        self
    }

    /// Runs an actor under this name on each node. It gets messages and calls of arbitrary bytes.
    #[must_use]
    pub fn actor<A: Actor + 'static>(
        self,
        name: ProcessName,
        create: impl Fn() -> A + 'static,
    ) -> Self {
        self.program(name, create, Description::default(), generate_bytes, generate_bytes)
    }

    /// Like [`Harness::actor`], for a server of protocol `P`, or for a supervisor whose child is
    /// such a server with this name. Most calls and casts are well-formed values.
    ///
    /// A supervisor has the name itself, unless a descendant claims it with `ChildSpec::name` in the first
    /// few seconds. The nodes are then set up a second time.
    ///
    /// For an `#[interface]` trait, add `#[derive(Arbitrary)]` below that attribute. The arguments of its methods must
    /// implement `Arbitrary`, or be `Bytes`, alone or in an `Option` or a `Vec`.
    #[must_use]
    pub fn server<P: Protocol, A: Actor + 'static>(
        self,
        name: ProcessName,
        create: impl Fn() -> A + 'static,
    ) -> Self
    where
        P::Call: for<'a> Arbitrary<'a>,
        P::Cast: for<'a> Arbitrary<'a>,
    {
        let cast: Generator = |data| ServerRef::<P>::write_cast(&data.arbitrary().ok()?).ok();
        let call: Generator = |data| ServerRef::<P>::write_call(&data.arbitrary().ok()?).ok();
        let mut harness = self.program(name, create, Description::of_protocol::<P>(), cast, call);
        if let Some(program) = harness.programs.last_mut() {
            program.is_supervised_server = TypeId::of::<A>() == TypeId::of::<SupervisorProcess>();
        }
        harness
    }

    /// Starts a cluster service on each node, before its actors and again after each restart. Call
    /// this once for each service that the actors use. [`Service::Topics`] includes
    /// [`Service::Groups`]. An input keeps its steps, because no client addresses a service.
    ///
    /// To list the voters of [`Service::Leases`], use the names `node0@memory`, `node1@memory` and,
    /// among [honest](Harness::honest) nodes, `node2@memory`.
    #[must_use]
    pub fn service(mut self, service: Service) -> Self {
        if matches!(service, Service::Topics) {
            self.services.push(Service::Groups);
        }
        self.services.push(service);
        self
    }

    /// Changes the options of the node with this number before each start.
    #[must_use]
    pub fn options(mut self, change: impl Fn(usize, &mut EndpointOptions) + 'static) -> Self {
        self.options = Some(Box::new(change));
        self
    }

    /// Runs all nodes with a membership manager of the application.
    #[must_use]
    pub fn manager(
        mut self,
        create: impl Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError> + 'static,
    ) -> Self {
        self.manager = Some(MakeManager(Rc::new(create)));
        self
    }

    /// Lets the network forge messages of this type for a custom manager or strategy, unless
    /// the nodes are [honest](Harness::honest).
    #[must_use]
    pub fn forging<T: Custom + for<'a> Arbitrary<'a>>(mut self) -> Self {
        self.custom = Some(|data| ControlMessage::custom::<T>(&data.arbitrary().ok()?).ok());
        self
    }

    /// Connects new nodes, runs the steps that the input encodes, and resumes all paused
    /// sockets. Returns the network, so that the application can check its invariants.
    ///
    /// # Errors
    /// [`HarnessError`].
    pub fn run(&self, input: &[u8]) -> Result<Network, HarnessError> {
        let mut run = Run::start(self)?;
        self.decode(input).into_iter().try_for_each(|(_, step)| run.perform(step))?;
        run.finish()
    }

    /// Lists the steps of an input, one on each line, with the values of typed calls and casts. It runs no
    /// node, so it also works for an input that panics.
    #[must_use]
    pub fn describe(&self, input: &[u8]) -> String {
        self.decode(input)
            .iter()
            .zip(1..)
            .map(|((_, step), number)| format!("{number}. {step}\n"))
            .collect()
    }

    /// Removes steps from a failing input for as long as `is_failing` still holds.
    /// Returns the shorter input, whose few steps [`Harness::describe`] can list. A random input of 1,000 bytes has
    /// well over a hundred steps, of which usually fewer than ten remain.
    ///
    /// `is_failing` typically calls [`Harness::run`] within `catch_unwind`, or checks the network
    /// that it returns. If the code may have several bugs, let it compare the panic's message, or the
    /// result may show another one.
    #[must_use]
    pub fn shrink(&self, input: &[u8], mut is_failing: impl FnMut(&[u8]) -> bool) -> Vec<u8> {
        let mut best = input.to_vec();
        // As in delta debugging, remove runs of `count` steps, and halve that count.
        let mut count = self.decode(input).len();
        while count > 0 {
            let size_before = best.len();
            let mut first = 0;
            while let Some(candidate) = self.without_steps(&best, first, count) {
                if is_failing(&candidate) {
                    best = candidate;
                } else {
                    first += count;
                }
            }

            // The removal of one step may have made an earlier one unnecessary.
            if count > 1 || best.len() == size_before {
                count /= 2;
            }
        }
        best
    }

    /// The input without up to `count` steps from `first` on, or `None` if it has no such step.
    fn without_steps(&self, input: &[u8], first: usize, count: usize) -> Option<Vec<u8>> {
        let steps = self.decode(input);
        let offset = |index: usize| steps.get(index).map(|(offset, _)| *offset);
        let end = offset(first + count).unwrap_or(input.len());
        Some([&input[..offset(first)?], &input[end..]].concat())
    }

    /// The steps of an input, each with the offset of its first byte.
    fn decode(&self, input: &[u8]) -> Vec<(usize, Step<'_>)> {
        if self.is_honest { honest::decode(self, input) } else { hostile::decode(self, input) }
    }

    /// Adds an actor to test, with the generators of its messages and calls.
    fn program<A: Actor + 'static>(
        mut self,
        name: ProcessName,
        create: impl Fn() -> A + 'static,
        description: Description,
        message: Generator,
        call: Generator,
    ) -> Self {
        let create = Box::new(move || Box::new(create()) as _);
        self.programs.push(Program {
            name,
            create,
            is_supervised_server: false,
            description,
            message,
            call,
        });
        self
    }

    fn configure(&self, node: usize, options: &mut EndpointOptions) {
        options.host.catch = |code| {
            code();
            Ok(())
        };
        if let Some(change) = &self.options {
            change(node, options);
        }
    }
}

impl fmt::Debug for Harness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.programs.iter().map(|program| &program.name).collect();
        f.debug_struct("Harness").field("programs", &names).finish_non_exhaustive()
    }
}

impl Program {
    const fn generator(&self, operation: &Operation) -> Generator {
        match operation {
            Operation::Call(_) => self.call,
            Operation::Send | Operation::Exit(_) => self.message,
        }
    }

    /// The value of a payload, or its bytes if it has no known type.
    fn show(&self, payload: Payload<'_>) -> String {
        let Meaning { value, decoder, .. } = self.description.meanings(payload)[0];
        decoder
            .and_then(|it| it.decode(value))
            .unwrap_or_else(|| format!("b\"{}\"", value.escape_ascii()))
    }
}

fn generate_bytes(data: &mut Unstructured<'_>) -> Option<Bytes> {
    let length = data.arbitrary::<u8>().ok()?;
    data.bytes(data.len().min(length.into())).ok().map(Bytes::copy_from_slice)
}
