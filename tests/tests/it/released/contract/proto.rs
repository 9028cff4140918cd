//! The exhaustive types of the protocol in the last release.

frozen! {
    partisan_proto {
        struct NodeOptions { spec incarnation seed snapshot manager }
    }
    partisan_proto::channels {
        struct LaneId { channel number }
    }
    partisan_proto::config {
        enum ExchangeSelection { Optimized Normal }
        enum OwnTrees { Never Repeating Always }
        enum StoreConfig { Core Application }
        struct StretchedKey { 0 }
        struct StaticPeer { name addresses }
        struct Secret { 0 }
    }
    partisan_proto::connections {
        struct ConnectionInfo { connection peer channel lane }
        struct PeerInfo { spec incarnation epoch round_trip last_failure failures }
    }
    partisan_proto::erlang {
        enum Action { Open Send Close Deliver Reply Down Notify }
        struct Delivery { to from message }
        enum Message { Info Cast Call Rpc Broadcast }
        struct Outbox { actions wake_at }
        enum RefKind { Pid Name Reference }
        struct RemoteRef { node kind }
    }
    partisan_proto::erlang::term {
        enum Term {
            Integer BigInteger Float Atom Opaque Tuple Map List ImproperList Binary BitString
        }
        enum OpaqueKind { Reference Function Port Pid }
    }
    partisan_proto::interface {
        enum Action {
            Open Send Close Deliver DeliverBroadcast Signal Serve End Reply Persist Ask Notify
        }
        struct Delivery { from channel relayed destination payload }
        struct Alias { process number }
        enum AliasUntil { TakenBack MonitorEnds }
        struct MonitorOptions { lane tag alias }
        struct Call { request server payload timeout lane }
        struct Request { reply_to servant payload }
        enum Servant { Process Function }
        enum Server { Process Function }
        struct ContactId { 0 }
        struct Parcel { to channel key cargo destination payload }
        struct Broadcast { handler key payload }
        struct Contact { name addresses }
        enum ExchangeSelector { All Peer Handler Exchange }
        struct Send { to channel key destination relay payload }
        struct SendReliable { to channel key destination payload expires relay label ordered id }
        struct Me { instance spec stopping }
        struct TlsBinding { 0 }
        enum ExchangeOutcome { Done Failed Ignored TimedOut Cancelled PeerDown }
        struct Lane { channel key }
        struct NodeFilter { tag present }
        enum ProcessAct {
            Ended Monitor Alias Unalias MonitorNode Demonitor MonitorNodes DemonitorNodes Subscribe
            Unsubscribe Link Unlink Exit TrapExit Call Abandon Reply ReplyBack SendAfter SendAt
            CancelTimer AwaitMembers
        }
        struct ProcessInfo { process names trap_exit links monitors watched_by timers }
        struct SpawnOptions { link monitor name trap_exit }
        struct ExchangeId { 0 }
        struct ExchangeInfo { exchange handler peer }
        enum ExchangeResult { Done Failed Ignored }
        enum Fetched { Found Stale Missing }
        enum Merged { New Stale Invalid Failed }
        struct QuestionId { 0 }
        struct PeerRoutes { instance epoch max_frame anchor channels }
        struct Snapshot { name incarnation joined entries }
    }
    partisan_proto::membership {
        struct Views { active passive }
    }
    partisan_proto::membership::client_server {
        enum Role { Server Client Other }
    }
    partisan_proto::membership::pluggable::member_set {
        enum Effect { Nothing Grew Joined Left }
        struct Limits { members removals spread memory }
        struct Merged { effect behind }
        enum Rejected { Malformed Collision Full }
    }
    partisan_proto::membership::pluggable::scamp {
        enum Version { V1 V2 }
    }
    partisan_proto::membership::pluggable::strategy {
        struct Saved { joined entries }
    }
    partisan_proto::messaging::broadcast {
        struct BroadcastTree { own root parent hops eager lazy }
    }
    partisan_proto::messaging::interposition {
        enum Fate { Dropped Passes }
        struct Passing<'_> { at side peer channel kind payload }
        enum Side { Sending Receiving }
        enum Verdict<()> { Pass Drop Delay Duplicate Rewrite }
    }
    partisan_proto::processes {
        enum Effect { Act Send Broadcast Register Spawn Report End }
        enum Input { Message Request Signal }
    }
    partisan_proto::processes::behaviour {
        enum Info { Message Signal }
        enum StoreAnswer { New Stale Invalid Failed Found Missing Done Ignored }
        enum StoreQuestion { Merge IsStale Fetch Exchange }
        struct Answers<()> { replies bad_nodes }
        enum AnswerError { Call Decode }
        enum Never {}
        enum Severity { Progress Warning Error }
        enum Started { Running Ignored }
        struct Statistics { age calls casts infos not_understood held dropped }
        struct Status { parent suspended state statistics }
        enum TraceEvent { Call Cast Info }
    }
    partisan_proto::processes::behaviour::gen_event {
        enum Answer<()> { Done Answered Deleted Handlers }
        enum Ask<(), ()> { Notify Query Add Delete Swap Which }
        enum Handled { Keep Remove Swap }
        struct HandlerExit { handler why }
        struct HandlerId { kind instance }
        enum Leaving { Deleted Swapped Removed Crashed OwnerEnded Stopped }
    }
    partisan_proto::processes::behaviour::gen_server {
        enum CallResult<S> { Reply NoReply }
        enum Init<S> { Run Ignore }
        enum Next<S> { Wait Timeout Continue Stop }
    }
    partisan_proto::processes::behaviour::gen_statem {
        enum Event<M> { Call Cast Info Internal Timeout }
        enum Action<M> { Reply Postpone NextEvent Start Update Cancel }
        enum Entry { Keep Repeat Stop }
        enum First<()> { State Ignore Stop }
        enum To<()> { Next Keep Repeat Stop }
        enum When { After At }
        enum Timeout<()> { Event State Named }
    }
    partisan_proto::processes::behaviour::membership {
        struct Membership {}
        struct Update { version members }
    }
    partisan_proto::processes::behaviour::supervisor {
        enum Answer { Started Done Children Count }
        enum Ask {
            StartChild TerminateChild DeleteChild RestartChild WhichChildren CountChildren HostChild
            ReleaseChild
        }
        enum Child { Id Process }
        struct ChildCount { specs active supervisors workers }
        struct ChildInfo { id process restarting kind restart shutdown significant }
        enum Lost { Restart Retry }
        enum AutoShutdown { Never AnySignificant AllSignificant }
        enum ChildKind { Worker Supervisor }
        enum Restart { Permanent Transient Temporary }
        enum Shutdown { Kill After Infinity }
        enum Strategy { OneForOne OneForAll RestForOne SimpleOneForOne }
    }
    partisan_proto::processes::groups {
        enum GroupCall { Join Leave Processes Groups Watch Unwatch Register Unregister Whereis }
        struct GroupChange { group process joined }
        enum GroupNews { Record Lost Compare Answer }
        enum GroupReply { Done NotHere Full Processes Groups Taken Free }
        enum Place { Group Name }
        struct RecordChange { place process joined }
        struct RecordPart { state after anew changes }
        struct RecordState { node server beat version }
        struct ServerRun { term birth serial }
    }
    partisan_proto::processes::leases {
        enum LeaseCall { Acquire Release Holder Compare }
        enum LeaseReply { Held Done Taken Free Unavailable NotHere OtherOptions Full }
    }
    partisan_proto::processes::streams {
        enum Arrival { Piece End Refused Lost }
        enum Progress { Continues Confirmed Failed }
    }
    partisan_proto::types {
        enum ExitReason {
            Normal Shutdown ShutdownWith Kill Killed NoProcess NoConnection SystemLimit Panicked
            Other
        }
        struct ChannelId { 0 }
        struct Epoch { 0 }
        struct Incarnation { 0 }
        struct Instance { node incarnation }
        struct MessageId { origin sequence }
        struct Ticket { 0 }
        struct MonitorId { owner number }
        struct ProcessId { node birth serial }
        struct ReplyTo { node birth request }
        struct RequestId { owner number }
        struct Serial { 0 }
        enum Target { Process Name }
        struct TimerId { owner number }
        enum Reference { Process Name Request }
        struct SelfDescribing<()> { 0 }
        struct NotRead<'_> { 0 }
        struct Address { host port }
        struct ChannelSpec { name parallelism }
        enum Host { Ip Name }
        struct Member { incarnation spec }
    }
    partisan_proto::wire {
        enum Destination { Inbox Name Process }
        struct BroadcastMessage { id hops own stored handler key payload }
        struct ReplyHeader { birth request failure }
        struct RequestHeader { birth request to }
        enum ServerAt { Process Name Function }
        struct Accept { proof spec epoch }
        struct Confirm { proof spec known }
        struct Delta { entries }
        struct Digest { entries hash }
        struct Entry { node removed presence }
        enum GoodbyeReason { Left Removed Stopping Requested NotWanted OtherManager }
        enum Gossip { Digest Summary Request Delta }
        struct Presence { incarnation joined spec }
        struct Request { nodes }
        struct Summary { first last entries }
        struct SummaryEntry { node hash removed present }
        struct Acknowledgement { upto also newest }
        struct CausalHeader { label number after elsewhere }
        struct Dependency { origin number }
        struct Elsewhere { to message age }
        struct InOrder { order after }
        struct NewestHeader { place number destination }
        struct ReliableHeader { sequence floor causal terms destination }
        struct Terms { order id }
        enum FlowMessage { Hold Resume Arriving }
        struct ReceiverId { 0 }
        enum Decoded { Frame Skipped Incomplete }
        struct Hello {
            versions features max_frame role incarnation epoch expected lane nonce cluster name
            channel
        }
        enum Role { Connector Acceptor }
        struct VersionRange { least most }
        struct PartitionId { origin incarnation number }
        struct ProcessAt { birth serial }
        enum ProcessMessage {
            Monitor Demonitor Down DownSeen Link Unlink Unlinked Exit Abandon Series Repeat Handled
            Settle Settled
        }
        enum TargetAt { Process Name }
        struct Refuse { refusal proof }
        struct RelayHeader { id target ttl hops flooded key cargo destination }
        struct RelayId { origin incarnation sequence }
        enum RelayedFrame { Message Reliable Acknowledgement }
    }
    // These are not part of the API, but nodes of the last release decode them.
    partisan_proto::internals::wire {
        struct Costs { old new }
        enum Declined { Full Placed Crowded }
        enum DisconnectReason { Evicted Replaced Leaving Withdrawn Exchanged }
        enum HyParViewMessage {
            Neighbor Accept Decline Disconnect Walk Shuffle ShuffleReply Removal Optimize Optimized
            Replace NotReplaced Switch Switched
        }
        struct NeighborAccept { seen exchange }
        struct NeighborDecline { why exchange }
        struct NeighborEnd { why hints }
        struct NeighborRequest { wish seen offer exchange }
        struct Optimize { round seen old costs }
        enum Priority { Low High Join Merge }
        struct Replace { round old costs }
        struct Round { initiator number }
        struct Shuffle { number hops path nodes }
        struct ShuffleReply { number path nodes }
        struct Switch { round seen candidate }
        struct Verdict { round seen accepted had_room }
        struct Walk { node hops joins }
        enum PartitionMessage { Inject Resolve Active }
        struct Announcement { id hops own subject }
        struct Graft { tree wanted }
        struct Heartbeat { root own number hops parent }
        struct Holdings { answer ranges }
        enum PlumtreeMessage { Heartbeats Prune IHave Graft NotFound Holdings Awake }
        struct Range { origin first last }
        struct Subject { handler key }
        enum TreeId { Shared Own }
        struct Wanted { id subject }
        enum RelayMessage { Failed Found Astray TooLarge }
        struct RelayNotice { id target hops }
        struct Introduction { incarnation spec }
        enum ScampMessage { Holds Subscribe Subscribed Forward Remove Replace Gone Heartbeat }
        enum StarMessage { Attach Servers Refer News Clients }
        struct StarPiece { entries last }
        struct LeaseMessage { round is_answer content }
    }
}

