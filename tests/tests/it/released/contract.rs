//! No exhaustive public enum gains a variant, and no struct without a default gains a field.
//!
//! This program uses those types as a program for a release may: it matches them exhaustively. It only
//! has to compile. If it does not, users' programs break too. A new control message travels in
//! `ControlMessage::Custom` instead.
//!
//! The modules list every such type of the last release. The functions below use the main ones with
//! the types of their fields.

/// Matches each enum with these variants and no others, and each struct with these fields and no
/// others. `S` and `M` stand for a server and a state machine.
macro_rules! frozen {
    ($($($module:ident)::+ {
        $($kind:ident $name:ident $(<$($argument:tt),+>)? { $($part:tt)* })+
    })+) => {
        $(const _: () = {
            use $($module)::+ as module;
            $(const _: () = {
                fn whole<S: super::GenServer, M: super::GenStatem>(
                    value: module::$name $(<$($argument),+>)?,
                ) {
                    whole!(value, $kind module::$name { $($part)* });
                }
            };)+
        };)+
    };
}

macro_rules! whole {
    ($value:ident, enum $module:ident::$name:ident { $($variant:ident)* }) => {
        match $value { $($module::$name::$variant { .. } => {})* }
    };
    ($value:ident, struct $module:ident::$name:ident { $($field:tt)* }) => {
        let $module::$name { $($field: _),* } = $value;
    };
}

mod proto;
mod sim;
mod tokio;

use bytes::Bytes;
use partisan_proto::config::StaticPeer;
use partisan_proto::interface::{Call, Delivery, Lane, Server, Snapshot, SpawnOptions};
use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::gen_server::GenServer;
use partisan_proto::processes::behaviour::gen_statem::{self, GenStatem, Timeout};
use partisan_proto::processes::behaviour::{Info, StoreQuestion};
use partisan_proto::types::{
    HandlerId, Host, Instance, MessageId, MonitorId, Reference, ReplyTo, RequestId, Serial, Target,
    TimerId,
};
use partisan_proto::wire::{Destination, Entry, Presence};
use partisan_proto::{
    Action, Address, Broadcast, ChannelId, Contact, ExitReason, Incarnation, Member, NodeId,
    NodeOptions, ProcessId, Send, SendReliable,
};
use partisan_sim::showcase::applications::actors::SiloOptions;
use partisan_tokio::Settings;
use partisan_tokio::process::NodeChange;
use partisan_tokio::settings::{Config, DriverConfig};

/// A driver must carry out every action, so it would miss a new one.
fn act(action: Action) -> &'static str {
    match action {
        Action::Open { connection: _, addresses: _, timeout: _ } => "open",
        Action::Send { connection: _, frame: _ } => "send",
        Action::Close { connection: _, reason: _, flush: _ } => "close",
        Action::Deliver(Delivery {
            from: _,
            channel: _,
            relayed: _,
            destination: _,
            payload: _,
        }) => "deliver",
        Action::DeliverBroadcast(_) => "deliver a broadcast",
        Action::Signal { process: _, signal: _ } => "signal",
        Action::Serve(_) => "serve",
        Action::End { process: _, reason: _ } => "end",
        Action::Reply { ticket: _, result: _ } => "reply",
        Action::Persist(_) => "persist",
        Action::Ask { id: _, question: _ } => "ask",
        Action::Notify(_) => "notify",
    }
}

/// The events of processes, servers and state machines.
fn told<M: GenStatem>(input: Input, info: Info, event: gen_statem::Event<M>, store: StoreQuestion) {
    match input {
        Input::Message { from: _, channel: _, payload: _ } => {}
        Input::Request { reply_to: _, payload: _ } => {}
        Input::Signal(_) => {}
    }
    match info {
        Info::Message { from: _, channel: _, payload: _ } => {}
        Info::Signal(_) => {}
    }
    match event {
        gen_statem::Event::Call(_, _) | gen_statem::Event::Cast(_) => {}
        gen_statem::Event::Info(_) | gen_statem::Event::Internal(_) => {}
        gen_statem::Event::Timeout(Timeout::Event | Timeout::State | Timeout::Named(_), _) => {}
    }
    match store {
        StoreQuestion::Merge { key: _, payload: _ } => {}
        StoreQuestion::IsStale { key: _ } | StoreQuestion::Fetch { key: _ } => {}
        StoreQuestion::Exchange { peer: _ } => {}
    }
}

