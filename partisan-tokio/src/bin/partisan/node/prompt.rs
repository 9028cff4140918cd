//! The commands that can be typed while a node runs: those of `partisan ctl`.

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::arguments::CtlCommand;

/// A parsed line.
#[derive(Debug)]
pub(crate) enum Entered {
    CtlCommand(CtlCommand),
    Help(String),
    Quit,
    Nothing,
}

#[derive(Debug, Parser)]
#[command(multicall = true)]
struct Line {
    #[command(subcommand)]
    ask: CtlCommand,
}

/// Parses one line.
pub(crate) fn parse(line: &str) -> Result<Entered, String> {
    let (command, rest) = split_first_word(line);
    match (command, rest) {
        ("", _) => return Ok(Entered::Nothing),
        ("help" | "?", "") => return Ok(Entered::Help(help())),
        ("quit" | "exit" | "shutdown", "") => return Ok(Entered::Quit),
        ("quit" | "exit", _) => return Err(format!("`{command}` takes nothing after it")),
        ("monitor", _) => return Err("the node prints its events here already".into()),
        // clap adds its `help` subcommand only while parsing, so `find_subcommand` misses it.
        _ if command != "help" && Line::command().find_subcommand(command).is_none() => {
            return Err(format!("`{command}` is not a command; `help` lists them"));
        }
        _ => {}
    }

    match Line::try_parse_from(words(command, rest)) {
        Ok(line) => Ok(Entered::CtlCommand(line.ask)),
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            Ok(Entered::Help(error.to_string()))
        }
        Err(error) => {
            // Keep only the first paragraph of clap's error, on one line, and drop its usage text.
            let text = error.to_string();
            let cause = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            let cause: Vec<&str> = cause.split_whitespace().collect();
            Err(format!("{}; see `help {command}`", cause.join(" ")))
        }
    }
}

/// Converts a prompt line into `partisan ctl` arguments. Unlike in `ctl`, message text keeps its
/// inner spaces, `join` does not wait by default, and `partition` takes its TTL without a flag.
fn words<'a>(command: &'a str, rest: &'a str) -> Vec<&'a str> {
    let mut words = vec![command];
    let (_, after_first_word) = split_first_word(rest);
    let (second_word, _) = split_first_word(after_first_word);

    // How many words precede the free-form text. `usize::MAX` means that there is no such text.
    let words_before_text = match command {
        "broadcast" => 0,
        // The words are `NODE --channel NAME`, or only `NODE`.
        "send" if second_word == "--channel" => 3,
        "send" => 1,
        "join" if !rest.contains("--wait") => {
            words.push("--wait=0s");
            usize::MAX
        }
        "partition" if !rest.is_empty() && !rest.starts_with('-') => {
            words.push("--ttl");
            usize::MAX
        }
        _ => usize::MAX,
    };

    let mut text = rest;
    for _ in 0..words_before_text {
        let (word, remainder) = split_first_word(text);
        if word.is_empty() {
            break;
        }
        words.push(word);
        text = remainder;
    }

    if !text.is_empty() {
        // `--` keeps clap from reading a text that begins with a dash as a flag.
        words.extend(["--", text]);
    }
    words
}

fn split_first_word(line: &str) -> (&str, &str) {
    let line = line.trim();
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    (word, rest.trim())
}

/// Each command, with the first sentence of its description.
fn help() -> String {
    let mut help = String::new();
    for command in Line::command().get_subcommands() {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let sentence = about.split(". ").next().unwrap_or_default();
        match command.get_name() {
            // The prompt has no `monitor`, and lists `shutdown` as `quit`.
            "monitor" => {}
            "shutdown" => help += &format!("{:<12} {sentence}\n", "quit"),
            name => help += &format!("{name:<12} {sentence}\n"),
        }
    }
    help + "\n`help COMMAND` says more. A node is named in full, or up to the @ where that is unique."
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_tokio::program::requests::Request;

    fn request(line: &str) -> Request {
        let Ok(Entered::CtlCommand(ask)) = parse(line) else { panic!("{line}: {:?}", parse(line)) };
        ask.request()
    }

    #[test]
    fn join_does_not_wait_by_default() {
        for (line, wait_ms) in [("join a:1", 0), ("join a:1 --wait 2s", 2_000)] {
            assert_eq!(request(line), Request::Join { address: "a:1".into(), wait_ms });
        }
    }

    #[test]
    fn help_lists_the_commands_and_explains_one() {
        for (line, expected) in [("help", "\nwhereis "), ("help send", "--channel")] {
            let Ok(Entered::Help(text)) = parse(line) else { panic!("{line}") };
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_text_keeps_its_inner_spaces() {
        let entered = request(" send  bob --channel bulk  a  b ");
        let expected =
            Request::Send { node: "bob".into(), channel: Some("bulk".into()), text: "a  b".into() };
        assert_eq!(entered, expected);
    }

    #[test]
    fn a_broadcast_takes_the_rest_of_the_line_and_the_ttl_of_a_partition_is_optional() {
        let broadcast = request("broadcast -a  b");
        assert_eq!(broadcast, Request::Broadcast { text: "-a  b".into() });
        for (line, ttl, for_ms) in [
            ("partition", 0, None),
            ("partition 3", 3, None),
            ("partition --for 30s", 0, Some(30_000)),
            ("partition 1 --for 2m", 1, Some(120_000)),
        ] {
            assert_eq!(request(line), Request::Partition { ttl, for_ms });
        }
    }

    #[test]
    fn invalid_commands_are_rejected() {
        for line in [
            "send",
            "send bob",
            "join x",
            "remove",
            "members all",
            "mebmers",
            "broadcast",
            "tree",
            "partition x",
            "partition 1 --for",
            "whereis a",
            "whereis a b c",
            "processes a b",
            "tags a",
            "tags --set",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert!(matches!(parse("  "), Ok(Entered::Nothing)));
    }
}
