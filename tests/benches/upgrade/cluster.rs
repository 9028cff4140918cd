//! The operator's cluster: its ports, settings and processes, and the waits between the steps.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::ValueEnum;

use crate::Outcome;
use crate::checker::Checker;
use crate::journal::{Incarnation, Reader, Side};
use crate::node::{self, Launch};

/// Only a failing run waits this long. It allows for a host that a busy machine has put on
/// probation for 30 s.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first nodes vote for leases.
const VOTERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Overlay {
    Mesh,
    Hyparview,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// A secret, with the default encryption of each build.
    Secret,
    /// No secret, and the changelog's upgrade step for such a cluster.
    Open,
}

pub(crate) struct Cluster {
    old_program: PathBuf,
    overlay: Overlay,
    security: Security,
    directory: PathBuf,
    /// For each node, a UDP socket with the number of its TCP port. It keeps a concurrent run from
    /// taking that port while the node is down.
    ports: Vec<UdpSocket>,
    /// How often each node has been started.
    starts: Vec<usize>,
    processes: BTreeMap<usize, Child>,
    journal: Reader,
    checker: Checker,
}

impl Overlay {
    pub(crate) const fn nodes(self) -> usize {
        match self {
            Self::Mesh => 4,
            Self::Hyparview => 6,
        }
    }

    const fn setting(self) -> &'static str {
        match self {
            Self::Mesh => "config.manager.pluggable = {}",
            // The smallest view that does not split. Each node has a peer that is no neighbor.
            Self::Hyparview => "config.manager.hyparview.active_size = 4",
        }
    }
}

impl Cluster {
    /// Runs `steps` on a cluster whose nodes have not started yet. A failure keeps its files.
    pub(crate) fn run(
        old_program: &Path,
        overlay: Overlay,
        security: Security,
        nodes: usize,
        steps: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let directory = tempfile::Builder::new().prefix("partisan-upgrade-").tempdir()?;
        let mut cluster = Self {
            old_program: old_program.to_owned(),
            overlay,
            security,
            directory: directory.path().to_owned(),
            ports: reserve_ports(nodes)?,
            starts: vec![0; nodes],
            processes: BTreeMap::new(),
            journal: Reader::create(&directory.path().join("journal"))?,
            checker: Checker::default(),
        };
        let outcome = steps(&mut cluster);
        drop(cluster);
        outcome.map_err(|error| {
            let kept = directory.keep();
            format!("{error}\nThe journal and the logs are in {}", kept.display()).into()
        })
    }

    pub(crate) fn start(&mut self, node: usize, side: Side) -> Outcome {
        let incarnation = Incarnation { node, restarts: self.starts[node], side };
        let launch = Launch {
            incarnation,
            nodes: self.ports.len(),
            journal: self.directory.join("journal"),
            settings: self.settings(incarnation)?,
        };
        let program = match side {
            Side::Old => self.old_program.clone(),
            Side::New => env::current_exe()?,
        };
        let log = File::options().create(true).append(true).open(self.log_path(node))?;
        let process = Command::new(program)
            .args(["node", &serde_json::to_string(&launch)?])
            .env_clear()
            .envs(
                env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("PARTISAN_")),
            )
            .envs((self.security == Security::Open).then_some(("PARTISAN_INSECURE", "true")))
            .stdin(Stdio::piped())
            .stderr(log)
            .spawn()?;

