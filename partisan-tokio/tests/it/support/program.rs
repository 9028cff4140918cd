//! Runs the `partisan` binary in child processes.
#![cfg(all(unix, feature = "cli"))]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use partisan_proto::interface::Snapshot;
use partisan_tokio::NodeName;
use serde_json::Value;

pub const DEADLINE: Duration = Duration::from_secs(30);
/// How long to wait for output before repeating a request.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn partisan(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_partisan"));
    command.args(arguments).envs(super::tcp_variables());
    command
}

pub fn output(arguments: &[&str]) -> Output {
    partisan(arguments).stdin(Stdio::null()).output().unwrap()
}

pub fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A node in its own process, which is killed when this is dropped.
pub struct Process {
    pub child: Child,
    pub lines: Receiver<String>,
    pub seen: Vec<String>,
    pub socket: PathBuf,
}

impl Process {
    pub fn start(directory: &Path, name: &str, more: &[&str]) -> Self {
        let socket = directory.join(format!("{name}.sock"));
        let full = format!("{name}@127.0.0.1");
        let mut command = partisan(&["node", "--name", &full, "--control"]);
        command.arg(&socket).args(more);
        Self::run(command, socket)
    }

    /// Starts the command, and waits until the node reports that it listens.
    pub fn run(mut command: Command, socket: PathBuf) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });

        let mut process = Self { child, lines, seen: Vec::new(), socket };
        process.await_line("listens");
        process
    }

    pub fn type_line(&mut self, line: &str) {
        let mut stdin = self.child.stdin.as_ref().unwrap();
        writeln!(stdin, "{line}").unwrap();
    }

    /// Waits for a line that contains `text`. It may have been printed already.
    pub fn await_line(&mut self, text: &str) -> String {
        let end = Instant::now() + DEADLINE;
        loop {
            if let Some(line) = self.seen.iter().find(|line| line.contains(text)) {
                return line.clone();
            }
            let left = end.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) => self.seen.push(line),
                Err(error) => panic!("no line with `{text}` ({error}): {:#?}", self.seen),
            }
        }
    }

    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args([&format!("-{name}"), &pid]).status().unwrap();
        assert!(sent.success());
    }

    /// Repeats a signal until the process exits, and returns its exit code.
    pub fn signal_until_exit(&mut self, name: &str) -> Option<i32> {
        let end = Instant::now() + DEADLINE;
        while self.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < end, "still running");
            self.signal(name);
            self.seen.extend(self.lines.recv_timeout(POLL_INTERVAL));
        }
        self.await_exit()
    }

    pub fn ctl(&self, arguments: &[&str]) -> Output {
        let mut command = partisan(&["ctl", "--control"]);
        command.arg(&self.socket).args(arguments);
        command.output().unwrap()
    }

    /// Repeats a request until the answer contains this text.
    pub fn await_answer(&mut self, arguments: &[&str], expected: &str) {
        let end = Instant::now() + DEADLINE;
        loop {
            let output = self.ctl(arguments);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains(expected) {
                return;
            }
            assert!(Instant::now() < end, "{text}{} without {expected}", errors(&output));
            // New output is a reason to repeat the request at once.
            if let Ok(line) = self.lines.recv_timeout(POLL_INTERVAL) {
                self.seen.push(line);
            }
        }
    }

    /// The name, the address and the state of each member.
    pub fn members(&self) -> Vec<(String, String, String)> {
        let output = self.ctl(&["members", "--json"]);
        let answer = serde_json::from_slice(&output.stdout);
        let answer: Value = answer.unwrap_or_else(|_| panic!("{}", errors(&output)));
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let row = |row: &Value| {
            let addresses = row["addresses"].as_array().unwrap();
            assert_eq!(addresses.len(), 1);
            (text(&row["name"]), text(&addresses[0]), text(&row["state"]))
        };
        answer["members"].as_array().unwrap().iter().map(row).collect()
    }

    pub fn address(&self) -> String {
        let me = self.members().into_iter().find(|member| member.2 == "self");
        me.unwrap().1
    }

    /// Waits until the node has these members, given by name and state.
    pub fn await_members(&mut self, expected: &[(&str, &str)]) {
        let end = Instant::now() + DEADLINE;
        loop {
            let members = self.members();
            let found = members.iter().map(|(name, _, state)| (name.as_str(), state.as_str()));
            if found.eq(expected.iter().copied()) {
                return;
            }
            assert!(Instant::now() < end, "{members:#?} instead of {expected:#?}");
            // New output is a reason to repeat the request at once.
            if let Ok(line) = self.lines.recv_timeout(POLL_INTERVAL) {
                self.seen.push(line);
            }
        }
    }

    /// Waits until the stored membership of c has this many entries, including its own.
    pub fn await_stored(&mut self, directory: &Path, expected: usize) {
        let end = Instant::now() + DEADLINE;
        let id = NodeName::new("c@127.0.0.1").unwrap().id();
        let file = directory.join(format!("membership-{id}.state"));
        loop {
            let stored = fs::read(&file).ok().and_then(|bytes| Snapshot::decode(&bytes).ok());
            let others = stored.map_or(0, |snapshot| {
                let known = snapshot.entries.iter();
                known.filter(|entry| entry.node != id && entry.presence.is_some()).count()
            });
            if others + 1 >= expected {
                return;
            }
            assert!(Instant::now() < end, "only {others} others are stored");
            if let Ok(line) = self.lines.recv_timeout(POLL_INTERVAL) {
                self.seen.push(line);
            }
        }
    }

    pub fn await_exit(&mut self) -> Option<i32> {
        let end = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            assert!(Instant::now() < end, "still running");
            // The output ends when the process does.
            if let Ok(line) = self.lines.recv_timeout(POLL_INTERVAL) {
                self.seen.push(line);
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
