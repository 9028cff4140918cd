//! The journal: one file to which all nodes append what they do, as lines of JSON.
//!
//! Appends are atomic, so positions in the file order the events of all processes. No check depends
//! on a clock.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, Write};
use std::mem;
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use crate::Outcome;

/// A byte offset in the journal, which serves as logical time.
pub(crate) type Position = u64;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    /// All receivers of the node are in place.
    Subscribed,
    Ready,
    /// A join has failed with `Refusal::Version`, and with this text.
    Refused(String),
    /// An operation has returned. `to` is the number of its target node, if it has one.
    Sent {
        item: Item,
        to: Option<usize>,
        status: Status,
    },
    Received {
        item: Item,
        is_neighbor: bool,
    },
    /// A subscriber was told that it has lost up to this many items.
    Missed(Feature, u64),
    /// The subscriber of the topic was told that it may have lost items.
    Gap,
    /// A value that began at this position has come from the node `peer`, or has returned from it.
    Decoded {
        way: Way,
        peer: usize,
        began: Position,
    },
    /// The monitor of the process that takes plain messages on the given node has fired.
    MonitorFired(usize),
    /// The members of the group have changed.
    Members(Vec<Incarnation>),
    /// The node has held the lease that it shares with `rival`, at least from `from` to `until`.
    Held {
        rival: usize,
        from: Position,
        until: Position,
        token: u64,
    },
    /// The server of a key has started.
    Activated {
        key: String,
        token: u64,
    },
    /// The server of a key has handled a call.
    Served {
        key: String,
        token: u64,
    },
}

/// One message or call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Item {
    /// When its operation began. No two items have the same position.
    pub(crate) began: Position,
    pub(crate) feature: Feature,
    pub(crate) sender: Incarnation,
}

/// What an operation has told its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    Succeeded,
    /// It has failed, and the item may or may not arrive.
    Failed,
    /// It has failed with an error whose `may_have_run` is false.
    NotRun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Feature {
    Messages,
    Acknowledged,
    Calls,
    Broadcasts,
    Groups,
    Topics,
    Leases,
    Keyed,
}

/// A way to send a typed value that no [`Feature`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Way {
    Cast,
    Timer,
    Relay,
    SelfDescribing,
    Pattern,
    /// A group's offer, which travels inside a message of the library.
    Offer,
    /// A write to a replicated store.
    Store,
    /// The argument of a spawn.
    Spawn,
    /// The header of a stream.
    Stream,
    /// The error of a function.
    Error,
    /// A call to the keyed router of the peer.
    Router,
}

/// A node from one start to its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Incarnation {
    pub(crate) node: usize,
    pub(crate) restarts: usize,
    pub(crate) side: Side,
}

/// One of the two builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Side {
    Old,
    New,
}

/// A node's handle to the journal.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    file: Arc<Mutex<File>>,
    pub(crate) author: Incarnation,
}

/// The operator's handle to the journal.
pub(crate) struct Reader {
    file: BufReader<File>,
    position: Position,
    /// The part of a line that has been read so far.
    line: String,
}

impl Way {
    pub(crate) const ALL: [Self; 11] = [
        Self::Cast,
        Self::Timer,
        Self::Relay,
        Self::SelfDescribing,
        Self::Pattern,
        Self::Offer,
        Self::Store,
        Self::Spawn,
        Self::Stream,
        Self::Error,
        Self::Router,
    ];
}

impl Writer {
    pub(crate) fn open(path: &Path, author: Incarnation) -> io::Result<Self> {
        let file = File::options().append(true).open(path)?;
        Ok(Self { file: Arc::new(Mutex::new(file)), author })
    }

    pub(crate) fn record(&self, record: &Record) {
        let line = serde_json::to_string(&(self.author, record)).expect("a record serializes");
        self.append(&(line + "\n"));
    }

    /// Appends a blank line, so that each call returns a position of its own.
    pub(crate) fn now(&self) -> Position {
        self.append("\n")
    }

    pub(crate) fn new_item(&self, feature: Feature) -> Item {
        Item { began: self.now(), feature, sender: self.author }
    }

    fn append(&self, line: &str) -> Position {
        let mut file = self.file.lock().unwrap();
        let written = file.write_all(line.as_bytes());
        written.and_then(|()| file.stream_position()).expect("the journal is writable")
    }
}

impl Reader {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = BufReader::new(File::create_new(path)?);
        Ok(Self { file, position: 0, line: String::new() })
    }

    /// The end of the journal, which may lie ahead of what has been read.
    pub(crate) fn now(&self) -> io::Result<Position> {
        Ok(self.file.get_ref().metadata()?.len())
    }

    /// Returns the next complete record, unless reading has reached `end`.
    pub(crate) fn read(
        &mut self,
        end: Position,
    ) -> Outcome<Option<(Position, Incarnation, Record)>> {
        while self.position < end {
            self.position += self.file.read_line(&mut self.line)? as u64;
            if !self.line.ends_with('\n') {
                break;
            }
            let line = mem::take(&mut self.line);
            if line != "\n" {
                let (author, record) = serde_json::from_str(&line)?;
                return Ok(Some((self.position, author, record)));
            }
        }
        Ok(None)
    }
}

impl Feature {
    pub(crate) const ALL: [Self; 8] = [
        Self::Messages,
        Self::Acknowledged,
        Self::Calls,
        Self::Broadcasts,
        Self::Groups,
        Self::Topics,
        Self::Leases,
        Self::Keyed,
    ];
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} item {} from {}", self.feature, self.began, self.sender)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} ({})", self.node, self.side)
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Old => "old",
            Self::New => "new",
        })
    }
}