/// The events of other nodes and processes.
fn heard(
    broadcast: partisan_tokio::messaging::Broadcast,
    change: NodeChange,
    reason: ExitReason,
    reference: Reference,
    target: Target,
) {
    match broadcast {
        partisan_tokio::messaging::Broadcast::Message(_)
        | partisan_tokio::messaging::Broadcast::Missed(_) => {}
    }
    match change {
        NodeChange::Up { instance: _, spec: _ } => {}
        NodeChange::Down { instance: _, reason: _ } => {}
    }
    match reason {
        ExitReason::Normal | ExitReason::Shutdown | ExitReason::ShutdownWith(_) => {}
        ExitReason::Kill | ExitReason::Killed | ExitReason::NoProcess => {}
        ExitReason::NoConnection | ExitReason::SystemLimit => {}
        ExitReason::Panicked(_) | ExitReason::Other(_) => {}
    }
    match reference {
        Reference::Process(_) | Reference::Request(_) => {}
        Reference::Name { node: _, name: _ } => {}
    }
    match target {
        Target::Process(_) | Target::Name(_, _) => {}
    }
}

/// The options for starting a node.
fn starts(member: Member, seed: [u8; 32]) -> (NodeOptions, Settings) {
    let Member { incarnation, spec } = member;
    let presence = Presence { incarnation, joined: incarnation, spec: spec.clone() };
    let entry = Entry { node: spec.id(), removed: Incarnation(0), presence: Some(presence) };
    let name = spec.name().clone();
    let snapshot =
        Snapshot { name: name.clone(), incarnation, joined: incarnation, entries: vec![entry] };
    let spec = (*spec).clone();
    let options = NodeOptions { spec, incarnation, seed, snapshot: Some(snapshot), manager: None };
    let address = Address { host: Host::Ip([127, 0, 0, 1].into()), port: 0 };
    let settings = Settings {
        name,
        listen: vec![address],
        advertise: vec![],
        tags: vec![],
        state_dir: None,
        config: Config::default(),
        driver: DriverConfig::default(),
    };
    (options, settings)
}

/// The commands to a node.
fn commands(to: NodeId, payload: Bytes) -> (Send, SendReliable, Broadcast, Contact, StaticPeer) {
    let (channel, destination) = (ChannelId::DEFAULT, Destination::Inbox);
    let send = Send {
        to,
        channel,
        key: None,
        destination: destination.clone(),
        relay: false,
        payload: payload.clone(),
    };
    let reliable = SendReliable {
        to,
        channel,
        key: None,
        destination,
        payload: payload.clone(),
        expires: None,
        relay: false,
        label: None,
        ordered: false,
        id: None,
    };
    let broadcast = Broadcast { handler: HandlerId::from_u64(1), key: Bytes::new(), payload };
    let name: partisan_proto::NodeName = "alice@127.0.0.1".parse().unwrap();
    let contact = Contact { name: Some(name.clone()), addresses: vec![] };
    (send, reliable, broadcast, contact, StaticPeer { name, addresses: vec![] })
}

/// The identifiers of nodes, processes and messages.
fn identifiers(node: NodeId) -> (MessageId, ProcessId, ReplyTo, MonitorId, TimerId) {
    let (birth, owner, number) = (Incarnation(1), Serial(1), 1);
    let origin = Instance { node, incarnation: birth };
    let request = RequestId { owner, number };
    (
        MessageId { origin, sequence: 1 },
        ProcessId { node, birth, serial: owner },
        ReplyTo { node, birth, request },
        MonitorId { owner, number },
        TimerId { owner, number },
    )
}

/// The options of processes and calls.
fn processes(server: Server, request: RequestId) -> (SpawnOptions, Call, SiloOptions) {
    let lane = Lane { channel: ChannelId::DEFAULT, key: None };
    let span = std::time::Duration::from_secs(1);
    (
        SpawnOptions { link: None, monitor: None, name: None, trap_exit: true },
        Call { request, server, payload: Bytes::new(), timeout: Some(span), lane },
        SiloOptions { voters: vec![], lease: span, idle: span },
    )
}
