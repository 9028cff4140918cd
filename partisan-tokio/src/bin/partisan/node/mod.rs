//! `partisan node`: runs a node until it is told to stop.

mod application;
pub(crate) mod console;
mod control;
mod events;
pub(crate) mod log;
#[cfg(unix)]
mod monitor;
mod overlay;
mod partitions;
mod perform;
mod processes;
mod prompt;
mod reload;
mod service_manager;
mod services;
mod settings;
pub(crate) mod signals;
pub(crate) mod tell;
mod wall_clock;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use partisan_tokio::{
    Address, Broadcast, Broadcasts, Contact, DiscoveryConfig, EventStream, Mailbox, Node, Overflow,
    StartError,
};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::arguments::{Ask, NodeArguments};
use crate::failure::Failure;
use crate::requests::Reply;
use crate::table::render;
use console::{Console, Line};
use log::Log;
use prompt::Entered;
use service_manager::ServiceManager;
use services::Services;
use signals::{SignalAction, Signals};

/// A running node, and the means to stop it.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) node: Node,
    pub(crate) stop: Arc<Notify>,
    /// Whether the node leaves its cluster when it stops.
    pub(crate) is_retiring: Arc<AtomicBool>,
    pub(crate) ends: partitions::Ends,
    pub(crate) log: Log,
}

/// Runs a node until it is told to stop.
pub(crate) async fn run(arguments: NodeArguments) -> Result<(), Failure> {
    let mut plan = settings::load(&arguments)?;
    let mut signals = Signals::new()?;
    let manager = ServiceManager::find().map_err(|error| {
        Failure::failed(format!("the socket in NOTIFY_SOCKET cannot be used: {error}"))
    })?;
    let mut settings = plan.settings.clone();
    // Discovery is one of the services, which can change.
    settings.driver.discovery = DiscoveryConfig::default();
    let log = Log::start(settings.name.clone(), plan.log_format, plan.log_level);
    let (node, events) = tokio::select! {
        biased;
        started = Node::start_with_events(settings) => started.map_err(start_failure)?,
        () = signals.stop() => return Ok(()),
    };
    let broadcasts = node.broadcasts(overlay::HANDLER, Overflow::DropOldest).ok();
    // Probes reach the node before its joins and its discovery have begun.
    let starting = node.delay_ready();
    let (stop, ends) = (Arc::default(), partitions::Ends::default());
    let host =
        Host { node: node.clone(), stop, is_retiring: Arc::default(), ends, log: log.clone() };
    let mut services = match Services::open(&host, &plan).await {
        Ok(services) => services,
        Err(failure) => {
            node.shutdown().await;
            return Err(failure);
        }
    };
    let refused = join_all(&node, &plan.join).await;
    drop(starting);
    let (console, lines) = Console::open(&node.name(), log);
    console.print(&format!("{} listens; cluster {}", node.spec(), node.config().cluster));
    for page in services.pages() {
        console.print(&format!("{page} shows this node"));
    }
    for warning in &plan.warnings {
        console.print(&format!("! {warning}"));
    }
    refused.iter().for_each(|line| console.print(line));
    let events = print_all(&host, &console, events, broadcasts);
    tokio::spawn(manager.clone().report(node.clone()));
    obey(&host, &console, lines, &mut signals, async |host| {
        manager.reloading();
        let text = reload::reload(host, &arguments, &mut plan, &mut services).await;
        manager.reloaded();
        text
    })
    .await;
    manager.stopping();
    console.print("stopping; a second signal stops at once");
    tokio::select! {
        biased;
        () = stop_node(&host, &console) => {}
        () = signals.stop() => node.abort().await,
    }
    // The task of the events ends with the node.
    let _ = events.await;
    drop(services);
    console.close();
    Ok(())
}

async fn stop_node(host: &Host, console: &Console) {
    host.ends.end_all(&host.node).await;
    if !host.is_retiring.load(Ordering::Relaxed) {
        host.node.shutdown().await;
    } else if let Err(error) = host.node.retire().await {
        console.error(&format!("the node has not left: {error}; `remove` it on another node"));
    }
}

/// Begins to join each address. Returns a line for each one that the node refuses to join.
async fn join_all(node: &Node, addresses: &[Address]) -> Vec<String> {
    let mut refused = Vec::new();
    for address in addresses {
        if let Err(error) = node.join(Contact::at(address.clone())).await {
            refused.push(format!("cannot join {address}: {error}"));
        }
    }
    refused
}

