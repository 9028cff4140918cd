//! Cases about output under backpressure, and about actors that exit or panic.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;

use bytes::Bytes;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{Duration, ExitReason, NodeId, Signal};

use super::Case;
use super::scripted::{Log, Scripted, Steps, name};

fn at(node: NodeId, text: &str) -> Target {
    Target::Name(node, name(text))
}

/// A crash is reported even while the actor's output is blocked by a receiver that does not read.
/// All of that output arrives before the receiver's own `Down` signal.
pub(super) fn crash([a, b, _]: [NodeId; 3], log: &Log) -> Case {
    const COUNT: usize = 500;
    let is_known = Arc::new(AtomicBool::new(false));
    let server = Scripted::on_input(move |cx, _| {
        let payload = Bytes::from(vec![0; 64 << 10]);
        for node in [a, b] {
            (0..COUNT).for_each(|_| cx.send(&at(node, "slow"), payload.clone()));
        }
        panic!("a bug");
    });

    let slow = || {
        let log = log.clone();
        let reads = Arc::clone(&is_known);
        let is_full = Arc::clone(&is_known);
        let mut count = 0;
        let mut at_down = None;
        let slow = Scripted::new(move |cx, input| match input {
            None => {
                cx.monitor(at(a, "server"));
                cx.send(&at(a, "watcher"), Bytes::new());
                cx.send_after(Duration::ZERO, cx.me(), Bytes::new());
            }
            Some(Input::Message { .. }) => count += 1,
            Some(Input::Signal(Signal::Down { .. })) => {
                at_down = Some(count);
                cx.call(at(a, "server").into(), Bytes::new(), None);
            }
            Some(Input::Signal(Signal::Answer { .. })) => {
                log.push(format!("{at_down:?} before down, {count} in all"));
            }
            _ if reads.load(Ordering::SeqCst) => {}
            _ => _ = cx.send_after(Duration::from_millis(20), cx.me(), Bytes::new()),
        });
        slow.full_while(move || !is_full.load(Ordering::SeqCst))
    };
    let near = slow();
    let far = slow();

    // Once both receivers are ready, the watcher triggers the crash. They read only after its
    // `Down`.
    let known_flag = Arc::clone(&is_known);
    let watcher = Steps::default()
        .then(move |cx, _| cx.monitor(at(a, "server")))
        .then(|_, _| ())
        .then(move |cx, _| cx.send(&at(a, "server"), Bytes::new()))
        .then(move |_, _| known_flag.store(true, Ordering::SeqCst));

    let processes = vec![
        (0, "server", server),
        (0, "watcher", watcher.client(log)),
        (0, "slow", near),
        (1, "slow", far),
    ];
    let ready = "message nothing";
    let end = "Some(500) before down, 500 in all";
    Case { processes, expected: vec![ready, ready, "down panicked: a bug", end, end], stops: None }
}

/// Messages queued for one lane are sent in FIFO order, whatever their destinations.
pub(super) fn oldest_first([a, b, _]: [NodeId; 3], log: &Log) -> Case {
    const COUNT: u8 = 200;
    const NAMES: [&str; 5] = ["one", "one", "one", "two", "three"];
    let sender = Scripted::on_input(move |cx, _| {
        for (number, text) in (0..COUNT).zip(NAMES.iter().cycle()) {
            cx.send(&at(b, text), vec![number; 64 << 10].into());
        }
    });

    let log = log.clone();
    let mut numbers = Vec::new();
    let receiver = Scripted::new(move |cx, input| {
        let Some(Input::Message { payload, .. }) = input else {
            NAMES[3..].iter().for_each(|text| cx.register(name(text)));
            return cx.send(&at(a, "sender"), Bytes::new());
        };
        numbers.push(payload[0]);
        if numbers.len() == usize::from(COUNT) {
            log.push(if numbers.is_sorted() { "in order".into() } else { format!("{numbers:?}") });
        }
    });

    let processes = vec![(0, "sender", sender), (1, "one", receiver)];
    Case { processes, expected: vec!["in order"], stops: None }
}

/// An actor that panics in the method named by the first field, once the second field is set. Its
/// first input sets that field, and makes it exit if the method is `drop`.
#[derive(Debug)]
struct Panics(&'static str, bool);

impl Panics {
    fn check(&self, method: &str) -> bool {
        assert!(self.0 != method || !self.1, "{method}");
        false
    }
}

impl Actor for Panics {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        self.1 = true;
        if self.0 == "drop" {
            cx.end(ExitReason::Normal);
        }
    }

    fn is_full(&self) -> bool {
        self.check("is_full")
    }

    fn is_waiting(&self) -> bool {
        self.check("is_waiting")
    }

    fn backlog(&self) -> usize {
        self.check("backlog").into()
    }

    fn label(&self) -> std::borrow::Cow<'static, str> {
        self.check("label").to_string().into()
    }
}

impl Drop for Panics {
    fn drop(&mut self) {
        self.check("drop");
    }
}

/// A panic in any method of an actor kills at most that actor.
pub(super) fn panics(_: [NodeId; 3], log: &Log) -> Case {
    let mut steps = Steps::default();
    for method in ["drop", "is_full", "is_waiting", "backlog"] {
        steps = steps.then(move |cx, _| {
            let (child, _) = cx.spawn_monitor(Box::new(Panics(method, false)));
            cx.send(&child.into(), Bytes::new());
        });
    }

    // These children are set to panic from their start.
    for method in ["drop", "label"] {
        steps = steps.then(move |cx, _| {
            let (child, _) = cx.spawn_monitor(Box::new(Panics(method, true)));
            cx.exit(child, ExitReason::Kill);
        });
    }

    // This spawn fails because the name is taken, so the actor is dropped without running.
    let steps = steps.then(|cx, _| {
        cx.spawn_with(Box::new(Panics("drop", true)), super::named("client"));
        cx.send(&cx.me().into(), "alive".into());
    });

    let expected = vec![
        "down panicked: drop",
        "down panicked: is_full",
        "down panicked: is_waiting",
        "down panicked: backlog",
        "down killed",
        "down killed",
        "not spawned",
        "message alive",
    ];
    Case { processes: vec![(0, "client", steps.client(log))], expected, stops: None }
}

/// An actor that waits for external work is polled once more when its node shuts down.
pub(super) fn last_step([a, ..]: [NodeId; 3], log: &Log) -> Case {
    /// Its external work completes once the client has logged a line, without waking the actor.
    #[derive(Debug)]
    struct ExternalWaiter(Target, Log);

    impl Actor for ExternalWaiter {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            cx.send(&self.0, "started".into());
        }

        fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}

        fn is_waiting(&self) -> bool {
            self.1.len() < 2
        }

        fn resume(&mut self, cx: &mut ActorContext<'_>, _: &mut Context<'_>) {
            if self.1.len() == 1 {
                self.1.push("resumed");
                cx.send(&self.0, "done".into());
            }
        }
    }

    let own = log.clone();
    let parent = Steps::default()
        .then(move |cx, _| cx.spawn(Box::new(ExternalWaiter(at(a, "client"), own))));
    let processes =
        vec![(0, "client", Steps::default().client(log)), (1, "parent", parent.client(log))];
    let expected = vec!["message started", "resumed", "message done"];
    Case { processes, expected, stops: Some(1) }
}
