//! `partisan ctl`: sends a request to a running node.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use partisan_tokio::SettingsFile;
use partisan_tokio::program::requests::{Reply, Request};

use crate::arguments::{CtlArguments, CtlCommand};
use crate::failure::Failure;
use crate::output::print;
use crate::table::{caveat, render};

/// How long to wait for a reply, in addition to the `--wait` time of a join.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the request and prints the reply.
pub(crate) async fn ask(arguments: CtlArguments) -> Result<(), Failure> {
    let from_environment =
        || std::env::var_os("PARTISAN_CONTROL").filter(|path| !path.is_empty()).map(Into::into);
    let Some(socket) = arguments.control.or_else(from_environment) else {
        let advice = "use --control SOCKET, or set PARTISAN_CONTROL";
        return Err(Failure::usage(format!("no control socket given; {advice}")));
    };
    let socket = SettingsFile::full_path(&socket);
    let socket = socket.map_err(|error| Failure::usage(error.to_string()))?;

    let command = arguments.command;
    let request = command.request();
    let wait = if let CtlCommand::Join { wait, .. } = command { wait } else { Duration::ZERO };
    let exchange = async {
        let mut connection = Connection::open(&socket, &request).await?;
        let raw_reply = connection.next().await?;
        Ok::<_, Failure>((connection, raw_reply))
    };
    let outcome = tokio::time::timeout(wait + REPLY_TIMEOUT, exchange).await;
    let (connection, raw_reply) = outcome.map_err(|_| {
        Failure::no_reply(format!(
            "the node at {} does not answer in time; is it stopped?",
            socket.display()
        ))
    })??;
    let (mut raw_reply, mut reply) = raw_reply
        .ok_or_else(|| Failure::no_reply("the node closed the connection without replying"))?;

    if let Some(caveat) = caveat(&reply) {
        let _ = writeln!(std::io::stderr(), "{caveat}");
    }

    // `--json` prints the raw line, so encode it again if the reply was changed here.
    if command.filter(&mut reply) || explain_unknown_command(&mut reply) {
        raw_reply = serde_json::to_string(&reply).unwrap_or(raw_reply) + "\n";
    }

    let needs_ready = matches!(command, CtlCommand::Health { ready: true });
    let problem = problem(&reply, needs_ready);
    if request == Request::Monitor && problem.is_none() {
        return watch(connection, &reply, arguments.json).await;
    }

    if arguments.json {
        print(&raw_reply)?;
    } else if problem.is_none() {
        print(&render(&reply))?;
    }
    problem.map_or(Ok(()), |text| Err(Failure::refused(text)))
}

/// Turns the parse error of an older node that lacks this command into advice to upgrade. Returns
/// whether it changed the reply.
fn explain_unknown_command(reply: &mut Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    let rest = text.strip_prefix("that is no request: unknown variant `");
    let Some((command, _)) = rest.and_then(|rest| rest.split_once('`')) else { return false };
    *text = format!("the node runs an earlier release, which has no `{command}`; upgrade it");
    true
}

/// The error to report for a reply, if it is an error or a failed health check.
fn problem(reply: &Reply, needs_ready: bool) -> Option<String> {
    match reply {
        Reply::Error(text) => Some(text.clone()),
        Reply::Health(health) => {
            let (is_passing, check_name) = match needs_ready {
                true => (health.ready, "ready"),
                false => (health.healthy, "healthy"),
            };
            let why = || health.problem.clone().unwrap_or_default();
            (!is_passing).then(|| format!("the node is not {check_name}: {}", why()))
        }
        _ => None,
    }
}

/// Prints events until the node stops or the reader closes standard output.
async fn watch(mut connection: Connection, first: &Reply, json: bool) -> Result<(), Failure> {
    // The confirmation goes to standard error, so that standard output contains only events.
    let _ = std::io::stderr().write_all(render(first).as_bytes());
    while let Some((line, reply)) = connection.next().await? {
        let text = if json { line } else { render(&reply) };
        if !print(&text)? {
            return Ok(());
        }
    }
    Err(Failure::no_reply("the node has stopped"))
}

