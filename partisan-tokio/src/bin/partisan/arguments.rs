//! The command line arguments.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use partisan_proto::internals::config::duration_text;
use partisan_tokio::NodeName;
use partisan_tokio::membership::{Address, Tag};
use partisan_tokio::program::requests::{LogLevel, State};
use partisan_tokio::program::{ManagerName, Provider};
use partisan_tokio::settings::ClusterName;

const EXIT_CODES: &str = "\
Exit codes:
  0  success; for a node, a graceful shutdown (`quit`, `ctl shutdown`, SIGTERM, SIGINT)
  1  the node could not start or stop, or a check of the demo failed
  2  invalid arguments or settings
  3  ctl: the node answered with an error, or is not healthy
  4  ctl: no node answers at the control socket";

const NODE_HELP: &str = "\
Settings come from the flags, from environment variables and from the file given with --config, in
this order of precedence. An annotated example of the file is partisan-tokio/examples/partisan.toml.

Every key of the file has an environment variable: PARTISAN_ and the key in capitals, with _ in place
of . and -, and without `config.`, such as PARTISAN_NAME, PARTISAN_LISTEN, PARTISAN_TLS_ENCRYPTION and
PARTISAN_CLUSTER. Lists are separated by commas. PARTISAN_CONFIG, PARTISAN_MANAGER,
PARTISAN_DISCOVER, PARTISAN_LOG_FORMAT, PARTISAN_LOG_LEVEL and PARTISAN_LOG_COMPONENTS are the flags
of these names.

The node reads commands from standard input, one on each line; `help` lists them. At a terminal it
shows a prompt with a history, and Ctrl-D or Ctrl-C stops the node. When the input comes from a pipe,
the node keeps running after the pipe is closed.

The node shuts down gracefully on SIGTERM, SIGINT, `quit` or `ctl shutdown`. It notifies its peers,
flushes its send queues, and stays a member of its cluster, so that it can rejoin. A second signal
stops it immediately. To leave the cluster permanently, use `leave` first.

On SIGHUP the node reloads its settings file and secret files, and applies the new contacts,
discovery, tags, secrets, control socket and HTTP address. It lists any other changed settings,
which need a restart.

The node prints the messages and broadcasts that it receives. It never waits for a slow reader of
its output; it drops lines instead and prints how many.

Example, three nodes of one cluster on one machine:
  partisan node --name a@127.0.0.1 --listen 127.0.0.1:9001 --control /tmp/a.sock
  partisan node --name b@127.0.0.1 --listen 127.0.0.1:9002 --join 127.0.0.1:9001
  partisan node --name c@127.0.0.1 --listen 127.0.0.1:9003 --join 127.0.0.1:9001
  partisan ctl --control /tmp/a.sock members
  partisan ctl --control /tmp/a.sock broadcast hello, everybody

For clusters of thousands of nodes, start each node with `--manager hyparview`. With
`--manager client-server`, each node needs a role: `--tag server` or `--tag client`.";

const CTL_HELP: &str = "\
Give the full name of a node (`store-1@10.0.0.1`), or the part before the `@` if that is unique.

