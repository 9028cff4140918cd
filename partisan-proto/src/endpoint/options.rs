//! The options and limits of an endpoint.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::panic::RefUnwindSafe;
use core::task::Waker;

use super::tls::Encryptor;
use crate::config::Config;
use crate::config::security::check_closed;
use crate::connections::{FLUSH_DEADLINE, QueueLimits};
use crate::interface::Snapshot;
use crate::messaging::interposition::DELAYED_MESSAGES;
use crate::node::process_host::HostOptions;
use crate::node::stop::StopLimits;
use crate::processes::behaviour::TimeOfDay;
use crate::processes::host::PROCESS_GRACE;
use crate::services::leases::Clocks;
use crate::types::{Address, ConfigError, Duration, Instant, NodeName, Seed, SpecError, Tag};

/// The options for starting an [`Endpoint`](super::Endpoint).
#[derive(Debug)]
#[non_exhaustive]
pub struct EndpointOptions {
    /// The name of the node.
    pub name: NodeName,
    /// The addresses at which other nodes reach the listener.
    pub addresses: Vec<Address>,
    /// The tags of the node.
    pub tags: Vec<Tag>,
    /// The settings of the protocol, with the shared secret.
    pub config: Config,
    /// Whether a node with a secret encrypts.
    pub encryption: EncryptionMode,
    /// Lets a node without a secret have `addresses` beyond loopback. Anybody who reaches them can then join the
    /// cluster and control its nodes. It is an error beside a secret. Default `false`.
    pub insecure: bool,
    /// The state from the last [`Io::Store`](super::Io::Store), decoded by [`Snapshot::decode`].
    pub stored: Option<Snapshot>,
    /// The limits of mailboxes and functions.
    pub host: HostOptions,
    /// The other limits.
    pub limits: Limits,
    /// Wakes the driver from any thread. With a waker, the handlers of an `AsyncServer` may await
    /// any future, such as a channel from a worker thread, and each turn polls every
    /// [waiting](crate::processes::Actor::is_waiting) actor. Without one, handlers may await only
    /// the futures of their context.
    pub waker: Option<Waker>,
    /// Whether it runs in a [`Network`](super::Network), which nobody else reaches.
    pub(super) is_simulated: bool,
    pub(super) clocks: Option<DriverClocks>,
    pub(super) since_1970: Duration,
    pub(super) entropy: Entropy,
}

impl EndpointOptions {
    /// The default options for a node with this name and these addresses.
    ///
    /// `since_1970` is the wall-clock time. It makes the incarnation greater than all earlier ones,
    /// and may be zero if there is stored state. `entropy` must return random bytes from the
    /// operating system. The endpoint calls it at startup and for each new connection.
    pub fn new(
        name: NodeName,
        addresses: Vec<Address>,
        since_1970: Duration,
        entropy: impl FnMut() -> Seed + Send + 'static,
    ) -> Self {
        Self {
            name,
            addresses,
            tags: Vec::new(),
            config: Config::default(),
            encryption: EncryptionMode::default(),
            insecure: false,
            stored: None,
            host: HostOptions::default(),
            limits: Limits::default(),
            waker: None,
            is_simulated: false,
            clocks: None,
            since_1970,
            entropy: Entropy(Box::new(entropy)),
        }
    }

    /// Lets the endpoint read the driver's clocks. `now` is the monotonic clock that you pass to
    /// all other methods, and `since_1970` is the wall clock.
    ///
    /// The endpoint then reads the time before and after each input of an actor. So it skips calls that
    /// have timed out, and a slow handler's timers are not early. This enforces
    /// [`Limits::turn_time`], and lets any number of keyed servers and lease holders run in one
    /// turn. The endpoint also detects a system suspend, during which only the wall clock advances.
    pub fn set_clocks(
        &mut self,
        now: impl Fn() -> Instant + Send + Sync + RefUnwindSafe + 'static,
        since_1970: impl Fn() -> Duration + Send + Sync + RefUnwindSafe + 'static,
    ) {
        self.clocks = Some(DriverClocks { now: Arc::new(now), since_1970: Arc::new(since_1970) });
    }
}

impl EndpointOptions {
    /// Checks that the node is closed. Returns its encryptor, and whether it refuses plaintext.
    pub(super) fn security(&self) -> Result<(Option<Encryptor>, bool), StartError> {
        let has_secret = self.config.secret.is_some();
        if !self.is_simulated {
            check_closed(&self.addresses, has_secret, self.insecure)?;
        }

        let is_required = self.encryption == EncryptionMode::Required
            || (self.encryption == EncryptionMode::Auto && has_secret && !self.is_simulated);
        let encrypts = has_secret && self.encryption != EncryptionMode::Off;
        let encryptor = if encrypts { Encryptor::new()? } else { None };
        if encryptor.is_none() && is_required {
            return Err(StartError::CannotEncrypt);
        }
        Ok((encryptor, is_required))
    }
}