impl CtlCommand {
    /// The control socket request for this command.
    pub(crate) fn request(&self) -> Request {
        match self.clone() {
            Self::Members(_) => Request::Members,
            Self::Roster { .. } => Request::Roster,
            Self::Connections => Request::Connections,
            Self::Peers => Request::Peers,
            Self::Counters => Request::Counters,
            Self::Join { address, wait } => {
                let address = address.to_string();
                let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
                Request::Join { address, wait_ms }
            }
            Self::Joins => Request::Joins,
            Self::Leave => Request::Leave,
            Self::Drain { node, undo } => Request::Drain { node, undo },
            Self::Remove { node } => Request::Remove { node },
            Self::Send { node, channel, text } => {
                Request::Send { node, channel, text: text.join(" ") }
            }
            Self::Neighbors => Request::Neighbors,
            Self::Views => Request::Views,
            Self::Tree { root } => Request::Tree { root },
            Self::Broadcast { text } => Request::Broadcast { text: text.join(" ") },
            Self::Processes { node } => Request::Processes { node },
            Self::Overview { node } => Request::Overview { node },
            Self::Shards { key } => Request::Shards { key },
            Self::Whereis { node, name } => Request::Whereis { node, name },
            Self::Calls => Request::Calls,
            Self::Tags { set, remove } => Request::Tags { set, remove },
            Self::Health { .. } => Request::Health,
            Self::Log { level } => Request::Log { level },
            Self::Monitor => Request::Monitor,
            Self::Partitions => Request::Partitions,
            Self::Partition { ttl, duration } => {
                let for_ms =
                    duration.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
                Request::Partition { ttl, for_ms }
            }
            Self::Resolve { id } => Request::Resolve { id },
            Self::Shutdown => Request::Shutdown,
            Self::Retire => Request::Retire,
        }
    }
}

/// A connection to a node's control socket, on which a request has been sent.
#[cfg(unix)]
struct Connection {
    reader: tokio::io::BufReader<tokio::net::UnixStream>,
}

#[cfg(unix)]
impl Connection {
    async fn open(socket: &Path, request: &Request) -> Result<Self, Failure> {
        use tokio::io::AsyncWriteExt;

        let no_reply = |error: std::io::Error| {
            Failure::no_reply(format!(
                "no node answers at {}: {error}; start one with --control {}",
                socket.display(),
                socket.display()
            ))
        };

        let path = partisan_tokio::program::SocketPath::new(socket).map_err(no_reply)?;
        let mut stream = tokio::net::UnixStream::connect(path.get()).await.map_err(no_reply)?;

        let mut line = serde_json::to_string(request)
            .map_err(|error| Failure::failed(format!("cannot write the request: {error}")))?;
        line.push('\n');
        stream.write_all(line.as_bytes()).await.map_err(no_reply)?;
        Ok(Self { reader: tokio::io::BufReader::new(stream) })
    }

    /// Reads the next reply, and returns both the raw line and the parsed value. Returns `None`
    /// once the node has closed the connection.
    async fn next(&mut self) -> Result<Option<(String, Reply)>, Failure> {
        use tokio::io::AsyncBufReadExt;

        let mut line = String::new();
        let read = self.reader.read_line(&mut line).await;
        let read =
            read.map_err(|error| Failure::no_reply(format!("cannot read the reply: {error}")));
        if read? == 0 {
            return Ok(None);
        }
        let reply = serde_json::from_str(&line).map_err(|error| {
            Failure::no_reply(format!("the reply is not a valid control message: {error}"))
        })?;
        Ok(Some((line, reply)))
    }
}

#[cfg(not(unix))]
struct Connection;

#[cfg(not(unix))]
impl Connection {
    async fn open(_: &Path, _: &Request) -> Result<Self, Failure> {
        Err(Failure::failed("control sockets need a Unix system"))
    }

    async fn next(&mut self) -> Result<Option<(String, Reply)>, Failure> {
        Ok(None)
    }
}
