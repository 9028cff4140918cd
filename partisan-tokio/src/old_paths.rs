//! Re-exports of the names that version 0.1.2 had at the crate root, for backward compatibility.
//!
//! `deprecated` on a re-export causes no compiler warning. It is here so that `cargo semver-checks`
//! keeps checking these paths although they are hidden.

#[cfg(feature = "http")]
#[deprecated(note = "moved to `operations`")]
#[doc(hidden)]
pub use crate::operations::{HttpOptions, HttpServer};
#[deprecated(note = "moved to the module of its subject")]
#[doc(hidden)]
pub use crate::{
    behaviour::{ServerGroup, ServerHandle, ServerRef, ServerStartError, StartOptions, StopError},
    calls::{
        Alias, AliasUntil, Failure, MultiReply, ReplyTo, RequestCollection, RequestError,
        RequestHandle, RequestKey, Server,
    },
    leases::{Lease, LeaseError, LeaseLoss, LeaseOptions, LeaseStatus, Leases},
    membership::{
        Address, CloseReason, CommandError, ConnectionInfo, CostOracle, EventStream, Incarnation,
        Instance, JoinError, JoinInfo, Member, NodeSpec, Notification, PeerInfo, Recovered,
        Subscription, Tag, View, Views,
    },
    messaging::{
        Broadcast, BroadcastHandler, Broadcasts, ChannelId, DeliveryHandle, Destination, Exchange,
        HandlerError, InvalidWindow, LabelId, LabelName, Lane, Overflow, ReceivedBroadcast,
        Recipient, Registration, SendOutcome, SendReliable, StreamError, StreamListener,
        StreamReader, StreamWindow, StreamWriter, Target,
    },
    operations::{CertificateStatus, HealthError, KeyedCounts, NodeCounters, ReadyGuard, overview},
    process::{
        Down, Input, IntoExitReason, Monitor, MonitorOptions, NodeChange, NodeFilter, NodeMonitor,
        Process, Reference, Request, Signal, SpawnOptions,
    },
    settings::{
        ChannelName, ChannelOptions, Channels, ClusterName, Compression, Config, DiscoveryConfig,
        DriverConfig, EncryptionMode, TlsConfig,
    },
    testing::{
        Disturbance, LocalCluster, LocalClusterBuilder, NetworkEvent, NodeActivity, PartitionId,
        SimulatedNetwork, interposition,
    },
};
