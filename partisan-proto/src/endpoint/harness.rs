//! A fuzzing harness: two connected nodes that run the application's code.

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::fmt;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;

use super::network::{MakeManager, Network};
use super::{Endpoint, EndpointOptions, StartError};
use crate::interface::{Command, Contact, Server, SpawnOptions};
use crate::membership::Manager;
use crate::node::NodeOptions;
use crate::processes::Actor;
use crate::processes::behaviour::{Protocol, ServerRef};
use crate::types::{
    CommandError, ConfigError, Duration, ExitReason, Instant, ProcessId, ProcessName, Target,
};
use crate::wire::{ControlMessage, Custom, Frame};

/// The harness ignores the rest of an input after this many steps.
const MAX_STEPS: usize = 200;
/// The maximum number of turns per wait, because actors may keep each other busy forever.
const MAX_TURNS: usize = 200;
/// How long the nodes may take to connect, and to quiesce at the end of a run.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// A fuzzing harness: two nodes that run the application's actors or manager over a hostile
/// network. The fuzzer's input decides what happens:
///
/// - Clients send messages, calls and exit signals to the actors, as raw bytes or typed values.
/// - The network delays, cuts and corrupts connections, and forges frames and manager messages.
/// - Nodes restart, leave, join and remove each other.
///
/// Panics are not caught, so that the fuzzer sees them. The same input gives the same run.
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
#[derive(Default)]
#[doc(alias = "fuzzing")]
pub struct Harness {
    programs: Vec<Program>,
    options: Option<Box<ChangeOptions>>,
    manager: Option<MakeManager>,
    custom: Option<Generator<ControlMessage>>,
}

