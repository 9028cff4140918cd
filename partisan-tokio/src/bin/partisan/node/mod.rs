//! `partisan node`: runs a node until it is told to stop.

pub(crate) mod console;
mod editor;
mod events;
pub(crate) mod log;
mod prompt;
mod settings;

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use partisan_proto::internals::host::panic_text;
use partisan_tokio::messaging::{Broadcast, Broadcasts, Overflow};
use partisan_tokio::program::requests::{LogLevel, Reply};
use partisan_tokio::program::{self, HANDLER, Host, Operator, harmless, name, perform};
use partisan_tokio::{Mailbox, Node, Service};
use tokio::sync::mpsc;

use crate::arguments::{CtlCommand, NodeArguments};
use crate::failure::Failure;
use crate::table::{caveat, render};
use console::{Console, Line};
use log::Log;
use prompt::Entered;

/// How many service notices are buffered for the console, which opens only after the node starts.
const MAX_NOTICES: usize = 1024;

/// The service's [`Operator`]: prints notices on the console and controls the log level.
#[derive(Debug)]
struct Terminal {
    notices: mpsc::Sender<String>,
    log: Log,
}

impl Operator for Terminal {
    fn tell(&self, text: &str) {
        // A notice is dropped if the queue is full, just as the console drops lines rather than
        // block.
        let _ = self.notices.try_send(text.into());
    }

    fn log_level(&self, level: Option<LogLevel>) -> Option<LogLevel> {
        if let Some(level) = level {
            self.log.set_level(level);
        }
        Some(self.log.level())
    }
}

/// Runs a node until it is told to stop.
pub(crate) async fn run(arguments: NodeArguments) -> Result<(), Failure> {
    let (plan, log) = settings::load(arguments)?;
    let (sender, mut notices) = mpsc::channel(MAX_NOTICES);
    let terminal = Arc::new(Terminal { notices: sender, log: log.clone() });
    let subscribe =
        |node: &Node, events| (events, node.broadcasts(HANDLER, Overflow::DropOldest).ok());
    let (service, host, (events, broadcasts)) = program::start(plan, terminal, subscribe).await?;

    let node = service.node().clone();
    let banner = banner(&service);
    let stopping = service.stopping();
    let (console, lines) = Console::open(&node.name(), log);

    let mut event_printer = None;
    let work = async {
        banner.iter().for_each(|line| console.print(line));
        print_all(&node, &console, broadcasts);
        event_printer =
            Some(tokio::spawn(events::print_events(node.clone(), events, console.clone())));
        tokio::select! {
            biased;
            () = stopping => {}
            () = run_commands(&host, &console, lines) => {}
        }
        console.print("stopping; a second signal stops at once");
        Ok::<_, Infallible>(())
    };
    let outcome = tokio::select! {
        biased;
        outcome = fail_on_panic(service.run_with(work)) => outcome,
        () = events::print_notices(&mut notices, &console) => Ok(()),
    };

    // Print the notices that were still queued when the service stopped.
    while let Ok(text) = notices.try_recv() {
        console.print_timed(&text);
    }
    // The task that prints events exits once the node has stopped.
    if let Some(event_printer) = event_printer {
        let _ = event_printer.await;
    }
    console.close();
    outcome
}

/// Turns the panic that has ended the node into an ordinary failure of the program.
async fn fail_on_panic(service: impl Future) -> Result<(), Failure> {
    AssertUnwindSafe(service).catch_unwind().await.map(drop).map_err(|panic| {
        Failure::failed(format!("the node has ended by a panic: {}", panic_text(&*panic)))
    })
}

/// The startup banner: the node's addresses, its HTTP pages and any warnings.
fn banner(service: &Service) -> Vec<String> {
    let node = service.node();
    let first = format!("{} listens; cluster {}", node.spec(), node.config().cluster);
    let pages = service.http_addresses().iter().map(|at| format!("http://{at}/ shows this node"));
    let warnings = service.warnings().iter().map(|warning| format!("! {warning}"));
    [first].into_iter().chain(pages).chain(warnings).collect()
}

/// Prints messages, broadcasts and the events of the roster.
fn print_all(node: &Node, console: &Console, broadcasts: Option<Broadcasts>) {
    if let Ok(inbox) = node.inbox() {
        tokio::spawn(print_messages(node.clone(), inbox, console.clone()));
    }
    tokio::spawn(events::print_roster(node.clone(), console.clone()));
    if let Some(broadcasts) = broadcasts {
        tokio::spawn(print_broadcasts(node.clone(), broadcasts, console.clone()));
    }
}

/// Runs commands from the console until one of them stops the node.
async fn run_commands(host: &Host, console: &Console, mut lines: mpsc::Receiver<Line>) {
    while let Some(line) = lines.recv().await {
        let Line::Text(text) = line else { return };
        match prompt::parse(&text) {
            Ok(Entered::Quit) => return,
            Ok(Entered::Nothing) => {}
            Ok(Entered::Help(text)) => console.print(text.trim_end()),
            Ok(Entered::CtlCommand(command)) => {
                run_command(host, console, &command).await;
                if matches!(command, CtlCommand::Retire) {
                    return;
                }
            }
            Err(error) => console.error(&error),
        }
    }
    // The node keeps running after its input pipe is closed.
    std::future::pending().await
}

async fn run_command(host: &Host, console: &Console, command: &CtlCommand) {
    let mut reply = perform(host, command.request()).await;
    if let Some(caveat) = caveat(&reply) {
        console.print(caveat);
    }
    command.filter(&mut reply);
    match reply {
        Reply::Done(text) if text.is_empty() => {}
        Reply::Error(text) => console.error(&text),
        reply => console.print(render(&reply).trim_end()),
    }
}

async fn print_messages(node: Node, mut inbox: Mailbox, console: Console) {
    while let Some(message) = inbox.recv().await {
        let from = name(&node, message.from);
        let channel = node.config().channels.name(message.channel);
        let channel = channel.map_or_else(|| "?".into(), ToString::to_string);
        let text = message
            .decode::<String>()
            .unwrap_or_else(|_| format!("({} bytes)", message.payload.len()));
        console.print(&format!("{from} on {channel}: {}", harmless(&text)));
    }
}

/// Prints the broadcasts of other nodes.
async fn print_broadcasts(node: Node, mut broadcasts: Broadcasts, console: Console) {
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
        let from = name(&node, message.from());
        console.print(&format!("{from} to all: {}", harmless(&text)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_that_the_service_resumes_gives_the_exit_code_1() {
        let failure = fail_on_panic(async { panic!("a bug") }).await.unwrap_err();
        assert_eq!(failure.code, 1);
        assert!(failure.text.ends_with("a bug"), "{}", failure.text);
    }
}
