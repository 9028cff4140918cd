//! `partisan erlang`: joins a cluster of Erlang nodes, and sends and prints messages.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use partisan_tokio::NodeName;
use partisan_tokio::erlang::{
    Authentication, Content, Mailbox, Manager, Node, NodeError, NodeEvent, Notification, RemoteRef,
    Settings, StartError, Term, TlsFiles,
};
use partisan_tokio::program::Signals;
use partisan_tokio::program::{harmless, open_file_error};

use crate::arguments::{ErlangArguments, ErlangManager, LogFormat};
use crate::failure::Failure;
use crate::node::console::{Console, Line};
use crate::node::log::Log;

const HELP: &str = "\
NODE NAME TEXT  send a text to the process NAME on NODE, as in: alice sink hello
members         list the members
help            show this
quit            leave the cluster and stop";

/// The maximum size of a key file, in bytes.
const MAX_KEY_FILE_SIZE: u64 = 1 << 20;

/// Runs a node until it is asked to stop, and then leaves the cluster.
pub(crate) async fn run(arguments: ErlangArguments) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let node = Node::start(settings(&arguments)?).await.map_err(|error| {
        let text = format!("the node cannot start: {error}");
        let is_usage_error = matches!(
            error,
            StartError::Spec(_)
                | StartError::Open { .. }
                | StartError::InsecureBesideKeys
                | StartError::OpenKeyFile(_)
        );
        if is_usage_error { Failure::usage(text) } else { Failure::failed(text) }
    })?;
    let mailbox = node.register(&arguments.register).await;
    let mailbox = mailbox.map_err(|error| Failure::usage(error.to_string()))?;

    let log = Log::start(node.name().clone(), LogFormat::Text, None, None);
    let (console, lines) = Console::open(node.name(), log);
    let name = node.name();
    let address = node.address();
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
        () = run_commands(&node, &console, lines) => {}
        () = signals.stop() => {}
    }

    console.print("leaving; a second signal stops at once");
    tokio::select! {
        biased;
        () = async {
            // Leave first, because the other members would otherwise redial this node forever.
            let _ = node.leave().await;
            node.shutdown().await;
        } => {}
        () = signals.stop() => {}
    }
    console.close();
    Ok(())
}

fn settings(arguments: &ErlangArguments) -> Result<Settings, Failure> {
    let mut settings = Settings::new(&arguments.name).listen(arguments.listen);
    settings = settings.manager(match arguments.manager {
        ErlangManager::Pluggable => Manager::Pluggable,
        ErlangManager::HyParView => Manager::HyParView,
    });
    settings.advertise.clone_from(&arguments.advertise);
    settings.channels.clone_from(&arguments.channels);
    settings.insecure = arguments.insecure || is_set("PARTISAN_INSECURE");
    settings.allow_open_secret_files =
        arguments.allow_open_secret_files || is_set("PARTISAN_DRIVER_ALLOW_OPEN_SECRET_FILES");

    let files = arguments.certificate.as_ref().zip(arguments.key.as_ref());
    settings.tls = files.map(|(certificate, key)| {
        let mut files = TlsFiles::new(certificate, key);
        files.authority.clone_from(&arguments.authority);
        files
    });

    let config = &mut settings.config;
    config.declined.extend_from_slice(&arguments.decline);
    config.max_frame = arguments.max_frame.map_or(config.max_frame, |bytes| bytes as usize);
    config.authentication = authentication(arguments, settings.allow_open_secret_files)?;
    Ok(settings)
}

fn is_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value.trim() == "true")
}

fn authentication(
    arguments: &ErlangArguments,
    allows_open_files: bool,
) -> Result<Option<Authentication>, Failure> {
    let mut files = arguments.secret_file.iter().chain(&arguments.keyring_file);
    if let Some(error) = files.find_map(|file| open_file_error(file)).filter(|_| !allows_open_files)
    {
        return Err(Failure::usage(format!("{error}, or pass --allow-open-secret-files")));
    }

    let keys = match (&arguments.secret_file, &arguments.keyring_file[..]) {
        (Some(file), _) => Authentication::secret(read_key(file)?),
        (None, []) => return Ok(None),
        (None, files) => {
            let keys: Result<Vec<_>, _> = files.iter().map(|file| read_key(file)).collect();
            Authentication::keyring(keys?)
        }
    };
    let keys = keys.map_err(|error| Failure::usage(format!("a key cannot be used: {error}")))?;
    Ok(Some(if arguments.allow_anonymous { keys.or_anonymous() } else { keys }))
}

/// Reads a key file, and strips trailing line breaks if it is text. Errors omit the path, because
/// users sometimes pass the key itself by mistake.
fn read_key(file: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |why: String| {
        Failure::usage(format!(
            "a file of `--secret-file` or `--keyring-file` cannot be used: {why}"
        ))
    };
    let mut bytes = Vec::new();
    let read =
        File::open(file).and_then(|file| file.take(MAX_KEY_FILE_SIZE + 1).read_to_end(&mut bytes));
    if read.map_err(|error| failed(error.to_string()))? as u64 > MAX_KEY_FILE_SIZE {
        return Err(failed("it has more than 1 MiB; is it the right file?".into()));
    }
    Ok(match String::from_utf8(bytes) {
        Ok(text) => text.trim_end_matches(['\r', '\n']).into(),
        Err(binary) => binary.into_bytes(),
    })
}

