//! The limits of the driver: queues, mailboxes and deadlines.

use std::time::Duration;

use partisan_proto::driver::host::PROCESS_GRACE;
use partisan_proto::driver::mailbox::{Load, OVERFLOW_BYTES};
use partisan_proto::driver::queues::{FLUSH_DEADLINE, QueueLimits};
use partisan_proto::driver::stop::SHUTDOWN_GRACE;
use partisan_proto::internals::config::duration_text;
use partisan_proto::messaging::interposition::DELAYED_MESSAGES;
use partisan_proto::types::ConfigError;
use serde::{Deserialize, Serialize};

use crate::config::discovery::DiscoveryConfig;
use crate::config::unapplied::Unapplied;
use crate::io::simulated::SimulatedNetwork;
use crate::io::tls::TlsConfig;

/// A node that stops gives its disk at least this long, even if its connections get less.
const MIN_STORE_GRACE: Duration = Duration::from_secs(5);

/// The limits of the driver. They bound its queues, with the three exceptions below.
///
/// Durations must not be zero. `mailbox_messages` can be 1 to 1,073,741,824, `mailbox_bytes` 1 to 64 GiB, and
/// `overflow_bytes` 0 to 64 GiB. `accept_backlog` and `event_queue` can be 1 to 1,048,576.
///
/// # Memory beyond these limits
///
/// A queued message can keep its whole read buffer alive. In the worst case, a mailbox therefore
/// uses eight times the size of its messages and their headers.
///
/// Three queues have no limit in bytes, because they hold only data from your own code:
///
/// - Timer payloads, at most `processes.max_timers` of them.
/// - The latest messages of monotonic channels, at most `delivery.max_places` for all healthy
///   nodes, and as many for each node that is down.
/// - The messages of tasks that are blocked in `send`, one per pending call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DriverConfig {
    /// The maximum bytes of application frames on one connection, queued or being written: 1 KiB to
    /// 1 GiB. A larger frame waits until the queue is empty. A full queue applies backpressure:
    /// `send` waits and `try_send` fails. Default 1 MiB.
    pub lane_queue_bytes: usize,
    /// The maximum number of control frames queued on one connection: 16 to 65,536. Small frames
    /// count as one per 4 KiB. Reaching the limit means that the peer is not reading, so the
    /// connection is closed as stalled. Default 1,024.
    pub control_queue_frames: usize,
    /// The maximum bytes of process signals (monitors, links and exit signals, but not messages or
    /// calls) queued on one connection: 64 KiB to 1 GiB, and at least twice `loop_bytes`.
    /// Backpressure starts at half of this limit. Reaching the limit means that the peer is not
    /// reading, so the connection is closed as stalled. Default 32 MiB.
    pub signal_queue_bytes: usize,
    /// The maximum number of messages in a mailbox, not counting the batch that its reader has
    /// prefetched. A full mailbox applies backpressure by asking the sending nodes to pause.
    /// Default 65,536.
    pub mailbox_messages: usize,
    /// The maximum bytes of payload in a mailbox, counted as for `mailbox_messages`. The message
    /// that crosses the limit is still accepted. Default 16 MiB.
    pub mailbox_bytes: usize,
    /// The maximum total bytes that mailboxes hold beyond their own limits. This absorbs messages
    /// that were in flight when a full mailbox asked their senders to pause. At this limit, the
    /// node stops reading connections that deliver more, until there is capacity. Default 256 MiB.
    pub overflow_bytes: usize,
    /// The maximum bytes queued for the event loop: 64 KiB to 1 GiB. This covers relayed and
    /// broadcast messages, requests, replies and other process actions. A larger message waits
    /// until the queue is empty. A full queue applies backpressure: the node stops reading
    /// connections that deliver such messages, and processes wait. Default 16 MiB.
    pub loop_bytes: usize,
    /// How long a gracefully closing connection may take to flush its queue and see the peer close
    /// its side. A shutdown also gives up on output that has not shrunk for this long. Default 5 s.
    #[serde(with = "duration_text")]
    pub flush_deadline: Duration,
    /// The part of a shutdown's deadline that is for sending the output and closing the connections. Slow processes
    /// may use all but 3 s of it. An abort waits this long for a write of the membership, but at least 5 s. Default 12 s.
    #[serde(with = "duration_text")]
    pub shutdown_grace: Duration,
    /// The maximum number of accepted connections that are handshaking or closing. At this limit
    /// the node stops accepting. Set it above `connections.max_pending`, the point at which the
    /// node evicts idle connections. Default 1,024.
    pub accept_backlog: usize,
    /// The timeout for one query to the application's broadcast store or cost oracle. Default 5 s.
    #[serde(with = "duration_text")]
    pub answer_deadline: Duration,
    /// How long a process may make no progress at a shutdown before the others go on without it. Default 5 s. With
    /// a shorter one, the remaining processes are killed after twice that time.
    #[serde(with = "duration_text")]
    pub process_grace: Duration,
    /// The maximum number of concurrent calls to registered functions: 1 to 1,048,576. Further
    /// calls fail with [`Failure::Overloaded`](partisan_proto::types::Failure::Overloaded), and
    /// further [casts](crate::Node::rpc_cast) are queued. Default 4,096.
    pub running_functions: usize,
    /// The maximum number of messages that interposers delay at a time: up to 1,048,576. Further
    /// messages pass without delay, and are counted. Default 65,536.
    pub delayed_messages: usize,
    /// How many bytes each socket read requests: 1 KiB to 16 MiB. Default 64 KiB.
    pub read_chunk: usize,
    /// How many events are buffered before a slow subscriber misses the oldest. Default 1,024.
    pub event_queue: usize,
    /// How long a connection is idle before TCP keepalive probes start. It is clamped to between 1 s
    /// and the kernel's maximum, which is about 9 hours on Linux. Default 30 s.
    #[serde(with = "duration_text")]
    pub tcp_timeout: Duration,
    /// Lets the node start although every user of the machine can write its secret file or its key file, or can
    /// read one that is not on a read-only mount. Only Unix checks that. Default `false`.
    pub allow_open_secret_files: bool,
    /// Lets a lease voter beyond loopback run without a `state_dir`. Its fencing tokens can then fall if all voters
    /// restart with their clocks set back. Default `false`.
    pub trust_clocks: bool,
    /// Encryption and certificates. In a settings file, this is the top-level `[tls]` table.
    #[serde(skip)]
    pub tls: TlsConfig,
    /// Whether the node refuses to start without a secret or a certificate authority, even on loopback or with
    /// `insecure`. In a settings file, this is the top-level key `require_secret`. Default `false`.
    #[serde(skip)]
    pub require_secret: bool,
    /// Lets a node with neither a secret nor a certificate authority listen or advertise beyond loopback. Anybody
    /// who reaches it can then join the cluster and control its nodes. It is an error beside a secret or an
    /// authority. In a settings file, this is the top-level key `insecure`. Default `false`.
    #[serde(skip)]
    pub insecure: bool,
    /// Peer discovery. In a settings file, this is the top-level `[discovery]` table.
    #[serde(skip)]
    pub discovery: DiscoveryConfig,
    /// Runs the node in a simulated network, for tests. A file cannot set this. Default: TCP.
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
            shutdown_grace: SHUTDOWN_GRACE,
            accept_backlog: 1024,
            answer_deadline: Duration::from_secs(5),
            process_grace: PROCESS_GRACE,
            running_functions: 4096,
            delayed_messages: DELAYED_MESSAGES,
            read_chunk: 64 << 10,
            event_queue: 1024,
            tcp_timeout: Duration::from_secs(30),
            allow_open_secret_files: false,
            trust_clocks: false,
            tls: TlsConfig::default(),
            discovery: DiscoveryConfig::default(),
            require_secret: false,
            insecure: false,
            network: None,
            unapplied: Unapplied::default(),
        }
    }
}

