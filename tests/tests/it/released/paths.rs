//! The names that 0.1.2 had at the root of `partisan-tokio` are still there, and warn nobody.
//!
//! `.ci/run api` does not see names that a crate re-exports from another one.
#![allow(unused_imports)]
#![deny(deprecated)]

use partisan_tokio::{
    Activation, Address, Alias, AliasUntil, Broadcast, BroadcastHandler, Broadcasts, CallError,
    CallOptions, CertificateStatus, ChannelId, ChannelName, ChannelOptions, Channels, CloseReason,
    ClusterName, CommandError, Compression, Config, ConnectionInfo, Contact, CostOracle,
    DeliveryHandle, Destination, DiscoveryConfig, Disk, Disturbance, Down, DriverConfig,
    EncryptionMode, EventStream, Exchange, ExitReason, Failure, Group, GroupError, HandlerError,
    HealthError, HttpOptions, HttpServer, Incarnation, Input, Instance, IntoExitReason,
    InvalidWindow, JoinError, JoinInfo, Keyed, KeyedCounts, KeyedError, KeyedOptions, LabelId,
    LabelName, Lane, Lease, LeaseError, LeaseLoss, LeaseOptions, Leases, LocalCluster,
    LocalClusterBuilder, Mailbox, Member, MemberChange, MemberChanges, Message, Monitor,
    MonitorOptions, MultiReply, NetworkEvent, Node, NodeActivity, NodeChange, NodeCounters,
    NodeError, NodeEvent, NodeFilter, NodeId, NodeMonitor, NodeName, NodeSpec, Notification,
    Overflow, PartitionId, PeerInfo, Process, ProcessId, ProcessName, ReadyGuard,
    ReceivedBroadcast, Recipient, Recovered, Reference, Registration, ReplyTo, Request,
    RequestCollection, RequestError, RequestHandle, RequestKey, SelfDescribing, SendError,
    SendOptions, SendOutcome, SendReliable, Server, ServerGroup, ServerHandle, ServerRef,
    ServerStartError, Settings, SettingsFile, Signal, SimulatedNetwork, SpawnOptions, StartError,
    StartOptions, StopError, StreamError, StreamListener, StreamReader, StreamWindow, StreamWriter,
    Subscriber, Subscription, Tag, Target, TlsConfig, Topic, TopicError, TopicEvent, View, Views,
    WhenFull, behaviour, interposition, overview, partisan_proto, process,
};