/// Runs commands from the console until the user quits. End of input on a pipe does not quit.
async fn run_commands(
    node: &Node,
    console: &Console,
    mut lines: tokio::sync::mpsc::Receiver<Line>,
) {
    while let Some(line) = lines.recv().await {
        let Line::Text(text) = line else {
            // The user has pressed Ctrl-C or Ctrl-D, or closed the terminal.
            return;
        };
        match text.trim() {
            "" => {}
            "quit" | "exit" => return,
            "help" => console.print(HELP),
            "members" => console.print(&members(node)),
            line => match send(node, line).await {
                Ok(()) => {}
                Err(error) => console.error(&error),
            },
        }
    }
    // The input pipe is closed. Never return, because that would stop the node.
    std::future::pending().await
}

/// Parses a line of the form `NODE NAME TEXT`, and sends the text to that process.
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
    let is_match = |member: &&NodeName| {
        let short = member.as_str().split('@').next();
        member.as_str() == name || short == Some(name)
    };
    let mut candidates = names.filter(is_match);
    match (candidates.next(), candidates.next()) {
        (Some(member), None) => Ok(member.clone()),
        // In a HyParView cluster, neighbors relay messages to nodes outside this node's view.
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
            NodeEvent::Notification(notification) => Some(format_notification(&notification)),
            NodeEvent::Missed(count) => Some(format!("! {count} events were not printed")),
            _ => None,
        };
        if let Some(text) = text {
            console.print_timed(&text);
        }
    }
}

fn format_notification(notification: &Notification) -> String {
    let mark = match notification {
        Notification::MemberJoined(_) => '+',
        Notification::MemberLeft(_) => '-',
        Notification::NodeUp(_) => '^',
        Notification::NodeDown(_) => 'v',
        _ if notification.is_problem() => '!',
        _ => ' ',
    };
    format!("{mark} {}", harmless(&notification.to_string()))
}

async fn print_messages(mut mailbox: Mailbox, console: Console) {
    while let Some(message) = mailbox.recv().await {
        let from = message.from.map_or_else(|| "?".into(), |name| name.to_string());
        let (kind, term) = match message.content {
            Content::Info(term) => ("", term),
            Content::Cast(term) => (" (cast)", term),
            Content::Call(call) => {
                let term = call.term().clone();
                // The reply fails only if the caller is gone.
                let _ = call.reply(&()).await;
                (" (call, answered with ok)", term)
            }
            _ => continue,
        };
        console.print(&format!("{from}{kind}: {}", harmless(&text(&term))));
    }
}

/// Formats a text binary as plain text, and any other term in Erlang syntax.
fn text(term: &Term) -> String {
    match term {
        Term::Binary(_) => term.as_text().unwrap_or_else(|| term.to_string()),
        _ => term.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn read(options: &[&str]) -> Option<Settings> {
        let words = [&["erlang", "--name", "a@h"], options].concat();
        let command = ErlangArguments::augment_args(Command::new("erlang"));
        let matches = command.try_get_matches_from(words).ok()?;
        settings(&ErlangArguments::from_arg_matches(&matches).ok()?).ok()
    }

    #[test]
    fn options_become_settings() {
        let options =
            ["--channels", "a:2,b:compressed", "--decline", "x_*", "--max-frame", "70000"];
        let settings = read(&options).unwrap();
        assert_eq!((settings.channels.len(), settings.config.max_frame), (2, 70_000));
        assert_eq!(settings.config.declined, ["plum_db_partition_*_hashtree", "x_*"]);

        for wrong in [&["--channels", "a:0"][..], &["--max-frame", "1"], &["--allow-anonymous"]] {
            assert!(read(wrong).is_none(), "{wrong:?}");
        }
    }

    #[test]
    fn key_files_may_be_text_or_binary() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: &[u8]| {
            partisan_test_features::write_private(folder.path().join(name), bytes);
            folder.path().join(name).display().to_string()
        };
        let bytes = [255, b'\n'].repeat(8);
        let text = file("text", b"0123456789abcdef\n");
        let binary = file("binary", &bytes);
        let keys = |options: &[&str]| read(options)?.config.authentication;

        assert_eq!(
            keys(&["--secret-file", &text]),
            Authentication::secret("0123456789abcdef").ok()
        );

        let ring = Authentication::keyring([&bytes[..], b"0123456789abcdef"]).unwrap();
        let options = ["--keyring-file", &binary, "--keyring-file", &text, "--allow-anonymous"];
        assert_eq!(keys(&options), Some(ring.or_anonymous()));

        assert!(read(&["--secret-file", &file("short", b"short")]).is_none());
        assert!(read(&["--secret-file", &file("known", b"${PARTISAN_SECRET}")]).is_none());
        assert!(read(&["--secret-file", &file("long", &vec![b'k'; (1 << 20) + 1])]).is_none());
        // A user may pass the key itself in place of its path.
        assert!(!format!("{:?}", read_key(Path::new("hush hush, not a word"))).contains("hush"));
        assert!(read(&["--secret-file", &text, "--keyring-file", &text]).is_none());
    }
}
