//! The exhaustive types of the simulator in the last release.

frozen! {
    partisan_sim::showcase::applications::actors {
        struct Task { id request caller until }
        enum SiloCall { Ask Vote Active }
        enum SiloCast { Pass GiveBack Tick }
        struct SiloOptions { voters lease idle }
        enum SiloReply { Answer Unavailable Granted Denied Active }
        enum Denied { Held Young }
    }
    partisan_sim::showcase::applications::cache {
        enum CacheCall { Get Put Caches }
        enum CacheCast { Forget }
        enum CacheReply { Value Stored Busy Caches }
    }
    partisan_sim::showcase::applications::chat {
        enum ChatCall { Enter Say Read Shown Compare Take Store }
        enum ChatReply { Said Refused Full Lines Shown Differs Done Store }
        struct Line { dot after nick text }
    }
    partisan_sim::showcase::applications::kv {
        enum KvCall { Get Put Contents Root Step Store }
        enum KvCast { Held GiveUp }
        enum KvReply { Found Stored Refused Contents Root Step Store }
        struct Subject { key dot }
        struct Update { object confirm }
    }
    partisan_sim::showcase::applications::kv::object {
        struct Dot { writer number }
    }
    partisan_sim::showcase::applications::kv::replica {
        struct Leaf { index digests }
        struct Limits { key value keys siblings writers }
        enum Refusal {
            KeyTooLong ValueTooLong TooManyKeys TooManySiblings TooManyWriters Busy TooFewCopies
        }
        struct Step { branches leaves objects wanted }
    }
    partisan_sim::showcase::applications::kv::tree {
        struct Branch { level index children }
        enum Differs { Branch Leaf }
    }
    partisan_sim::showcase::applications::router {
        struct Heard { events dropped }
        struct Event { session number topic payload }
        enum RouterCall { Open Close Subscribe Unsubscribe Publish Reach }
        enum RouterCast { Topics Changes Tell Forward Tick }
        enum RouterRefusal { NoSession TooManySessions TooManySubscriptions TopicTooLong NotHere }
        enum RouterReply { Opened Done Published Reach Refused }
        struct Session { router number }
    }
    partisan_sim::check {
        struct Violation { kind at node explanation }
        enum ViolationKind {
            Alternation Resurrection Order Duplicate Misdelivered Monitor Exit Link Call
            Acknowledgement Causality Loop FalseFailure Partition AnsweredTwice Altered Tree NotSelf
            SendOnClosed WakeInThePast Codec Livelock Unanswered Membership Views Connections Leak
            Untold Parted Undelivered Promise Restless Panic Nondeterminism Overrun Flooded
            Impatient
        }
    }
    partisan_sim::draw {
        enum Label {
            Latency PrefixLoss Notice Node Faults Work Bootstrap Size Graph Place Story Application
            Process Lookup Specs
        }
    }
    partisan_sim::explore {
        struct Moment { at node fault message sent }
        enum Covered { Everything UpToCounterexample UpToLimit }
        struct Explored { states transitions node_steps depth bytes seconds covered counterexample }
        enum Fault { Loss Duplicate Overtaking Delay Crash Restart }
        enum Order { Any Connection Sending }
    }
    partisan_sim::explore::cluster {
        enum Packet { Do Wake Dial Accepted Refused Unanswered Frame Closed Broken LostDial Lost }
        enum Load { Join Leave Broadcast Deliver Monitor Call }
        enum Task { Join Leave Broadcast Deliver Monitor Call End }
    }
    partisan_sim::explore::linearizable {
        enum Access { Write Read }
        struct Operation { asked answered access }
    }
    partisan_sim::explore::protocols {
        struct AlsbergDay { 0 }
        enum Version { Plain OneRetry EndlessRetries Numbered }
        enum Kind { Direct Acknowledged Rumor AntiEntropy }
        struct Mail { 0 }
        struct ReplicatedLog { votes }
        struct TerminationProtocol {}
        struct ThreePhaseCommit {}
        struct TwoPhaseCommit { repeats counts_late_votes }
    }
    partisan_sim::measure {
        struct Distances { sources pairs mean diameter last_hop reach }
        struct Flood { hops parents reached last_hop copies }
        struct Histogram { counts }
        struct Shape {
            nodes components largest degrees in_degrees symmetric accuracy clustering path diameter
            last_hop reach distances
        }
    }
    partisan_sim::network {
        struct LinkView { id peer peer_id in_flight severed }
        struct Bandwidth { bytes_per_second shared }
        enum Cut { Reset Silent OneSide }
        enum Death { Process Machine Drawn }
    }
    partisan_sim::network::latency {
        enum Latency { Uniform Regions Links Plane }
    }
    partisan_sim::network::rules {
        struct InFlight<'_> { at from to connection frame }
    }
    partisan_sim::run {
        struct MemoryProbe { in_use peak reset }
        struct Plan { faults work bootstrap }
        struct Report {
            hash events frames simulated wall_seconds formed_seconds peak_bytes bytes_per_node
            planned_faults planned_work violations trace
        }
    }
    partisan_sim::run::fault {
        enum FaultClass {
            Crash Pause Partition Cut Refuse BlackHole Clog Slow LongMessage Receiver SharedName
            LostState Addresses Clock Absence Spec HalfStep TurnedClock
        }
        enum Cure { Start Resume Heal AcceptDials AnswerDials Unclog Hasten Widen Read Return }
        enum Fault {
            Crash Pause Partition CutConnection CutOne RefuseDials BlackHole Clog Slow LongMessage
            PauseReceiver Return SwapAddresses Renumber DieHalfway TurnClock Cure
        }
    }
    partisan_sim::run::story {
        struct Plan { faults work }
        enum Story { Contact Chain Random FlashCrowd MassFailure Churn }
    }
    partisan_sim::run::workload {
        enum Bootstrap { Contact Chain Random AtOnce }
        enum Load {
            None Traffic Churn Relay Broadcast Processes Kv Router Actors Chat Groups Cache Streams
            Leases
        }
        enum Work {
            Join Leave Remove Disconnect Send InjectPartition ResolvePartitions Broadcast Write Deed
            Use Parcels SendLong
        }
    }
    partisan_sim::run::workload::deed {
        enum Aim { Process Name }
        enum Deed<()> {
            Spawn End Watch Unwatch WatchNode Subscribe Unsubscribe Link Unlink Exit Trap Register
            Remind Cancel Ask Abandon Send
        }
        enum Ending { Normal Shutdown Own }
        enum Manner<()> { AtOnce Later Never Ends Elsewhere }
        struct Road { channel key }
    }
    partisan_sim::world {
        enum DriverError { WallClock LateInbox }
        enum Wire { Encoded Typed }
        struct Restart { keep_state new_address }
        enum Happened {
            Start Accepted Opened OpenFailed Received Secured Closed Congested Drained Command
            Answered Process Flow Reseeded Wake
        }
        struct Step<'_> { now node happened told actions wake_at }
    }
    partisan_sim::world::node_host {
        struct Observed { deliveries broadcasts notifications replies }
    }
    partisan_sim::world::store {
        struct Entry { version key }
        enum StoreMessage { Holdings Newer }
    }
}
