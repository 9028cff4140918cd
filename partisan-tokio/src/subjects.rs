//! Public modules that only re-export items, grouped by subject. The code is in the crate's layers.

pub mod calls {
    //! Advanced calls: to many servers at once, or with a reply that is awaited later.
    //!
    //! Most callers need only [`Keyed::call`](crate::Keyed::call),
    //! [`ServerHandle::call`](crate::behaviour::ServerHandle::call) or
    //! [`Node::call`](crate::Node::call). See
    //! [which way to call](crate::Node#choose-a-way-to-call).

    pub use partisan_proto::interface::{Alias, AliasUntil, Server};
    pub use partisan_proto::types::{Failure, ReplyTo};

    pub use crate::api::calls::{
        MultiReply, RequestCollection, RequestError, RequestHandle, RequestKey,
    };

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use partisan_proto::types::NameError;
}

pub mod leases {
    //! Leases: distributed locks that expire, granted by a quorum of voters.
    //!
    //! [`Keyed`](crate::Keyed) servers are built on leases. For leader election or other singleton
    //! work, acquire one yourself through [`Node::leases`](crate::Node::leases). See
    //! [`partisan_proto::processes::leases`] for the guarantees.

    pub use partisan_proto::processes::leases::{LeaseLoss, LeaseOptions, LeaseStatus};

    pub use crate::api::leases::{Lease, LeaseError, Leases};

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::{
        behaviour::ServerStartError,
        calls::{NameError, RequestError},
    };
    #[doc(no_inline)]
    pub use partisan_proto::processes::keyed::CreateServer;
}

pub mod membership {
    //! Who is in the cluster, who is connected, and how that changes.
    //!
    //! [`Node::view`](crate::Node::view) returns the current state, and
    //! [`Node::events`](crate::Node::events) the changes. [`discovery`](crate::discovery)
    //! finds the nodes to join. [`Node::roster`](crate::Node::roster) lists all live nodes.

    pub use partisan_proto::connections::{ConnectionInfo, PeerInfo};
    pub use partisan_proto::interface::{LaneFault, Notification};
    pub use partisan_proto::membership::{JoinInfo, Views};
    pub use partisan_proto::processes::groups::{RosterEntry, RosterEvent};
    pub use partisan_proto::types::{
        Address, CloseReason, CommandError, Incarnation, Instance, JoinError, Member, NodeSpec, Tag,
    };

    pub use crate::api::broadcasts::CostOracle;
    pub use crate::api::roster::RosterEvents;
    pub use crate::driver::events::EventStream;
    pub use crate::driver::view::View;
    pub use crate::io::files::store::Recovered;

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::testing::PartitionId;
    #[doc(no_inline)]
    pub use partisan_proto::{NodeOptions, interface::Routes, types::SnapshotError};
}

pub mod messaging {
    //! Acknowledged messages, broadcasts to all nodes, and streams of any length.
    //!
    //! See [which way to send](crate::Node#choose-a-way-to-send).

    pub use partisan_proto::interface::{ExchangeResult, Fetched, Lane, SendReliable};
    pub use partisan_proto::processes::groups::SendOutcome;
    pub use partisan_proto::processes::streams::{InvalidWindow, StreamWindow};
    pub use partisan_proto::types::{ChannelId, LabelId, LabelName, MessageId, Target};
    pub use partisan_proto::wire::{BroadcastMessage, Destination};

    pub use crate::api::broadcasts::{
        Broadcast, BroadcastHandler, BroadcastStore, Broadcasts, Exchange, HandlerError, Overflow,
        ReceivedBroadcast, Registration,
    };
    pub use crate::api::sending::Recipient;
    pub use crate::api::streams::{StreamError, StreamListener, StreamReader, StreamWriter};
    pub use crate::driver::reliable::DeliveryHandle;

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::membership::Instance;
    #[doc(no_inline)]
    pub use partisan_proto::{
        interface::{ExchangeId, ExchangeInfo, ExchangeSelector},
        messaging::broadcast::BroadcastTree,
        processes::{
            groups::ValueError,
            topics::{PatternError, TopicRefusal},
        },
        types::HandlerId,
    };
}

pub mod operations {
    //! Health, counters, metrics and traces of a running node.
    //!
    //! See [`Node::health`](crate::Node::health) and
    //! [`Node::metrics_text`](crate::Node::metrics_text). With the feature `http`,
    //! `Node::serve_http` serves both, and a live page.

    pub use partisan_proto::processes::keyed::KeyedCounts;
    #[doc(no_inline)]
    pub use partisan_proto::processes::overview;
    pub use partisan_proto::types::TraceParent;

    pub use crate::driver::shared::NodeCounters;
    pub use crate::io::tls::CertificateStatus;
    #[cfg(feature = "http")]
    pub use crate::telemetry::http::{HttpOptions, HttpServer};
    pub use crate::telemetry::{HealthError, ReadyGuard};
    pub use crate::types::error::NoThread;

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::{leases::LeaseStatus, membership::Address};
    #[doc(no_inline)]
    pub use partisan_proto::processes::overview::Overview;
}

pub mod settings {
    //! The sections of [`Settings`](crate::Settings): protocol, channels, queues, discovery, TLS.
    //!
    //! [`partisan_proto::config`] has the sections of [`Config`].

    pub use partisan_proto::config::Config;
    pub use partisan_proto::types::{
        ChannelName, ChannelOptions, Channels, ClusterName, Compression,
    };

    pub use crate::config::discovery::DiscoveryConfig;
    pub use crate::config::driver::DriverConfig;
    pub use crate::io::tls::{EncryptionMode, TlsConfig};

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::{membership::Address, testing::SimulatedNetwork};
    #[doc(no_inline)]
    pub use partisan_proto::{config::Secret, types::ConfigError};
}

pub mod testing {
    //! Several nodes in one test, on real or simulated networks.
    //!
    //! [`LocalCluster`] starts nodes on this machine. To test a service under faults in virtual
    //! time, use the service simulator of `partisan-sim`, which drives a [`SimulatedNetwork`].
    //! [`Node::interpose`](crate::Node::interpose) drops, delays or changes single messages.

    #[doc(no_inline)]
    pub use partisan_proto::messaging::interposition;
    pub use partisan_proto::wire::PartitionId;

    pub use crate::api::cluster::{LocalCluster, LocalClusterBuilder};
    pub use crate::io::simulated::{Disturbance, NetworkEvent, NodeActivity, SimulatedNetwork};

    // Other types that appear in this module's signatures.
    #[doc(no_inline)]
    pub use crate::{
        Disk,
        calls::ReplyTo,
        membership::{Address, Incarnation},
        messaging::Destination,
        process::Actor,
        settings::DriverConfig,
    };
    #[doc(no_inline)]
    pub use partisan_proto::{messaging::interposition::Interposer, types::Serial};
}