Scripts in any language can use the socket. Requests and replies are JSON objects, one per line:
  {\"do\":\"members\"}  {\"do\":\"join\",\"address\":\"10.0.0.1:9000\",\"wait_ms\":5000}
  {\"members\":[...]}   {\"done\":\"...\"}   {\"error\":\"...\"}
A request has at most 64 KiB. Only the user who started the node can use the socket.";

const ERLANG_HELP: &str = "\
The node prints members and messages. It reads lines from standard input: the name of a node, the
name of a process and a text, which it sends as a binary. `help` lists more. It leaves the cluster
when it stops (`quit`, Ctrl-C, SIGTERM).

Example, with an Erlang node that listens at port 7101:
  partisan erlang --name rust@127.0.0.1 --join 127.0.0.1:7101
  alice sink hello
and in the shell of that node:
  partisan:forward_message({console, 'rust@127.0.0.1'}, hello).";

/// Run nodes of a Partisan cluster, control running ones, and watch a demonstration.
#[derive(Debug, Parser)]
#[command(name = "partisan", version = env!("PARTISAN_VERSION"), after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) task: Task,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Task {
    /// Run a node.
    #[command(after_help = NODE_HELP)]
    Node(Box<NodeArguments>),
    /// Send a request to a running node, through its control socket.
    #[command(after_help = CTL_HELP)]
    Ctl(CtlArguments),
    /// Watch real nodes form a cluster, exchange messages, and handle a crash, a restart and a
    /// leave.
    ///
    /// All nodes run in this process, on free ports of the loopback interface. The demo verifies
    /// every statement that it prints. The exit code is 0 only if all checks pass in time.
    Demo(DemoArguments),
    /// Join a cluster of Erlang nodes with Partisan 5.0 or 6, and send and print messages.
    #[command(after_help = ERLANG_HELP)]
    Erlang(Box<ErlangArguments>),
    /// Print a new secret of 256 random bits, for all nodes of one cluster
    ///
    /// Write it to a file that only you can read, and pass that file to every node:
    ///   (umask 077; partisan secret > secret)
    ///   partisan node --secret-file secret ...
    #[command(verbatim_doc_comment)]
    Secret,
    /// Print completions for a shell
    ///
    /// For example:
    ///   partisan completions bash > /etc/bash_completion.d/partisan
    ///   partisan completions zsh > /usr/local/share/zsh/site-functions/_partisan
    ///   partisan completions fish > ~/.config/fish/completions/partisan.fish
    #[command(verbatim_doc_comment)]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the man page, or write the man pages of all commands into a directory.
    Man {
        /// The directory, as in /usr/local/share/man/man1.
        directory: Option<PathBuf>,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NodeArguments {
    /// The node's name, unique in its cluster; by convention name@host.
    #[arg(long)]
    pub(crate) name: Option<NodeName>,
    /// The addresses to listen on, separated by commas, as in 10.0.0.1:9000 or [::1]:9000. Port 0
    /// means any free port; the node prints it at the start [default: 127.0.0.1:0].
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) listen: Vec<Address>,
    /// Join the cluster of the node at this address; may be repeated. The node retries until it
    /// succeeds.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) join: Vec<Address>,
    /// Discover the cluster's nodes and join them: dns:NAME:PORT (A and AAAA records),
    /// srv:_partisan._tcp.NAME (SRV records) or file:PATH (one address per line). May be repeated
    /// with different kinds, and replaces the providers in the settings file.
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) discover: Vec<Provider>,
    /// The addresses to advertise to other nodes instead of the listen addresses. Needed behind
    /// NAT, and when listening on 0.0.0.0 on a machine with several addresses and no default route.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) advertise: Vec<Address>,
    /// The settings file, in TOML.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The directory in which the node persists its membership. Without it, a restarted node must
    /// join again.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) state_dir: Option<PathBuf>,
    /// The membership manager, which decides which nodes are members and which are connected. All
    /// nodes of a cluster need the same one. Its settings are those in the file if the file
    /// configures this manager, or else the defaults.
    #[arg(long, value_enum)]
    pub(crate) manager: Option<ManagerName>,
    /// A tag that other nodes see; may be repeated. It makes the node a server or a client with
    /// `--manager client-server`, and can reserve a slot in HyParView's views.
    #[arg(long = "tag", value_delimiter = ',', value_name = "TAG")]
    pub(crate) tags: Vec<Tag>,
    /// Keep the roster, the list of all live nodes with their tags, and be in it.
    #[arg(long)]
    pub(crate) roster: bool,
    /// The name of the cluster. Nodes of other clusters are refused.
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<ClusterName>,
    /// A file with the secret that all nodes of the cluster share, at least 16 bytes long. White
    /// space around it is ignored. Nodes prove that they know the secret, never send it, and
    /// encrypt their connections. Without this flag the environment variable PARTISAN_SECRET can
    /// contain the secret itself. `partisan secret` makes one.
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// A file with the previous secret. The node accepts both secrets, so that you can rotate the
    /// secret one node at a time.
    #[arg(long, value_name = "FILE")]
    pub(crate) previous_secret_file: Option<PathBuf>,
    /// Listen beyond loopback without a secret. Anybody who reaches the node can then join the cluster and
    /// control its nodes.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Serve `partisan ctl` on this Unix socket. The node creates it, and removes it when it stops.
    #[arg(long, value_name = "SOCKET")]
    pub(crate) control: Option<PathBuf>,
    /// Serve metrics (/metrics), health (/health, /ready) and a live page (/) over HTTP at this
    /// address, as in 127.0.0.1:9464. The endpoints are read-only and have no authentication.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<Address>,
    /// A host name by which browsers and scrapers reach the HTTP address, besides localhost, IP
    /// addresses and the node's own host names; may be repeated. Other names are refused.
    #[arg(long = "http-host", value_delimiter = ',', value_name = "NAME")]
    pub(crate) http_hosts: Vec<String>,
    /// Show the live page to other machines too. It lists server keys, and the names of topics and groups.
    #[arg(long)]
    pub(crate) http_public_page: bool,
    /// The output format: human-readable text, or one JSON object per line with a UTC timestamp
    /// [default: text].
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub(crate) log_format: Option<LogFormat>,
    /// Log events at this level and above. `partisan ctl log` changes it while the node runs
    /// [default: error; with `--log-format json` info].
    #[arg(long, value_enum, value_name = "LEVEL")]
    pub(crate) log_level: Option<LogLevel>,
    /// Show `debug` and `trace` events only of these components [default: all].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "COMPONENTS")]
    pub(crate) log_components: Option<Vec<Component>>,
}

/// A source of log events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Component {
    /// Each event, timer and action of the protocol.
    Node,
    /// Dials, sessions and failure detection.
    Connections,
    /// Joins, members and neighbors.
    Membership,
    /// Broadcast trees.
    Messaging,
    /// Monitors and links.
    Processes,
    /// Groups, leases and keyed servers.
    Services,
    /// Everything outside the protocol, such as sockets and files.
    Driver,
}

