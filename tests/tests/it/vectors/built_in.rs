//! Vectors of the arguments and replies of the built-in functions. Each line of `built_in.txt` has
//! a name and the bytes.

use std::fs;
use std::sync::Arc;

use partisan_proto::driver::built_in::{self, Description, Served, SpawnRequest, TreePart};
use partisan_proto::interface::{Lane, ProcessAct, SpawnOptions};
use partisan_proto::types::{Serial, Tag, Ticket, read_whole, write_whole};
use partisan_proto::{
    Command, Config, Event, Incarnation, Instant, Node, NodeId, NodeOptions, NodeSpec, Outbox,
    ProcessId, ProcessName,
};

fn name(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}

/// A node with its own process, and processes 1 and 300. Process 300 links to and monitors 1.
fn node() -> Node {
    let config = Arc::new(Config::default());
    let mut out = Outbox::default();
    let addresses = vec!["10.0.0.1:9000".parse().unwrap()];
    let spec =
        NodeSpec::new("alice@10.0.0.1".parse().unwrap(), addresses, &config.channels, vec![]);
    let spec = spec.unwrap();
    let incarnation = Incarnation(1_700_000_000_000);
    let options = NodeOptions { spec, incarnation, seed: [0; 32], snapshot: None, manager: None };
    let mut node = Node::start(Instant::ZERO, options, config, &mut out).unwrap();

    let link = Some(Serial(1));
    let name = Some(name("server"));
    let server = SpawnOptions { link, name, trap_exit: true, monitor: None };
    for (serial, options) in
        [(0, SpawnOptions::default()), (1, SpawnOptions::default()), (300, server)]
    {
        let command = Command::Spawn { process: Serial(serial), options };
        node.handle(Instant::ZERO, Event::Command { ticket: Ticket(1), command }, &mut out);
    }

    let target = ProcessId { serial: Serial(1), ..node.own_process() }.into();
    let act = ProcessAct::Monitor { number: 1, target, lane: Lane::default(), tag: 0, alias: None };
    node.handle(Instant::ZERO, Event::Process { process: Serial(300), act: act.into() }, &mut out);
    node
}

#[test]
fn built_in_function_arguments_and_replies_keep_their_encoding() {
    let node = node();
    let mut text = String::new();
    let mut line = |name: &str, bytes: &[u8]| {
        text += &format!("{name} [{}]\n", super::hex(bytes).replace('\n', ""));
    };
    let server = ProcessId { serial: Serial(300), ..node.own_process() };
    let tags = built_in::tags(["web", "db"].map(|tag| Tag::new(tag).unwrap())).unwrap();
    let spawn = SpawnRequest {
        name: Some(name("child")),
        trap_exit: true,
        mailbox: Some((10, 1_000)),
        ..SpawnRequest::new(name("worker"), vec![1, 200])
    };
    let calls = [
        (built_in::WHEREIS, write_whole(&name("server"))),
        (built_in::WHEREIS, write_whole(&name("nobody"))),
        (built_in::IS_ALIVE, write_whole(&server)),
        (built_in::PROCESS_INFO, write_whole(&server)),
        (built_in::PROCESSES, write_whole(&())),
        (built_in::TAGS, write_whole(&())),
        (built_in::BROADCAST_TREE, write_whole(&server.node)),
        (built_in::SPAWN, write_whole(&spawn)),
    ];
    for (function, argument) in calls {
        let argument = argument.unwrap();
        line(function, &argument);
        match built_in::serve(&node, &name(function), &argument, &tags, |_| 7).unwrap() {
            Served::Spawn(request) => assert_eq!(request, spawn),
            Served::Overview => panic!("{function} is no request for an overview"),
            Served::Answer(answer) => {
                line("  answer", &answer);
                if function == built_in::PROCESS_INFO {
                    let core: Option<Description> = read_whole(&answer).unwrap();
                    let tokio: Option<partisan_tokio::process::ProcessInfo> =
                        read_whole(&answer).unwrap();
                    assert_eq!(
                        format!("{tokio:?}").replace("ProcessInfo", "Description"),
                        format!("{core:?}")
                    );
                }
            }
        }
    }
    let [eager, lazy] = [1, 2].map(|node| vec![NodeId::from_u64(node)]);
    line("a part of a tree", &write_whole(&TreePart { eager, lazy }).unwrap());

    let file = super::folder().with_file_name("built_in.txt");
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        fs::write(&file, &text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(file).unwrap());
}