type ChangeOptions = dyn Fn(usize, &mut EndpointOptions);
type Spawn = dyn Fn(&mut Endpoint, Instant, SpawnOptions) -> Result<ProcessId, CommandError>;
/// Generates a message from the fuzzer's input.
type Generator<T = Bytes> = fn(&mut Unstructured<'_>) -> Option<T>;

/// An actor that runs on both nodes.
struct Program {
    name: ProcessName,
    spawn: Box<Spawn>,
    message: Generator,
    call: Generator,
}

/// Why a [`Harness`] could not set up its nodes. It does not depend on the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HarnessError {
    /// A node did not start.
    #[error("a node did not start: {0}")]
    Start(#[from] StartError),
    /// A node refused an actor or the join.
    #[error("a node refused an actor or the join: {0}")]
    Refused(#[from] CommandError),
    /// The join opened no session.
    #[error("the nodes did not connect; check that their manager and their tags allow it")]
    NotConnected,
}

/// One step of a run. Only one in five is a fault, so that most requests arrive.
#[derive(Debug, Arbitrary)]
enum Step {
    /// Advances the time by this many milliseconds.
    Wait(u16),
    /// The nodes take one turn.
    Turn,
    /// A client sends a message to a program on one of the nodes.
    Send(ClientAction),
    /// A client calls a program, with a timeout in milliseconds.
    Call(ClientAction, u8),
    Fault(Fault),
}

/// In each variant, the first `bool` selects a node, and a `u8` after it one of its sockets.
#[derive(Debug, Arbitrary)]
enum Fault {
    Exit(ClientAction, ExitReason),
    /// Pauses (`true`) or resumes delivery to a socket.
    Clog(bool, u8, bool),
    Cut(bool, u8),
    /// Overwrites one byte in flight: its offset, then the new value.
    Damage(bool, u8, u16, u8),
    Forge(bool, u8, Box<Frame>),
    /// Injects a forged message for a custom manager.
    ForgeCustom(bool),
    Restart(bool),
    Join(bool),
    Leave(bool),
    Remove(bool),
}

/// The client of one node addresses a program on the same node or on the other one.
#[derive(Clone, Copy, Debug, Arbitrary)]
struct ClientAction {
    from: bool,
    to: bool,
    program: u8,
    /// Selects the kind of payload. Three in four are typed, and the rest are raw bytes.
    typed: u8,
}

impl Harness {
    /// A harness for two nodes of a full mesh, without actors.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs an actor under this name on both nodes. It gets messages and calls of arbitrary bytes.
    #[must_use]
    pub fn actor<A: Actor + 'static>(
        self,
        name: ProcessName,
        create: impl Fn() -> A + 'static,
    ) -> Self {
        self.program(name, create, generate_bytes, generate_bytes)
    }

    /// Like [`Harness::actor`], for a server of protocol `P`, or for a supervisor whose child is
    /// such a server with this name. Most calls and casts are well-formed values.
    ///
    /// For an `#[interface]` trait, add `#[derive(Arbitrary)]` below that attribute.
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
        self.program(name, create, cast, call)
    }

    /// Changes the options of node 0 and of node 1 before each start.
    #[must_use]
    pub fn options(mut self, change: impl Fn(usize, &mut EndpointOptions) + 'static) -> Self {
        self.options = Some(Box::new(change));
        self
    }

    /// Runs both nodes with a membership manager of the application.
    #[must_use]
    pub fn manager(
        mut self,
        create: impl Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError> + 'static,
    ) -> Self {
        self.manager = Some(MakeManager(Rc::new(create)));
        self
    }

    /// Lets the network forge messages of this type for a custom manager or strategy.
    #[must_use]
    pub fn forging<T: Custom + for<'a> Arbitrary<'a>>(mut self) -> Self {
        self.custom = Some(|data| ControlMessage::custom::<T>(&data.arbitrary().ok()?).ok());
        self
    }

    /// Connects two new nodes, runs the steps that the input encodes, and resumes all paused
    /// sockets. Returns the network, so that the application can check its invariants.
    ///
    /// # Errors
    /// [`HarnessError`].
    pub fn run(&self, input: &[u8]) -> Result<Network, HarnessError> {
        let mut network = Network::default();
        network.manager = self.manager.clone();
        let mut clients = Vec::new();
        for node in 0..2 {
            network.start(|options| self.configure(node, options))?;
            clients.push(self.spawn_all(&mut network, node)?);
        }

        let now = network.now();
        network[1].join(now, Contact::at(Network::address(0)))?;
        network.run_at_most(SETTLE_TIME, MAX_TURNS);
        if network[0].node().routes().peer(network[1].id()).is_none() {
            return Err(HarnessError::NotConnected);
        }

        let mut run = Run { harness: self, network, clients, data: Unstructured::new(input) };
        for _ in 0..MAX_STEPS {
            let step = (!run.data.is_empty()).then(|| run.data.arbitrary());
            let Some(Ok(step)) = step else { break };
            run.step(step)?;
        }

        run.network.resume_all();
        run.network.run_at_most(SETTLE_TIME, MAX_TURNS);
        Ok(run.network)
    }

    /// Adds an actor to test, with the generators of its messages and calls.
    fn program<A: Actor + 'static>(
        mut self,
        name: ProcessName,
        create: impl Fn() -> A + 'static,
        message: Generator,
        call: Generator,
    ) -> Self {
        let spawn = move |node: &mut Endpoint, now, options| node.spawn(now, create(), options);
        self.programs.push(Program { name, spawn: Box::new(spawn), message, call });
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

    /// Spawns the programs of a node that has just started. Returns its client.
    fn spawn_all(&self, network: &mut Network, node: usize) -> Result<ProcessId, CommandError> {
        let now = network.now();
        for Program { name, spawn, .. } in &self.programs {
            let options = SpawnOptions { name: Some(name.clone()), ..SpawnOptions::default() };
            spawn(&mut network[node], now, options)?;
        }
        network[node].attach(now, SpawnOptions { trap_exit: true, ..SpawnOptions::default() })
    }
}

impl fmt::Debug for Harness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.programs.iter().map(|program| &program.name).collect();
        f.debug_struct("Harness").field("programs", &names).finish_non_exhaustive()
    }
}

/// One run of a harness.
struct Run<'a> {
    harness: &'a Harness,
    network: Network,
    /// The process on each node that sends and calls.
    clients: Vec<ProcessId>,
    data: Unstructured<'a>,
}