/// A node's output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct CtlArguments {
    /// The node's control socket. Defaults to the environment variable PARTISAN_CONTROL.
    #[arg(long, value_name = "SOCKET", global = true)]
    pub(crate) control: Option<PathBuf>,
    /// Print the reply as one JSON object.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: CtlCommand,
}

// The commands of `ctl` and of the prompt. This is not a doc comment, because clap would use it as
// the help text of `ctl`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CtlCommand {
    /// List the members, their addresses, whether they are connected, and their tags.
    Members(MemberFilter),
    /// List all live nodes that have the roster on, with their addresses and tags.
    Roster {
        /// Only nodes with this tag, as in role=db or 'zone=eu-*'; may be repeated.
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
    },
    /// List every open connection.
    Connections,
    /// List the round-trip time and failed dials of each other member.
    Peers,
    /// Show how often each event has occurred since the start.
    Counters,
    /// Join the cluster of the node at an address.
    Join {
        /// The address of that node.
        address: Address,
        /// How long to wait for the result, as in 500ms; 0s does not wait. The join continues in
        /// the background afterward, until `remove ADDRESS` ends it.
        #[arg(long, default_value = "10s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// List the joins in progress, with the number of attempts and the reason of the last failure.
    Joins,
    /// Leave the cluster. The node continues alone.
    Leave,
    /// Move the keyed servers off a connected node. It keeps running, but accepts no more shards.
    Drain {
        /// The name of the node.
        node: String,
        /// Let the node accept shards again.
        #[arg(long)]
        undo: bool,
    },
    /// Remove another node, running or not, from the cluster. A node that is asked to remove itself
    /// leaves. With an address, stop trying to join it.
    Remove {
        /// The name of the node, or the address of a join.
        node: String,
    },
    /// List the node's neighbors in the overlay. Broadcasts and relayed messages travel through
    /// them.
    Neighbors,
    /// Show the active and the passive view of the membership manager.
    Views,
    /// Show this node's links in the broadcast tree of a given sender.
    Tree {
        /// The node that sends the broadcasts.
        root: String,
    },
    /// Send a text to all nodes of the cluster.
    Broadcast {
        /// The text.
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// List the processes of the node, or of another one.
    Processes {
        /// The other node.
        node: Option<String>,
    },
    /// Show the fullest mailboxes, groups, topics, leases and keyed servers of the node, or of
    /// another one. The other node may be any program that embeds the library.
    Overview {
        /// The other node.
        node: Option<String>,
    },
    /// List the shards and keyed servers of the node and of all connected ones.
    Shards {
        /// Only the nodes that have the shard of this key.
        #[arg(long)]
        key: Option<String>,
    },
    /// Show the process that is registered under a name on a node.
    Whereis {
        /// The name of the node.
        node: String,
        /// The registered name.
        name: String,
    },
    /// Show the number of calls in progress, and counters of past calls.
    Calls,
    /// List or change the node's tags. A restart resets them to those in its settings.
    Tags {
        /// Set a tag. One such as role=db replaces the tag with the same key. May be repeated.
        #[arg(long, value_name = "TAG")]
        set: Vec<String>,
        /// Remove a tag, given in full or by its key. May be repeated.
        #[arg(long, value_name = "TAG")]
        remove: Vec<String>,
    },
    /// Check that the node is healthy: it responds, can store its membership and is not isolated.
    /// The exit code is 0 only if it is.
    Health {
        /// Check readiness instead: the node has connected to its cluster at least once, if it has
        /// one.
        #[arg(long)]
        ready: bool,
    },
    /// Print the node's log level, or change it until the node stops.
    Log {
        /// The new level.
        #[arg(value_enum)]
        level: Option<LogLevel>,
    },
    /// Print events of the node as they happen, until interrupted: members, connections, joins,
    /// failures. With --json, one JSON object on each line.
    Monitor,
    /// List the injected partitions that the node is in.
    Partitions,
    /// Inject a test partition: this node and those near it stop sending to their neighbors.
    /// Prints the identifier of the partition.
    Partition {
        /// How many hops the partition reaches from this node.
        #[arg(long, default_value_t = 0)]
        ttl: u8,
        /// How long the partition lasts, as in 30s. Without it, the partition lasts until it is
        /// resolved.
        #[arg(long = "for", value_name = "SPAN", value_parser = parse_duration)]
        duration: Option<Duration>,
    },
    /// Heal an injected partition on all nodes.
    Resolve {
        /// The identifier of the partition, as `partitions` lists it.
        id: String,
    },
    /// Send a text to a node, relayed if it is not directly connected. Prints whether it arrived.
    Send {
        /// The name of the receiver. Use the full name if the sending node has only a partial view.
        node: String,
        /// The channel to use instead of `default`.
        #[arg(long)]
        channel: Option<String>,
        /// The text.
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Shut the node down gracefully. It stays a member of its cluster.
    Shutdown,
    /// Stop the node permanently. It leaves its cluster.
    Retire,
}

// No doc comment here, because clap would use it as the help text of the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct MemberFilter {
    /// Only members with this tag, as in role=db or 'zone=eu-*'; may be repeated.
    #[arg(long = "tag", value_name = "TAG")]
    pub(crate) tags: Vec<String>,
    /// Only members in this state.
    #[arg(long, value_enum)]
    pub(crate) state: Option<State>,
    /// Only members with this name, in full or up to the @, as in 'store-*'.
    #[arg(long)]
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DemoArguments {
    /// The number of nodes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=12))]
    pub(crate) nodes: u8,
    /// Do not pause between steps.
    #[arg(long)]
    pub(crate) fast: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ErlangArguments {
    /// The node's name, unique in its cluster: name@host.
    #[arg(long)]
    pub(crate) name: String,
    /// The address to listen on, to which all members connect. Port 0 means any free port.
    #[arg(long, default_value = "127.0.0.1:0", value_name = "ADDRESS")]
    pub(crate) listen: SocketAddr,
    /// Join the cluster of the node at this address; may be repeated. The node retries until it
    /// succeeds.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) join: Vec<SocketAddr>,
    /// The addresses to advertise to other nodes instead of the listen address.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) advertise: Vec<SocketAddr>,
    /// The registered name whose messages are printed.
    #[arg(long, default_value = "console", value_name = "NAME")]
    pub(crate) register: String,
    /// The membership manager of the Erlang nodes (`peer_service_manager`).
    #[arg(long, value_enum, default_value_t)]
    pub(crate) manager: ErlangManager,
    /// Encrypt all connections, as Erlang nodes do with `tls` set to `true`: a file with this
    /// node's certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(crate) certificate: Option<PathBuf>,
    /// A file with the private key of the certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub(crate) key: Option<PathBuf>,
    /// A PEM file with the CA certificates that sign the certificates of all members. Without it,
    /// members need no certificate.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub(crate) authority: Option<PathBuf>,
    /// The channels of this node, each as its name and options: data:2:monotonic:compressed. Peer
    /// discovery before Partisan 6.3 requires exactly those of the Erlang nodes, by default
    /// partisan_membership:compressed.
    #[arg(long, value_delimiter = ',', value_name = "CHANNEL")]
    pub(crate) channels: Vec<partisan_tokio::erlang::Channel>,
    /// Answer all calls to these names with {error, declined}; * stands for any text. The names of
    /// plum_db's anti-entropy are always declined.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub(crate) decline: Vec<String>,
    /// The maximum message size; longer messages are skipped. The default is 64 MiB, like
    /// `max_message_size` of Partisan 6.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(65_536..))]
    pub(crate) max_frame: Option<u32>,
    /// Authenticate by `hmac_secret` of Partisan 6.4: a file with the key in `peer_auth_secret`.
    #[arg(long, value_name = "FILE", group = "keys")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Authenticate by `gossip_keyring` of Partisan 6.4: a file with one key of
    /// `peer_auth_keyring`. Repeat it for each key, in their order.
    #[arg(long, value_name = "FILE", group = "keys")]
    pub(crate) keyring_file: Vec<PathBuf>,
    /// Also admit peers without a key, as `anonymous` in `peer_auth_methods` does.
    #[arg(long, requires = "keys")]
    pub(crate) allow_anonymous: bool,
    /// Listen beyond loopback although peers need neither a key nor a certificate. So does
    /// PARTISAN_INSECURE=true.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Use files with keys that every user of this machine can read or write. So does
    /// PARTISAN_DRIVER_ALLOW_OPEN_SECRET_FILES=true.
    #[arg(long)]
    pub(crate) allow_open_secret_files: bool,
}

/// The Erlang membership managers that this library supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ErlangManager {
    /// partisan_pluggable_peer_service_manager: every node is connected to every other.
    #[default]
    Pluggable,
    /// partisan_hyparview_peer_service_manager: each node is connected to a few others.
    #[value(name = "hyparview")]
    HyParView,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    duration_text::parse(text).ok_or_else(|| "write a whole number and a unit, as in 10s".into())
}