frozen! {
    partisan_proto::driver::built_in {
        struct Description { process names trap_exit links monitors watched_by timers waiting }
        enum Release { Start End }
        enum Served { Answer Spawn Overview }
        struct SpawnRequest { spawnable argument name trap_exit mailbox held }
        struct TreePart { eager lazy }
    }
    partisan_proto::driver::tls {
        struct Credentials { provider own check }
    }
    partisan_proto::endpoint {
        enum Io { Connect Read Write Shutdown Close Store }
    }
    partisan_proto::driver::discovery {
        struct NodeState<'_> { spec incarnation members is_connected }
    }
    partisan_proto::driver::call {
        struct CallRoute { peer connection }
        enum Deadline { After At }
    }
    partisan_proto::processes::groups {
        enum MemberChange { Joined Changed Left }
        enum MemberProtocol {}
    }
    partisan_proto::processes::keyed {
        struct KeyedCall<()> { key timeout call }
    }
    partisan_proto::processes::leases {
        struct FenceRequest { name holder reply_to }
    }
    partisan_proto::driver::mailbox {
        enum Arrival<'_> { Plain Indirect Broadcast }
        struct Load { messages bytes }
        enum Next { Message Missed }
        struct Sender { node session }
    }
    partisan_proto::processes::topics {
        enum WhenFull { Miss Wait }
    }
    partisan_proto::wire {
        struct RenewedCertificate { chain scheme signature }
    }
}

frozen! {
    partisan_proto::erlang {
        enum Command {
            Join SyncJoin Leave Remove Stop Register Unregister Send SendAcknowledged Cast Call Rpc
            Monitor Demonitor Respond Reject Broadcast
        }
        enum Event {
            Accepted Opened OpenFailed Received Closed Congested Drained Command Wake Skipped Encrypted
        }
    }
    partisan_proto::processes::overview {
        enum Receiver<'_> { Inbox Name Process }
    }
    partisan_proto::wire {
        enum ControlMessage {
            Confirm Accept Ping Pong Goodbye Gossip HyParView Scamp Star Plumtree Relay Partition Process
            Acknowledge Flow Silent ConfirmEither Lease Certificate Custom OnDemand
        }
        enum Frame { Hello App Control Refuse Broadcast Relayed Signal Reliable Newest Request Reply }
    }
}
