//! The limits of the driver: queues, mailboxes and deadlines.

use std::time::Duration;

use partisan_proto::ConfigError;
use partisan_proto::config::duration_text;
use partisan_proto::connections::{FLUSH_DEADLINE, QueueLimits};
use partisan_proto::messaging::interposition::DELAYED_MESSAGES;
use partisan_proto::processes::host::PROCESS_GRACE;
use partisan_proto::processes::mailbox::{Load, OVERFLOW_BYTES};
use serde::{Deserialize, Serialize};

use crate::config::discovery::DiscoveryConfig;
use crate::config::unapplied::Unapplied;
use crate::io::simulated::SimulatedNetwork;
use crate::io::tls::TlsConfig;

/// The limits of the driver. They bound every queue that it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DriverConfig {
    /// The maximum bytes of application frames on one connection, queued or being written: 1 KiB to
    /// 1 GiB. A longer frame waits until the queue is empty. When the queue is full, `send` waits
    /// and `try_send` fails. Default 1 MiB.
    pub lane_queue_bytes: usize,
    /// The maximum number of control frames that wait on one connection: 16 to 65,536. Short frames count
    /// together, as one for each 4 KiB. At the limit the peer evidently does not read, and the connection is
    /// closed as stalled. Default 1,024.
    pub control_queue_frames: usize,
    /// The maximum bytes of signals between processes (monitors, links, exit signals; not messages
    /// and calls) that wait on one connection: 64 KiB to 1 GiB, and at least twice `loop_bytes`. At
    /// half of this limit, processes that send more signals wait. At the full limit the peer
    /// evidently does not read, and the connection is closed as stalled. Default 32 MiB.
    pub signal_queue_bytes: usize,
    /// The maximum number of messages in a mailbox, in addition to the batch that its reader has
    /// taken. When the mailbox is full, its senders wait: the node asks their nodes to pause. Nodes
    /// of 0.1.0 do not understand this request, so their connections are not read
    /// until there is room. Default 65,536.
    pub mailbox_messages: usize,
    /// The maximum bytes of payload in a mailbox, counted as for `mailbox_messages`. The message
    /// that crosses the limit is still accepted. Default 16 MiB.
    pub mailbox_bytes: usize,
    /// The maximum bytes that all mailboxes together hold beyond their own limits. These are
    /// messages that were on their way when a full mailbox asked their senders to pause. At this
    /// limit the connections that bring more are not read until there is room. Default 256 MiB.
    pub overflow_bytes: usize,
    /// The maximum bytes that the event loop is given at a time, 64 KiB to 1 GiB: relayed and
    /// broadcast messages, requests, answers and other actions of processes. A longer message waits
    /// until it is alone. At this limit the connections that bring such messages are not read, and
    /// processes wait. Default 16 MiB.
    pub loop_bytes: usize,
    /// How long a connection that is closed on purpose may take to write its queue and to see the
    /// peer close its side. Default 5 s.
    #[serde(with = "duration_text")]
    pub flush_deadline: Duration,
    /// How long a shutdown waits for all connections together before it drops them. With at least
    /// twice the flush deadline, every connection has its full deadline. Default 12 s.
    #[serde(with = "duration_text")]
    pub shutdown_grace: Duration,
    /// The maximum number of accepted connections that are in their handshake or are being closed.
    /// No further connection is accepted until there is room. Choose more than
    /// `connections.max_pending`, at which the node closes idle connections to make room.
    /// Default 1,024.
    pub accept_backlog: usize,
    /// How long a broadcast store or a cost oracle of the application may take for one answer. The
    /// default is 5 s.
    #[serde(with = "duration_text")]
    pub answer_deadline: Duration,
    /// How long processes that trap exits may take to end when the node stops, and running functions and
    /// handlers to finish. Then they are killed. Default 5 s.
    #[serde(with = "duration_text")]
    pub process_grace: Duration,
    /// The maximum number of registered functions that run for requests at a time: 1 to 1,048,576.
    /// Further requests are answered with
    /// [`Failure::Overloaded`](partisan_proto::types::Failure::Overloaded). Default 4,096.
    pub running_functions: usize,
    /// The maximum number of messages that interposers delay at a time: up to 1,048,576. Further
    /// messages pass at once, and are counted. Default 65,536.
    pub delayed_messages: usize,
    /// How many bytes one read from a connection asks for: 1 KiB to 16 MiB. Default 64 KiB.
    pub read_chunk: usize,
    /// How many events wait for a slow subscriber before it misses the oldest. Default 1,024.
    pub event_queue: usize,
    /// How long a connection is silent before the operating system probes it. Default 30 s.
    #[serde(with = "duration_text")]
    pub tcp_timeout: Duration,
    /// Encryption and certificates. In files this is the table `[tls]` at the top.
    #[serde(skip)]
    pub tls: TlsConfig,
    /// Whether the node refuses to start without a secret or a certificate authority, or with a placeholder such
    /// as `${PARTISAN_SECRET}` for a secret. In files this is `require_secret` at the top. Default `false`.
    #[serde(skip)]
    pub require_secret: bool,
    /// Where the node finds others to join. In files this is the table `[discovery]` at the top.
    #[serde(skip)]
    pub discovery: DiscoveryConfig,
    /// Runs the node in a simulated network, for tests. Not in files. Default: TCP.
    #[serde(skip)]
    pub network: Option<SimulatedNetwork>,
    #[doc(hidden)]
    #[serde(skip)]
    pub unapplied: Unapplied,
}