/// Prints events, messages and broadcasts. The returned task ends with the node.
fn print_all(
    host: &Host,
    console: &Console,
    events: EventStream,
    broadcasts: Option<Broadcasts>,
) -> JoinHandle<()> {
    let node = &host.node;
    if let Ok(inbox) = node.inbox() {
        tokio::spawn(messages(node.clone(), inbox, console.clone()));
    }
    if let Some(broadcasts) = broadcasts {
        tokio::spawn(told_to_all(node.clone(), broadcasts, console.clone()));
    }
    let reminders = console.clone();
    let tell = move |text: &str| reminders.tell(text);
    tokio::spawn(partitions::remind(node.clone(), host.ends.clone(), partitions::REMINDER, tell));
    tokio::spawn(tell::events(node.clone(), events, console.clone()))
}

/// Wrong settings are usage errors, after which a service manager does not restart the node. An address or
/// a certificate that is missing at boot may be there a moment later.
fn start_failure(error: StartError) -> Failure {
    let usage = matches!(
        error,
        StartError::Settings(_)
            | StartError::SettingsFile { .. }
            | StartError::Config(_)
            | StartError::Spec(_)
            | StartError::IncompleteTls { .. }
            | StartError::Discovery(_)
    );
    let text = format!("the node cannot start: {error}");
    if usage { Failure::usage(text) } else { Failure::failed(text) }
}

/// Handles input, signals and requests until the node has to stop.
async fn obey(
    host: &Host,
    console: &Console,
    mut lines: tokio::sync::mpsc::Receiver<Line>,
    signals: &mut Signals,
    mut reload: impl AsyncFnMut(&Host) -> String,
) {
    let mut more = true;
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => match signal {
                SignalAction::Stop => return,
                SignalAction::Reload => console.tell(&reload(host).await),
            },
            () = host.stop.notified() => return,
            () = host.node.stopped() => return,
            line = lines.recv(), if more => match line {
                Some(Line::Text(text)) => match prompt::parse(&text) {
                    Ok(Entered::Quit) => return,
                    Ok(Entered::Nothing) => {}
                    Ok(Entered::Help(text)) => console.print(text.trim_end()),
                    Ok(Entered::Ask(ask)) => tokio::select! {
                        biased;
                        () = answer(host, console, &ask) => {}
                        () = signals.stop() => return,
                    },
                    Err(error) => console.error(&error),
                },
                Some(Line::Quit) => return,
                None => more = false,
            },
        }
    }
}

async fn answer(host: &Host, console: &Console, ask: &Ask) {
    let mut reply = perform::perform(host, ask.request()).await;
    ask.filter(&mut reply);
    match reply {
        Reply::Done(text) if text.is_empty() => {}
        Reply::Error(text) => console.error(&text),
        reply => console.print(render(&reply).trim_end()),
    }
    if matches!(ask, Ask::Retire) {
        host.stop.notify_one();
    }
}

async fn messages(node: Node, mut inbox: Mailbox, console: Console) {
    while let Some(message) = inbox.recv().await {
        let from = overlay::name(&node, message.from);
        let channel = node.config().channels.name(message.channel);
        let channel = channel.map_or_else(|| "?".into(), ToString::to_string);
        let text = message
            .decode::<String>()
            .unwrap_or_else(|_| format!("({} bytes)", message.payload.len()));
        console.print(&format!("{from} on {channel}: {}", tell::harmless(&text)));
    }
}

/// Prints the broadcasts of other nodes.
async fn told_to_all(node: Node, mut broadcasts: Broadcasts, console: Console) {
    while let Some(broadcast) = broadcasts.recv().await {
        let message = match broadcast {
            Broadcast::Message(message) if message.from() == node.id() => continue,
            Broadcast::Message(message) => message,
            Broadcast::Missed(count) => {
                console.print(&format!("! {count} broadcasts were not printed"));
                continue;
            }
        };
        let text = message
            .decode::<String>()
            .unwrap_or_else(|_| format!("({} bytes)", message.payload().len()));
        let from = overlay::name(&node, message.from());
        console.print(&format!("{from} to all: {}", tell::harmless(&text)));
    }
}
