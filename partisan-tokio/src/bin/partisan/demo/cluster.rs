//! The nodes of the demonstration.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use partisan_proto::interface::Snapshot;
use partisan_tokio::membership::View;
use partisan_tokio::messaging::ChannelId;
use partisan_tokio::settings::{ChannelName, ChannelOptions, Channels, Config};
use partisan_tokio::{Node, NodeId, NodeName, Settings};

use super::report::{DemoReport, NAME};
use super::{DemoError, STEP_TIMEOUT};

/// How often to check whether a file has been written.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const NAMES: [&str; 12] =
    ["ada", "ben", "cleo", "dan", "eve", "finn", "gwen", "hugo", "iris", "jack", "kira", "liam"];

/// How many lanes the channel `bulk` has.
pub(crate) const BULK_LANES: u8 = 2;

/// One node of the demonstration.
#[derive(Debug)]
pub(crate) struct Participant {
    pub(crate) short_name: &'static str,
    pub(crate) settings: Settings,
    pub(crate) node: Node,
    /// Whether the node runs and belongs to the cluster.
    pub(crate) is_running: bool,
    /// Whether the cluster still counts it as a member.
    pub(crate) member: bool,
}

/// All nodes, and the directory in which they persist their membership.
#[derive(Debug)]
pub(crate) struct DemoCluster {
    participants: Vec<Participant>,
    state_dir: StateDir,
}

/// A temporary state directory, which is removed on drop.
#[derive(Debug)]
struct StateDir(PathBuf);

impl StateDir {
    fn new() -> std::io::Result<Self> {
        let path = std::env::temp_dir().join(format!("partisan-demo-{}", std::process::id()));
        fs::create_dir(&path)?;
        Ok(Self(path))
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for StateDir {
    fn drop(&mut self) {
        // An error is ignored, because the remaining files are small.
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn config() -> Result<Config, DemoError> {
    let options = ChannelOptions::lanes(BULK_LANES);
    let channels = Channels::new([(ChannelName::new("bulk")?, options)])?;
    Ok(Config { channels, ..Config::default() })
}

impl DemoCluster {
    /// Starts the nodes. They do not know each other yet.
    pub(crate) async fn assemble(report: &mut DemoReport, count: usize) -> Result<Self, DemoError> {
        report.step(&format!("{count} nodes start")).await;
        let mut cluster = Self { participants: Vec::new(), state_dir: StateDir::new()? };
        for short_name in NAMES.into_iter().take(count) {
            let settings = Settings::new(NodeName::new(&format!("{short_name}@127.0.0.1"))?)
                .config(config()?)
                .state_dir(cluster.state_dir.path());
            let node = Node::start(settings.clone()).await?;
            report
                .print_timed(&format!("{NAME}{short_name}{NAME:#} listens at {}", address(&node)));
            cluster.participants.push(Participant {
                short_name,
                settings,
                node,
                is_running: true,
                member: true,
            });
        }

        report.print_plain(&format!(
            "channels: membership (1 connection to each peer), default (1), bulk ({BULK_LANES})"
        ));
        report.pause(600).await;
        Ok(cluster)
    }

    pub(crate) fn participants(&self) -> &[Participant] {
        &self.participants
    }

    pub(crate) fn participant(&self, number: usize) -> &Participant {
        &self.participants[number]
    }

    pub(crate) fn participant_mut(&mut self, number: usize) -> &mut Participant {
        &mut self.participants[number]
    }

    /// The nodes that run and belong to the cluster.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Participant> {
        self.participants.iter().filter(|participant| participant.is_running)
    }

    /// The running nodes, except for the given one.
    pub(crate) fn others(&self, number: usize) -> impl Iterator<Item = &Participant> {
        let id = self.participants[number].node.id();
        self.running().filter(move |participant| participant.node.id() != id)
    }

    pub(crate) fn bulk(&self) -> Result<ChannelId, DemoError> {
        let channel = self.participants[0].node.channel("bulk");
        channel.ok_or_else(|| DemoError("there is no channel `bulk`".into()))
    }

    /// Waits until the running nodes have exactly each other as members, with every lane open.
    pub(crate) async fn await_mesh(&self) -> Result<(), DemoError> {
        let mut expected: Vec<NodeId> =
            self.running().map(|participant| participant.node.id()).collect();
        expected.sort_unstable();
        for participant in self.running() {
            let waited = participant
                .node
                .wait_until(STEP_TIMEOUT, |view| is_full_mesh(view, &expected))
                .await;
            waited.map_err(|error| {
                DemoError(format!(
                    "{} is not connected to all others: {error}",
                    participant.short_name
                ))
            })?;
        }
        Ok(())
    }

    /// Waits until a node has persisted all other members, because the disk may lag the network.
    pub(crate) async fn await_stored(&self, number: usize) -> Result<(), DemoError> {
        let participant = self.participant(number);
        let file =
            self.state_dir.path().join(format!("membership-{}.state", participant.node.id()));
        let others = self.others(number).count();
        let stored = async {
            while stored_others(&file) < others {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(STEP_TIMEOUT, stored).await;
        waited.map_err(|_| {
            DemoError(format!("{} does not store its membership", participant.short_name))
        })
    }
}

/// How many other members the file contains; 0 if it does not exist.
fn stored_others(file: &Path) -> usize {
    let stored = fs::read(file).ok().and_then(|bytes| Snapshot::decode(&bytes).ok());
    let local_id = stored.as_ref().map(|snapshot| snapshot.name.id());
    let entries = stored.iter().flat_map(|snapshot| &snapshot.entries);
    entries.filter(|entry| Some(entry.node) != local_id && entry.presence.is_some()).count()
}

fn is_full_mesh(view: &View, expected: &[NodeId]) -> bool {
    let mut members: Vec<NodeId> = view.members.iter().map(|m| m.spec.id()).collect();
    members.sort_unstable();
    let mut others = expected.iter().filter(|id| **id != view.instance.node);
    members == expected && others.all(|id| view.is_fully_connected(*id))
}

/// The address at which a node listens.
pub(crate) fn address(node: &Node) -> String {
    let spec = node.spec();
    spec.addresses().first().map_or_else(String::new, ToString::to_string)
}