impl Default for DriverConfig {
    fn default() -> Self {
        let queue = QueueLimits::default();
        Self {
            lane_queue_bytes: queue.payload_bytes,
            control_queue_frames: queue.control_frames,
            signal_queue_bytes: queue.signal_bytes,
            mailbox_messages: Load::MAILBOX.messages,
            mailbox_bytes: Load::MAILBOX.bytes,
            overflow_bytes: OVERFLOW_BYTES,
            loop_bytes: 16 << 20,
            flush_deadline: FLUSH_DEADLINE,
            shutdown_grace: Duration::from_secs(12),
            accept_backlog: 1024,
            answer_deadline: Duration::from_secs(5),
            process_grace: PROCESS_GRACE,
            running_functions: 4096,
            delayed_messages: DELAYED_MESSAGES,
            read_chunk: 64 << 10,
            event_queue: 1024,
            tcp_timeout: Duration::from_secs(30),
            tls: TlsConfig::default(),
            discovery: DiscoveryConfig::default(),
            require_secret: false,
            network: None,
            unapplied: Unapplied::default(),
        }
    }
}

impl DriverConfig {
    /// Checks every range.
    ///
    /// # Errors
    /// The first [`ConfigError`] found; it names the key and says what to write instead.
    pub fn validate(&self) -> Result<(), ConfigError> {
        within("driver.lane_queue_bytes", self.lane_queue_bytes, 1 << 10, 1 << 30)?;
        within("driver.control_queue_frames", self.control_queue_frames, 16, 1 << 16)?;
        within("driver.signal_queue_bytes", self.signal_queue_bytes, 64 << 10, 1 << 30)?;
        within("driver.mailbox_messages", self.mailbox_messages, 1, 1 << 30)?;
        within("driver.mailbox_bytes", self.mailbox_bytes, 1, 1 << 36)?;
        within("driver.overflow_bytes", self.overflow_bytes, 0, 1 << 36)?;
        within("driver.loop_bytes", self.loop_bytes, 64 << 10, 1 << 30)?;
        within("driver.accept_backlog", self.accept_backlog, 1, 1 << 20)?;
        within("driver.running_functions", self.running_functions, 1, 1 << 20)?;
        within("driver.delayed_messages", self.delayed_messages, 0, 1 << 20)?;
        within("driver.read_chunk", self.read_chunk, 1 << 10, 16 << 20)?;
        within("driver.event_queue", self.event_queue, 1, 1 << 20)?;
        for (key, span) in [
            ("driver.flush_deadline", self.flush_deadline),
            ("driver.shutdown_grace", self.shutdown_grace),
            ("driver.tcp_timeout", self.tcp_timeout),
            ("driver.answer_deadline", self.answer_deadline),
            ("driver.process_grace", self.process_grace),
        ] {
            if span.is_zero() {
                return Err(ConfigError::Zero { key });
            }
        }
        Ok(())
    }

    pub(crate) const fn queue_limits(&self) -> QueueLimits {
        QueueLimits {
            payload_bytes: self.lane_queue_bytes,
            control_frames: self.control_queue_frames,
            signal_bytes: self.signal_queue_bytes,
        }
    }

    /// The limit of a mailbox.
    pub(crate) const fn mailbox(&self) -> Load {
        Load { messages: self.mailbox_messages, bytes: self.mailbox_bytes }
    }
}

/// The bounds have 64 bits on every platform, so the same settings are valid everywhere.
const fn within(key: &'static str, given: usize, least: u64, most: u64) -> Result<(), ConfigError> {
    let given = given as u64;
    if given < least || given > most {
        return Err(ConfigError::Range { key, given, least, most });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        DriverConfig::default().validate().unwrap();
    }

    #[test]
    fn each_bad_value_names_its_key() {
        let check = |change: fn(&mut DriverConfig)| {
            let mut config = DriverConfig::default();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        assert!(check(|c| c.lane_queue_bytes = 0).contains("driver.lane_queue_bytes"));
        assert!(check(|c| c.control_queue_frames = 1).contains("driver.control_queue_frames"));
        assert!(check(|c| c.signal_queue_bytes = 1).contains("driver.signal_queue_bytes"));
        assert!(check(|c| c.mailbox_messages = 0).contains("driver.mailbox_messages"));
        assert!(check(|c| c.loop_bytes = 1).contains("driver.loop_bytes"));
        assert!(check(|c| c.running_functions = 0).contains("driver.running_functions"));
        assert!(check(|c| c.process_grace = Duration::ZERO).contains("driver.process_grace"));
        assert!(check(|c| c.delayed_messages = 2 << 20).contains("driver.delayed_messages"));
        assert!(check(|c| c.read_chunk = 1).contains("driver.read_chunk"));
        assert!(check(|c| c.flush_deadline = Duration::ZERO).contains("driver.flush_deadline"));
    }
}