impl DriverConfig {
    /// How long a node that stops waits for a write of its membership.
    pub(crate) fn store_grace(&self) -> Duration {
        self.shutdown_grace.max(MIN_STORE_GRACE)
    }

    /// Checks that every value is within its range.
    ///
    /// # Errors
    /// The first [`ConfigError`] found; it names the key and says what to write instead.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check_range("driver.lane_queue_bytes", self.lane_queue_bytes, 1 << 10, 1 << 30)?;
        check_range("driver.control_queue_frames", self.control_queue_frames, 16, 1 << 16)?;
        check_range("driver.signal_queue_bytes", self.signal_queue_bytes, 64 << 10, 1 << 30)?;
        check_range("driver.mailbox_messages", self.mailbox_messages, 1, 1 << 30)?;
        check_range("driver.mailbox_bytes", self.mailbox_bytes, 1, 1 << 36)?;
        check_range("driver.overflow_bytes", self.overflow_bytes, 0, 1 << 36)?;
        check_range("driver.loop_bytes", self.loop_bytes, 64 << 10, 1 << 30)?;
        check_range("driver.accept_backlog", self.accept_backlog, 1, 1 << 20)?;
        check_range("driver.running_functions", self.running_functions, 1, 1 << 20)?;
        check_range("driver.delayed_messages", self.delayed_messages, 0, 1 << 20)?;
        check_range("driver.read_chunk", self.read_chunk, 1 << 10, 16 << 20)?;
        check_range("driver.event_queue", self.event_queue, 1, 1 << 20)?;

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

/// Checks a range. The bounds are `u64`, so that the same settings are valid on every platform.
const fn check_range(
    key: &'static str,
    given: usize,
    min: u64,
    max: u64,
) -> Result<(), ConfigError> {
    let given = given as u64;
    if given < min || given > max {
        return Err(ConfigError::Range { key, given, least: min, most: max });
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