/// Whether an endpoint encrypts. Encryption needs a shared secret and the `tls` feature.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EncryptionMode {
    /// The endpoint refuses peers that do not encrypt. It does not start if it cannot encrypt.
    Required,
    /// The endpoint encrypts a connection if both sides support it.
    Preferred,
    /// The endpoint does not encrypt.
    Off,
    /// `Required` if the endpoint has a secret, and otherwise `Off`.
    #[default]
    Auto,
}

/// The limits of the queues and deadlines of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The limits of each connection's send queue.
    pub queue: QueueLimits,
    /// The maximum size of one socket read, in bytes. Default 64 KiB.
    pub read_chunk: usize,
    /// How many events may be queued before the endpoint drops informational ones:
    /// see [`EndpointEvent::Missed`](super::EndpointEvent::Missed). Default 65,536.
    pub events: usize,
    /// How many messages interposers may delay at once. Others pass undelayed. Default 65,536.
    pub delayed_messages: usize,
    /// How long a graceful close may take to flush the send queue and to see the peer close its
    /// side. Default 5 s.
    pub flush_deadline: Duration,
    /// See [`StopLimits::process_grace`]. Default 5 s.
    pub process_grace: Duration,
    /// The maximum number of actor steps in one turn. Default 1,024.
    pub turn_steps: usize,
    /// The time budget of a turn, after which no further actor step starts. Without
    /// [clocks](EndpointOptions::set_clocks), time does not advance within one call. Default 10 ms.
    pub turn_time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue: QueueLimits::default(),
            read_chunk: 64 << 10,
            events: 1 << 16,
            delayed_messages: DELAYED_MESSAGES,
            flush_deadline: FLUSH_DEADLINE,
            process_grace: PROCESS_GRACE,
            turn_steps: 1024,
            turn_time: Duration::from_millis(10),
        }
    }
}

impl Limits {
    pub(super) fn for_stop(&self) -> StopLimits {
        StopLimits { flush_deadline: self.flush_deadline, ..self.process_grace.into() }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let counts = [
            ("limits.queue.payload_bytes", self.queue.payload_bytes),
            ("limits.queue.control_frames", self.queue.control_frames),
            ("limits.queue.signal_bytes", self.queue.signal_bytes / 2),
            ("limits.read_chunk", self.read_chunk),
            ("limits.turn_steps", self.turn_steps),
        ];
        let zero = counts.into_iter().find(|(_, count)| *count == 0);
        zero.map_or(Ok(()), |(key, _)| Err(ConfigError::Zero { key }))
    }
}

/// Why an endpoint did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is not valid, or the stored state belongs to another node.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The addresses or the tags are not valid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// Encryption is required, as it is by default with a secret, but the secret or the `tls` feature is missing.
    #[error(
        "encryption is required; set a secret and build partisan-proto with the feature `tls`, or choose \
         plaintext with `EncryptionMode::Off`"
    )]
    CannotEncrypt,
    /// Generating the TLS key failed for this reason.
    #[error("no key for TLS could be made: {0}")]
    NoTlsKey(String),
}

/// The clocks of the driver.
#[derive(Clone)]
pub(super) struct DriverClocks {
    now: Arc<dyn Fn() -> Instant + Send + Sync + RefUnwindSafe>,
    since_1970: Arc<dyn Fn() -> Duration + Send + Sync + RefUnwindSafe>,
}

impl DriverClocks {
    pub(super) fn now(&self) -> Instant {
        (self.now)()
    }

    /// Returns a reading for [`Clocks`].
    pub(super) fn read(&self) -> (Duration, Duration) {
        Clocks::read(|| self.now().since(Instant::ZERO), &*self.since_1970)
    }
}

impl fmt::Debug for DriverClocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DriverClocks")
    }
}

/// The driver's source of random bytes.
pub(super) struct Entropy(pub(super) Box<dyn FnMut() -> Seed + Send>);

impl fmt::Debug for Entropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Entropy")
    }
}

/// The wall clock for actors: the driver's if it is set, or else extrapolated from the start time.
pub(super) fn time_of_day(
    clocks: Option<&DriverClocks>,
    now: Instant,
    since_1970: Duration,
) -> TimeOfDay {
    match clocks.map(|clocks| Arc::clone(&clocks.since_1970)) {
        Some(read) => TimeOfDay::new(move || read()),
        None => TimeOfDay::counted_from(now, since_1970),
    }
}
