//! Starts the nodes of a harness, and performs the steps of one input.

mod settle;

use alloc::vec;
use alloc::vec::Vec;

use super::step::{Client, Operation, Step};
use super::{Harness, HarnessError, honest, hostile};
use crate::endpoint::{EndpointEvent, Network};
use crate::interface::{Command, Contact, Server, SpawnOptions};
use crate::processes::behaviour::supervisor::ChildError;
use crate::processes::behaviour::{Report, SystemRequest};
use crate::types::{CommandError, Duration, ExitReason, ProcessId, Target};

/// The maximum number of turns per wait, because actors may keep each other busy forever. Honest nodes get
/// as many for each instant.
const MAX_TURNS: usize = 200;
/// How long the nodes may take to connect, and to quiesce at the end of a run.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);
/// How long a graceful shutdown may take before the node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the restart of an honest node takes. Without stored state, its incarnation comes from the clock.
const RESTART_TIME: Duration = Duration::from_millis(10);

/// One run of a harness.
pub(super) struct Run<'a> {
    harness: &'a Harness,
    network: Network,
    /// For each program, whether it leaves its name to a descendant.
    is_unnamed: Vec<bool>,
    /// For each program, whether its last actor handles system requests.
    is_behavior: Vec<bool>,
    nodes: Vec<Processes>,
    /// The pairs of a node and a program that were running before the first step.
    lasting: Vec<(usize, usize)>,
}

/// The processes that the harness has spawned on one node.
struct Processes {
    programs: Vec<ProcessId>,
    clients: Vec<ProcessId>,
}

impl<'a> Run<'a> {
    pub(super) fn start(harness: &'a Harness) -> Result<Self, HarnessError> {
        // Only its start shows which names a supervision tree needs.
        let count = harness.programs.len();
        let mut run = Self::connect(harness, vec![false; count])?;
        let is_unnamed =
            Vec::from_iter((0..count).map(|program| run.has_taken_childs_name(program)));
        if is_unnamed.contains(&true) {
            drop(run);
            run = Self::connect(harness, is_unnamed)?;
        }

        if harness.is_honest {
            run.check_start()?;
        } else if !run.is_connected(0, 1) {
            return Err(HarnessError::NotConnected);
        }
        Ok(run)
    }