impl Run<'_> {
    fn step(&mut self, step: Step) -> Result<(), HarnessError> {
        match step {
            Step::Wait(span) => {
                self.network.run_at_most(Duration::from_millis(span.into()), MAX_TURNS);
            }
            Step::Turn => _ = self.network.step(),
            Step::Send(request) => self.request(request, Operation::Send),
            Step::Call(request, timeout) => self.request(request, Operation::Call(timeout)),
            Step::Fault(fault) => self.inject_fault(fault)?,
        }
        Ok(())
    }

    fn inject_fault(&mut self, fault: Fault) -> Result<(), HarnessError> {
        let now = self.network.now();
        let network = &mut self.network;
        // A fault names one of the two nodes by a `bool`.
        let other = |node: bool| usize::from(!node);

        match fault {
            Fault::Exit(request, reason) => self.request(request, Operation::Exit(reason)),
            Fault::Clog(node, socket, on) => network.set_paused(node.into(), socket, on),
            Fault::Cut(node, socket) => network.cut(node.into(), socket),
            Fault::Damage(node, socket, at, byte) => network.damage(node.into(), socket, at, byte),
            Fault::Forge(node, socket, frame) => network.forge(node.into(), socket, &frame),
            Fault::ForgeCustom(node) => {
                if let Some(message) =
                    self.harness.custom.and_then(|generate| generate(&mut self.data))
                {
                    network.forge_control(node.into(), message);
                }
            }

            Fault::Restart(node) => {
                let node = usize::from(node);
                let harness = self.harness;
                network.restart(node, |options| harness.configure(node, options))?;
                self.clients[node] = harness.spawn_all(network, node)?;
            }
            Fault::Join(node) => {
                let contact = Contact::at(Network::address(other(node)));
                network[node.into()].command(now, Command::Join(contact));
            }
            Fault::Leave(node) => _ = network[node.into()].command(now, Command::Leave),
            Fault::Remove(node) => {
                let command = Command::Remove(network[other(node)].id());
                network[node.into()].command(now, command);
            }
        }
        Ok(())
    }

    /// Sends a generated message, call or exit signal from a client to one of the programs.
    fn request(&mut self, request: ClientAction, operation: Operation) {
        let programs = &self.harness.programs;
        let Some(place) = usize::from(request.program).checked_rem(programs.len()) else { return };
        let Program { name, message, call, .. } = &programs[place];

        let generate = match operation {
            // One payload in four is arbitrary bytes instead of a typed value.
            _ if request.typed % 4 == 3 => generate_bytes,
            Operation::Call(_) => *call,
            Operation::Send | Operation::Exit(_) => *message,
        };
        let Some(payload) = generate(&mut self.data) else { return };

        let target = Target::Name(self.network[request.to.into()].id(), name.clone());
        let from = usize::from(request.from);
        let now = self.network.now();
        // Ignore errors, because a forged signal may have killed the client or its lane may be
        // full.
        _ = self.network[from].act(now, self.clients[from], |cx| match operation {
            Operation::Send => cx.send(&target, payload),
            Operation::Call(timeout) => {
                let timeout = Duration::from_millis(timeout.into());
                cx.call(Server::Process(target), payload, Some(timeout));
            }
            Operation::Exit(reason) => cx.exit(target, reason),
        });
    }
}

enum Operation {
    Send,
    Call(u8),
    Exit(ExitReason),
}

fn generate_bytes(data: &mut Unstructured<'_>) -> Option<Bytes> {
    let length = data.arbitrary::<u8>().ok()?;
    data.bytes(data.len().min(length.into())).ok().map(Bytes::copy_from_slice)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::processes::{ActorContext, Input};
    use crate::types::Random;

    struct Division;

    impl Protocol for Division {
        type Call = (u8, Option<bool>);
        type Reply = u8;
        type Cast = u8;
    }

    /// If its flag is set, panics on certain typed calls from a remote node.
    #[derive(Debug)]
    struct Divider(bool);

    impl Actor for Divider {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            let Input::Request { reply_to, payload } = input else { return };
            let is_remote = reply_to.caller().node != cx.me().node;
            let mut calls = (0..64).map(|n| ServerRef::<Division>::write_call(&(n, Some(true))));
            let is_trigger = calls.any(|call| call.as_ref() == Ok(&payload));
            assert!(!(self.0 && is_remote && is_trigger), "the planted panic");
            cx.reply(reply_to, Ok(payload));
        }
    }

    fn harness(is_faulty: bool) -> Harness {
        let name = ProcessName::new("divider").unwrap();
        Harness::new().server::<Division, _>(name, move || Divider(is_faulty))
    }

    fn input(seed: u8) -> Vec<u8> {
        let mut random = Random::fork(&[seed; 32], "input");
        (0..300).map(|_| random.below(256) as u8).collect()
    }

    #[test]
    fn random_inputs_reach_a_panic_in_a_handler() {
        let panics = |seed| catch_unwind(AssertUnwindSafe(|| harness(true).run(&input(seed))));
        let seed = (0..=255).find(|seed| panics(*seed).is_err()).expect("an input finds it");
        assert!(harness(false).run(&input(seed)).is_ok(), "the panic is the handler's");
    }

    #[test]
    fn the_same_input_gives_the_same_run() {
        for seed in 0..5 {
            let [a, b] = [(); 2].map(|()| harness(false).run(&input(seed)).unwrap());
            assert_eq!(a[0].node().fingerprint(), b[0].node().fingerprint());
        }
    }

    #[test]
    fn nodes_that_cannot_connect_are_an_error() {
        let apart = |node: usize, options: &mut EndpointOptions| {
            options.config.cluster = ["a", "b"][node].parse().unwrap();
        };
        let outcome = Harness::new().options(apart).run(&[]);
        assert_eq!(outcome.err(), Some(HarnessError::NotConnected));
    }
}
