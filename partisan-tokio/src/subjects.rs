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
    pub use partisan_proto::types::{ChannelId, LabelId, LabelName, MessageId, ReadError, Target};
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
    //!
    //! # The `partisan` program
    //!
    //! `partisan node` runs a node. Its input lines must be UTF-8, and at most 1 MiB. `partisan demo` runs a cluster of
    //! 3 to 12 nodes in one process. `partisan --version` includes the commit in a release build. Without the Git
    //! repository, set `PARTISAN_COMMIT` when you build.
    //!
    //! The program exits with 0 after a stop on request, even by a second signal. It exits with 1 if a port is in use,
    //! if an address or a usable certificate is missing, and after a panic that has ended the node, a forced exit, a
    //! failure to write the output, or a failed demo. It derives the deadline of its forced exit from its settings.
    //!
    //! # Control commands
    //!
    //! Run `partisan ctl --control SOCKET COMMAND`, with the socket from the node's `control` setting. Add `--json` for
    //! a JSON answer. You can type the same commands, except `monitor`, at the prompt of `partisan node`. There, `quit`
    //! means `shutdown`.
    //!
    //! | Command | Output or effect |
    //! |---|---|
    //! | `members` | each known member's name, address, connection state and tags. Filter with `--tag role=db`, `--state connected` or `--name 'store-*'`. A member that does not answer has its last known tags, marked as unconfirmed (`tags_unconfirmed` in JSON). Under a partial view, a note on standard error says that the list is incomplete. |
    //! | `roster` | [all live nodes](crate::manual::membership#who-is-in-the-cluster), with their addresses and tags. Filter with `--tag`. The JSON is `{"nodes": [{"name", "addresses", "tags"}]}`. |
    //! | `health` | whether the node is [healthy](crate::manual::operations#metrics-and-health), the reason if not, and its certificate's expiry. `--ready` checks readiness instead. |
    //! | `monitor` | events as they happen, until interrupted |
    //! | `log [LEVEL]` | shows the [log level](crate::manual::operations#log), or sets it until the node stops |
    //! | `tags` | the tags of the node; `--set role=db` and `--remove role` change them |
    //! | `connections` | every open connection, and whether it is encrypted or was opened on demand |
    //! | `peers` | round-trip times, encryption, failed dials and their reasons |
    //! | `joins` | the joins in progress, and why the last attempt failed |
    //! | `neighbors`, `views` | the neighbors of the node; the other nodes that the manager knows |
    //! | `tree NODE` | this node's links in the broadcast tree of `NODE` |
    //! | `counters` | event counts since the start |
    //! | `overview [NODE]` | [the application](crate::manual::operations#see-the-application): what needs attention, the fullest mailboxes, groups, topics, leases, keyed servers |
    //! | `shards [--key KEY]` | the shards and keyed servers of each host, up to 500 nodes; with a key, the node that has its shard |
    //! | `processes [NODE]`, `whereis NODE NAME`, `calls` | a node's processes; the process with a given name; call statistics |
    //! | `join ADDRESS`, `leave`, `remove NODE`, `shutdown`, `retire` | [change the cluster](crate::manual::membership#leave-remove-stop); `retire` stops the node for good. `remove` takes a member, or under HyParView any node of the roster. |
    //! | `remove ADDRESS` | ends a join, which otherwise keeps trying even after `join` has failed |
    //! | `drain NODE [--undo]` | [moves the keyed servers](crate::manual::keyed_servers) off a node, which stays ready. Use it before a shutdown if handlers may outlast the grace period. It fails if shards remain after 4 s; repeat it to keep waiting. |
    //! | `send NODE TEXT`, `broadcast TEXT` | sends a text message to one node, or to all |
    //! | `partition`, `partitions`, `resolve ID` | injects, lists or heals [network partitions for tests](crate::manual::simulator#faults-over-real-tcp) |
    //!
    //! Scripts can write newline-delimited JSON to the socket, such as `{"do":"members"}`, up to 64 KiB per request.
    //!
    //! With [sessions on demand](crate::manual::membership#reach-any-node), `overview`, `processes`, `whereis` and
    //! `drain` reach any node by its full name, even one that is not a neighbor.
    //!
    //! # Events
    //!
    //! `partisan ctl monitor --json` prints one event per line.
    //!
    //! | Subject | Values of `kind` |
    //! |---|---|
    //! | Membership | `member-joined`, `member-left`, `member-forgotten`, `joined`, `join-failed`, `removed`, `removed-while-down`, `duplicate-name`, `discovery-failed`, `discovery-ended` |
    //! | The roster, if it is on | `roster-joined`, `roster-updated`, `roster-left`, `roster-failed` |
    //! | Failure detection | `node-up`, `node-down`, `node-suspected`, `node-trusted` |
    //! | Connections | `node-refused`, `node-misbehaved`, `too-many-pending`, `lane-failing`, `address-lost`, `http-host-refused`, `dial-failed` (with the address, if the dial was for a join) |
    //! | TLS | `encryption-failed`, `certificate-warning` |
    //! | Leases | `lease-lost`, `leases` |
    //! | Messaging | `relay-failed`, `broadcasts-missed`, `broadcasts-held-back`, `broadcast-receiver-skipped`, `partition-injected`, `partition-resolved` |
    //! | Local resources | `limit-reached`, `state-unusable`, `state-not-stored`, `events-missed` |
    //!
    //! The `reason` of `node-down` is `stopped`, `left`, `removed`, `requested`, `not-needed`, `replaced`,
    //! `closed-by-peer`, `broken`, `ping-timeout`, `stalled`, `misbehaved` or `other`.
    //!
    //! Up to 8 clients can monitor a node at a time. One that falls more than `driver.event_queue` events behind gets
    //! `events-missed`.
    //!
    //! # The log
    //!
    //! JSON logs put additional values in `fields`. A crash report names the types of the server and of the message
    //! that it was handling. The core's events contain no payload, secret, seed or key.
    //!
    //! `--log-components` takes a comma-separated list of `node`, `connections`, `membership`, `messaging`,
    //! `processes`, `services` and `driver`. The level `trace` omits the messages and calls that this driver sends
    //! without the core.
    //!
    //! Failures that can repeat at any rate have a limit on each node:
    //!
    //! | Failure | What the log shows | Limit |
    //! |---|---|---|
    //! | A server gets a call or a cast that it cannot decode, or any other input that it does not handle. | The length of the message, but not its bytes | 10 lines in 10 s for calls, and 10 for other inputs |
    //! | A server's reply does not serialize. Its caller gets `NotUnderstood`, or `Serialization` from a keyed server. | The type of the reply and the cause, on the server's node | 10 lines in 10 s |
    //! | An `rpc_cast` finds no function, has an argument of another type, or returns an error within its timeout. | The function and the cause, on the caller's node. If the cast was queued, on the function's node. | Each cause once a minute, for up to 10 causes |
    //! | A function or `Request::decode` refuses a request that was written as [another type](crate::manual::messages_and_upgrades#what-is-checked). | The expected type and the likely causes | Once a minute for each function, and for each of up to 10 types |
    //! | A node refuses an `rpc_cast`, because its queue is full. | The peer, on both nodes. The refusing node also names the function. | Once a minute, for each of up to 10 functions |
    //! | A server gets a message of another type from an Erlang node. | The server and the cause | Each cause once a minute for each server, for up to 10 causes |
    //! | The node kills the holder of a [lease](crate::manual::leases), for example because it has lost the quorum. | The holder, the lease and the cause. `leases_lost` counts all of them. | 10 lines in 10 s, and the others at `debug` |
    //! | A peer runs a release that [is too old](crate::manual::messages_and_upgrades#releases). | The peer, and the release to upgrade to | Once a minute for each peer, for up to 10 peers |
    //! | The operating system refuses a dial, for example for lack of ports. | The addresses and the system's error | Each cause once a minute in one program |
    //!
    //! # Warnings in the overview
    //!
    //! The overview reports a lane that does not open once it has been missing for 10 s (twice `handshake_timeout`). It
    //! shows a lane that has timed out for about five minutes after the last timeout. An embedded `Endpoint` also
    //! provides its overview to its peers.
    //!
    //! # Inside another program
    //!
    //! A node can run inside a web server, a synchronous wrapper or a C program. Start it on a tokio runtime that is
    //! built with `enable_all()` and keeps running. Without timers, the start fails with `StartError::NoTimers`. The
    //! node detects that case by catching a panic of tokio, so your panic hook runs first. With `panic = "abort"`, the
    //! program ends instead of getting the error.
    //!
    //! - **Other runtimes can use the node.** Discovery, the HTTP server, processes and functions run on the node's
    //!   runtime, whichever runtime sets them up. If you call `serve_http` from another runtime, that runtime takes
    //!   over each HTTP connection that has waited for 100 ms. So `/live` can still report that the node's runtime
    //!   hangs.
    //! - **Your callbacks run on the runtime that registered them.** This applies to broadcast stores, the cost oracle
    //!   and your own discovery providers. A `current_thread` runtime runs them only during `block_on`, so register
    //!   them from a runtime that keeps running.
    //! - **If that runtime ends, the callbacks move to the node's runtime.** A callback that is running at that moment
    //!   is canceled. If it was a store's merge or a discovery lookup, the node retries it.
    //! - **Your blocking work does not delay writes to the `state_dir`,** because each write of the membership or of a
    //!   fencing token has its own short-lived thread. But `Disk`, a contact file, certificate reloads and the key
    //!   derivation for a secret use tokio's blocking pool, so they wait if your work fills it.
    //! - **A lost connection raises no SIGPIPE**, so the program need not ignore that signal.

    pub use partisan_proto::processes::keyed::KeyedCounts;
    #[doc(no_inline)]
    pub use partisan_proto::processes::overview;
    pub use partisan_proto::types::TraceParent;
    pub use partisan_proto::types::{LossCause, LossCounts};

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