        self.processes.insert(node, process);
        self.starts[node] += 1;
        self.checker.on_start(incarnation);
        Ok(())
    }

    /// Shuts a node down gracefully. The node itself limits how long that takes.
    pub(crate) fn stop(&mut self, node: usize) -> Outcome {
        let mut process = self.processes.remove(&node).ok_or("the node does not run")?;
        drop(process.stdin.take());
        let status = process.wait()?;
        if !status.success() {
            return Err(self.describe_exit(node, status)?.into());
        }
        self.read_journal()?;
        self.checker.on_stop(node);
        Ok(())
    }

    /// Waits until all nodes are ready. Then waits until each feature has worked between every two
    /// nodes, and each earlier item has arrived or is reported as lost.
    pub(crate) fn settle(&mut self) -> Outcome {
        self.wait_for(Checker::unready_nodes)?;
        let since = self.journal.now()?;
        self.wait_for(|checker| checker.unmet_guarantees(since))?;
        self.checker.on_settled(since);
        Ok(())
    }

    /// Waits until a join has failed because of the nodes' versions, and returns its error.
    pub(crate) fn await_refusal(&mut self) -> Outcome<String> {
        self.wait_for(|checker| {
            let is_decided = checker.refusal().is_some() || checker.has_traffic();
            Vec::from_iter((!is_decided).then(|| "no join has failed for its version".to_owned()))
        })?;
        Ok(self.checker.refusal().ok_or("the nodes have accepted each other")?.to_owned())
    }

    pub(crate) const fn checker(&self) -> &Checker {
        &self.checker
    }

    pub(crate) fn read_log(&self, node: usize) -> Outcome<String> {
        Ok(fs::read_to_string(self.log_path(node))?)
    }

    /// Follows the journal until `list_unmet` returns nothing.
    fn wait_for(&mut self, list_unmet: impl Fn(&Checker) -> Vec<String>) -> Outcome {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.read_journal()?;
            self.check_processes()?;
            let unmet = list_unmet(&self.checker);
            if unmet.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("after {TIMEOUT:?}:\n  {}", unmet.join("\n  ")).into());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn read_journal(&mut self) -> Outcome {
        let end = self.journal.now()?;
        while let Some((position, author, record)) = self.journal.read(end)? {
            self.checker.on_record(position, author, record)?;
        }
        Ok(())
    }

    fn check_processes(&mut self) -> Outcome {
        for (&node, process) in &mut self.processes {
            if let Some(status) = process.try_wait()? {
                return Err(self.describe_exit(node, status)?.into());
            }
        }
        Ok(())
    }

    fn describe_exit(&self, node: usize, status: process::ExitStatus) -> Outcome<String> {
        let log = self.read_log(node)?;
        Ok(format!("n{node} has ended with {status}: {}", log.lines().last().unwrap_or_default()))
    }

    fn settings(&self, Incarnation { node, restarts, .. }: Incarnation) -> Outcome<String> {
        let voters = Vec::from_iter((0..VOTERS.min(self.ports.len())).map(node::name));
        let state_dir = serde_json::to_string(&self.directory.join(format!("n{node}")))?;
        let mut lines = vec![
            format!("listen = ['{}']", self.ports[node].local_addr()?),
            format!("state_dir = {state_dir}"),
            format!("config.cluster = 'upgrade-{}'", process::id()),
            format!("leases.voters = {voters:?}"),
            // Each start of a voter takes this long.
            "leases.length = '4s'".into(),
            self.overlay.setting().into(),
            "config.broadcast.handlers.mirror.store = 'application'".into(),
        ];
        if self.security == Security::Secret {
            lines.push("config.secret = 'the secret of the rolling upgrade'".into());
        }
        // A restarted node has no contacts but those that the other build has stored.
        if node > 0 && restarts == 0 {
            lines.push(format!("join = ['{}']", self.ports[0].local_addr()?));
        }
        Ok(lines.join("\n"))
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.directory.join(format!("n{node}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            _ = process.kill();
            _ = process.wait();
        }
    }
}

/// The ports lie below the ephemeral range, because any dial could take an ephemeral port while its
/// node is down.
fn reserve_ports(count: usize) -> Outcome<Vec<UdpSocket>> {
    let reserve = |port: u16| {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok().then_some(socket)
    };
    let ports = Vec::from_iter((24_000..32_000).filter_map(reserve).take(count));
    if ports.len() < count { Err("too few loopback ports are free".into()) } else { Ok(ports) }
}