    pub(super) fn perform(&mut self, step: Step<'_>) -> Result<(), HarnessError> {
        let now = self.network.now();
        let network = &mut self.network;
        match step {
            Step::Wait(span) => {
                self.wait(span);
                if self.harness.is_honest {
                    self.respawn_exited();
                }
            }
            Step::Turn => _ = network.step(),
            Step::Request { client, node, program, operation, payload } => {
                let target = Target::Name(network[node].id(), program.name.clone());
                let process = self.nodes[client.node].clients[client.number];
                // Ignore errors, because a signal may have killed the client or its lane may be full.
                _ = network[client.node].act(now, process, |cx| match operation {
                    Operation::Send => cx.send(&target, payload),
                    Operation::Call(timeout) => {
                        _ = cx.call(Server::Process(target), payload, Some(timeout))
                    }
                    Operation::Exit(reason) => cx.exit(target, reason),
                });
            }
            Step::EndClient(Client { node, number }, reason) => {
                network[node].end(now, self.nodes[node].clients[number], reason);
                if let Ok(client) = self.attach_client(node) {
                    self.nodes[node].clients[number] = client;
                }
            }

            Step::Pause(node, socket) => network.set_paused(node, socket, true),
            Step::Resume(node, socket) => network.set_paused(node, socket, false),
            Step::Cut(node, socket) => network.cut(node, socket),
            Step::Isolate(node) => network.isolate(node),
            Step::Heal => network.resume_all(),
            Step::Damage(node, socket, at, byte) => network.damage(node, socket, at, byte),
            Step::Forge(node, socket, frame) => network.forge(node, socket, &frame),
            Step::ForgeCustom(node, message) => network.forge_control(node, message),

            Step::Crash(node) => self.restart(node)?,
            Step::Stop(node) => self.stop(node)?,
            Step::StopServersFirst(node) => {
                self.stop_servers(node);
                self.stop(node)?;
            }
            Step::Join(node, other) => self.join(node, other),
            Step::Leave(node) => _ = network[node].command(now, Command::Leave),
            Step::Remove(node, other) => {
                let command = Command::Remove(network[other].id());
                network[node].command(now, command);
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Network, HarnessError> {
        self.network.resume_all();
        self.wait(SETTLE_TIME);
        if self.harness.is_honest {
            self.settle()?;
        }
        Ok(self.network)
    }

    fn connect(harness: &'a Harness, is_unnamed: Vec<bool>) -> Result<Self, HarnessError> {
        let mut run = Self {
            harness,
            network: Network::default(),
            is_unnamed,
            is_behavior: vec![false; harness.programs.len()],
            nodes: Vec::new(),
            lasting: Vec::new(),
        };
        run.network.manager = harness.manager.clone();
        let count = if harness.is_honest { honest::NODES } else { hostile::NODES };
        for node in 0..count {
            run.network.start(|options| harness.configure(node, options))?;
            let processes = run.spawn_all(node)?;
            run.nodes.push(processes);
        }

        let now = run.network.now();
        for node in 1..count {
            run.network[node].join(now, Contact::at(Network::address(0)))?;
        }
        run.wait(if harness.is_honest { settle::QUIET_TIME } else { SETTLE_TIME });
        Ok(run)
    }

    /// Whether a supervisor has failed to start, because it had the name of one of its descendants.
    fn has_taken_childs_name(&self, program: usize) -> bool {
        self.nodes.iter().enumerate().any(|(node, processes)| {
            let process = processes.programs[program];
            let is_conflict = |report: &Report| match report {
                Report::ChildNotStarted { error: ChildError::NameTaken { holder, .. }, .. } => {
                    *holder == process
                }
                _ => false,
            };
            let mut events = self.network.peek_events(node).iter();
            !self.network[node].is_alive(process.serial)
                && events.any(
                    |it| matches!(it, EndpointEvent::Report { report, .. } if is_conflict(report)),
                )
        })
    }

    fn wait(&mut self, span: Duration) {
        if !self.harness.is_honest {
            return self.network.run_at_most(span, MAX_TURNS);
        }
        let until = self.network.now() + span;
        while self.network.now() < until {
            self.network.run_until(until.min(self.network.now() + SECOND), MAX_TURNS);
            // A client that never reads would apply backpressure to its servers for good.
            for (node, processes) in self.nodes.iter().enumerate() {
                for client in &processes.clients {
                    while self.network[node].receive(*client).is_some() {}
                }
            }
        }
    }

    /// Stops the servers as an application does before it exits. They run `terminate` even if they trap no exits.
    fn stop_servers(&mut self, node: usize) {
        let request = SystemRequest::Stop(ExitReason::Shutdown).write().unwrap_or_default();
        for program in (0..self.is_behavior.len()).rev() {
            if self.is_behavior[program] {
                let Processes { programs, clients } = &self.nodes[node];
                let server = Server::Process(programs[program].into());
                let now = self.network.now();
                _ = self.network[node]
                    .act(now, clients[0], |cx| cx.call(server, request.clone(), None));
                self.network.step();
            }
        }
    }

    fn stop(&mut self, node: usize) -> Result<(), HarnessError> {
        let now = self.network.now();
        self.network[node].stop(now);
        while !self.network[node].is_stopped() && self.network.now() < now + STOP_TIMEOUT {
            self.wait(SECOND);
        }
        self.restart(node)
    }

    fn restart(&mut self, node: usize) -> Result<(), HarnessError> {
        let harness = self.harness;
        if harness.is_honest {
            let turns = 0;
            self.network.run_at_most(RESTART_TIME, turns);
        }
        self.network.restart(node, |options| harness.configure(node, options))?;
        self.nodes[node] = self.spawn_all(node)?;
        if harness.is_honest {
            self.join(node, usize::from(node == 0));
        }
        Ok(())
    }

    fn join(&mut self, node: usize, other: usize) {
        let now = self.network.now();
        self.network[node].command(now, Command::Join(Contact::at(Network::address(other))));
    }

    fn is_connected(&self, node: usize, other: usize) -> bool {
        self.network[node].node().routes().peer(self.network[other].id()).is_some()
    }

    fn spawn_all(&mut self, node: usize) -> Result<Processes, CommandError> {
        let now = self.network.now();
        let endpoint = &mut self.network[node];
        for service in &self.harness.services {
            // The roster or an earlier service may have brought this one along.
            if endpoint.node().whereis(&service.name()).is_none() {
                endpoint.start_service(now, service.clone())?;
            }
        }

        let programs = 0..self.harness.programs.len();
        let clients = 0..if self.harness.is_honest { honest::CLIENTS_PER_NODE } else { 1 };
        Ok(Processes {
            programs: programs
                .map(|program| self.spawn(node, program))
                .collect::<Result<_, _>>()?,
            clients: clients.map(|_| self.attach_client(node)).collect::<Result<_, _>>()?,
        })
    }

    fn spawn(&mut self, node: usize, index: usize) -> Result<ProcessId, CommandError> {
        let now = self.network.now();
        let program = &self.harness.programs[index];
        let actor = (program.create)();
        self.is_behavior[index] = self.harness.is_honest && actor.describe().is_behavior();
        let name = (!self.is_unnamed[index]).then(|| program.name.clone());
        self.network[node].spawn_boxed(now, actor, SpawnOptions { name, ..SpawnOptions::default() })
    }

    fn attach_client(&mut self, node: usize) -> Result<ProcessId, CommandError> {
        let now = self.network.now();
        self.network[node].attach(now, SpawnOptions { trap_exit: true, ..SpawnOptions::default() })
    }
}
