//! `partisan erlang`: joins a cluster of Erlang nodes, and sends and prints messages.

use partisan_tokio::NodeName;
use partisan_tokio::erlang::{
    Content, Mailbox, Manager, Node, NodeError, NodeEvent, Notification, RemoteRef, Settings,
    StartError, Term, TlsFiles,
};

use crate::arguments::{ErlangArguments, ErlangManager, LogFormat};
use crate::failure::Failure;
use crate::node::console::{Console, Line};
use crate::node::log::Log;
use crate::node::signals::Signals;
use crate::node::tell::harmless;

const HELP: &str = "\
NODE NAME TEXT  send a text to the process NAME on NODE, as in: alice sink hello
members         list the members
help            show this
quit            leave the cluster and stop";

/// Runs a node until it is told to stop. It leaves the cluster then.
pub(crate) async fn run(arguments: ErlangArguments) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let mut settings = Settings::new(arguments.name).listen(arguments.listen);
    settings = settings.manager(match arguments.manager {
        ErlangManager::Pluggable => Manager::Pluggable,
        ErlangManager::HyParView => Manager::HyParView,
    });
    settings.advertise = arguments.advertise;
    settings.tls = arguments.certificate.zip(arguments.key).map(|(certificate, key)| {
        let files = TlsFiles::new(certificate, key);
        match arguments.authority {
            Some(authority) => files.authority(authority),
            None => files,
        }
    });
    let node = Node::start(settings).await.map_err(|error| {
        let text = format!("the node cannot start: {error}");
        let usage = matches!(error, StartError::Spec(_));
        if usage { Failure::usage(text) } else { Failure::failed(text) }
    })?;
    let mailbox = node.register(&arguments.register).await;
    let mailbox = mailbox.map_err(|error| Failure::usage(error.to_string()))?;
    let log = Log::start(node.name().clone(), LogFormat::Text, None);
    let (console, lines) = Console::open(node.name(), log);
    let (name, address) = (node.name(), node.address());
    console
        .print(&format!("{name} listens at {address}; messages to {} appear here", mailbox.name()));
    tokio::spawn(print_events(node.clone(), console.clone()));
    tokio::spawn(print_messages(mailbox, console.clone()));
    for address in arguments.join {
        if let Err(error) = node.join(address).await {
            console.print(&format!("cannot join {address}: {error}"));
        }
    }
    tokio::select! {
        biased;
        () = obey(&node, &console, lines) => {}
        () = signals.stop() => {}
    }
    console.print("leaving; a second signal stops at once");
    tokio::select! {
        biased;
        () = async {
            // Otherwise all members would dial this node for ever.
            let _ = node.leave().await;
            node.shutdown().await;
        } => {}
        () = signals.stop() => {}
    }
    console.close();
    Ok(())
}

/// Handles input until it asks to quit. The end of a pipe does not.
async fn obey(node: &Node, console: &Console, mut lines: tokio::sync::mpsc::Receiver<Line>) {
    while let Some(line) = lines.recv().await {
        let Line::Text(text) = line else {
            return;
        };
        match text.trim() {
            "" => {}
            "quit" | "exit" => return,
            "help" => console.print(HELP),
            "members" => console.print(&members(node)),
            line => match send(node, line).await {
                Ok(()) => {}
                Err(error) => console.print(&format!("error: {error}")),
            },
        }
    }
    std::future::pending().await
}

/// Sends what a line says: the node, the name of the process and the text.
async fn send(node: &Node, line: &str) -> Result<(), String> {
    let mut words = line.splitn(3, char::is_whitespace);
    let (Some(to), Some(process), Some(text)) = (words.next(), words.next(), words.next()) else {
        return Err("write the node, the name of a process and a text; `help` lists more".into());
    };
    let member = find(node, to)?;
    let sent = node.send(&RemoteRef::name(member, process), text).await;
    sent.map_err(|error: NodeError| error.to_string())
}

/// The member with this name. The part before the `@` is enough if it is unique.
fn find(node: &Node, name: &str) -> Result<NodeName, String> {
    let members = node.members();
    let names = members.iter().map(|member| member.name());
    let is_meant = |member: &&NodeName| {
        let short = member.as_str().split('@').next();
        member.as_str() == name || short == Some(name)
    };
    let mut meant = names.filter(is_meant);
    match (meant.next(), meant.next()) {
        (Some(member), None) => Ok(member.clone()),
        // In a HyParView cluster, neighbors pass on messages to others.
        (None, _) if name.contains('@') => NodeName::new(name).map_err(|error| error.to_string()),
        (None, _) => Err(format!("there is no member {name}; `members` lists them")),
        _ => Err(format!("several members are called {name}; write the full name")),
    }
}

fn members(node: &Node) -> String {
    let line = |member: &std::sync::Arc<partisan_tokio::erlang::NodeSpec>| {
        let state = match member.name() {
            name if name == node.name() => "this node",
            name if node.is_connected(name) => "connected",
            _ => "not connected",
        };
        format!("{} at {}, {state}", member.name(), member.addresses()[0])
    };
    node.members().iter().map(line).collect::<Vec<_>>().join("\n")
}

async fn print_events(node: Node, console: Console) {
    let mut events = node.events();
    // This task must not keep the node running.
    drop(node);
    while let Some(event) = events.next().await {
        let text = match event {
            NodeEvent::Notification(notification) => words(&notification),
            NodeEvent::Missed(count) => Some(format!("! {count} events were not printed")),
            _ => None,
        };
        if let Some(text) = text {
            console.tell(&text);
        }
    }
}

fn words(notification: &Notification) -> Option<String> {
    let called = |node: &Option<NodeName>| {
        node.as_ref().map_or_else(|| "a stranger".into(), ToString::to_string)
    };
    Some(match notification {
        Notification::MemberJoined(spec) => format!("+ {} is a member", spec.name()),
        Notification::MemberLeft(name) => format!("- {name} is not a member any longer"),
        Notification::Removed => {
            "! another node removed this one from the cluster; join again if that was a mistake"
                .into()
        }
        Notification::NodeUp(name) => format!("^ {name} is up"),
        Notification::NodeDown(name) => format!("v {name} is down"),
        Notification::DialFailed { address, reason } => {
            format!("  {address} cannot be reached: {reason}")
        }
        Notification::Unreachable { address, error } => {
            format!("  {address} cannot be reached: {error}")
        }
        Notification::MembershipRefused { node, error } => {
            format!("! the membership of {} is ignored: {error}", called(node))
        }
        Notification::FrameRefused { node, error } => {
            format!("! a message of {} is ignored: {error}", called(node))
        }
        Notification::GossipStorm(name) => {
            format!("! {name} never agrees on the membership; it is told less often now")
        }
        _ => return None,
    })
}

async fn print_messages(mut mailbox: Mailbox, console: Console) {
    while let Some(message) = mailbox.recv().await {
        let from = message.from.map_or_else(|| "?".into(), |name| name.to_string());
        let (kind, term) = match message.content {
            Content::Info(term) => ("", term),
            Content::Cast(term) => (" (cast)", term),
            Content::Call(call) => {
                let term = call.term().clone();
                // Only a caller that is gone does not get it.
                let _ = call.reply(&()).await;
                (" (call, answered with ok)", term)
            }
            _ => continue,
        };
        console.print(&format!("{from}{kind}: {}", harmless(&text(&term))));
    }
}

/// A text as it is, and everything else as Erlang writes it.
fn text(term: &Term) -> String {
    match term {
        Term::Binary(_) => term.as_text().unwrap_or_else(|| term.to_string()),
        _ => term.to_string(),
    }
}
