//! Calls, casts, monitors and links to a peer whose session or lanes are not open yet.
//!
//! `matrix` crosses each moment at which a peer looks reachable with each way to talk to it. `waits`
//! checks the order and the end of a wait in the core, and `tasks` does so on tokio. `idioms` has the
//! ways in which programs make sure that nothing was lost.

mod idioms;
mod matrix;
mod tasks;
mod waits;

use bytes::Bytes;
use partisan_proto::config::ManagerConfig;
use partisan_proto::interface::Lane;
use partisan_proto::internals::driver::drop_trailer;
use partisan_proto::processes::behaviour::{Messages, ServerRef};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{
    ChannelId, ChannelOptions, Channels, Config, Duration, ExitReason, ProcessId,
};

use super::scripted::{Log, Scripted, describe};

type Numbers = Messages<(), (), u8>;

const BULK: Lane = Lane { channel: ChannelId(2), key: None };
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The cast at which a [`server`] exits.
const STOP: u8 = 0;

/// The default settings, with a channel `bulk`.
fn config(manager: ManagerConfig) -> Config {
    let channels = Channels::new([("bulk".parse().unwrap(), ChannelOptions::lanes(1))]).unwrap();
    Config { manager, channels, ..Config::default() }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Logs its inputs, replies to each request with nothing, and exits at the cast [`STOP`].
fn server(log: &Log) -> Scripted {
    let log = log.clone();
    Scripted::on_input(move |cx, input| match input {
        Input::Message { payload, .. } if payload == cast_of(STOP) => cx.end(ExitReason::Shutdown),
        Input::Message { payload, .. } => {
            let value = drop_trailer(&payload).unwrap_or(payload);
            log.push(format!("cast {}", value[value.len() - 1]));
        }
        Input::Request { reply_to, .. } => {
            log.push("request");
            cx.reply(reply_to, Ok(Bytes::new()));
        }
        signal => log.push(describe(&signal)),
    })
}

/// Traps exits, runs `start`, and logs its inputs.
fn client(log: &Log, start: impl FnOnce(&mut ActorContext<'_>) + Send + 'static) -> Scripted {
    let log = log.clone();
    let mut start = Some(start);
    Scripted::new(move |cx, input| {
        input.iter().for_each(|input| log.push(describe(input)));
        if let Some(start) = start.take() {
            cx.trap_exit(true);
            start(cx);
        }
    })
}

fn cast_of(number: u8) -> Bytes {
    ServerRef::<Numbers>::write_cast(&number).unwrap()
}

fn cast(cx: &mut ActorContext<'_>, to: ProcessId, number: u8) {
    cx.send(&to.into(), cast_of(number));
}

fn call(cx: &mut ActorContext<'_>, to: ProcessId, lane: Lane, timeout: Duration) {
    cx.call_on(Target::from(to).into(), Bytes::new(), Some(timeout), lane);
}

/// The name of the error in a line that [`describe`] wrote, without the node.
fn without_nodes(log: &Log) -> Vec<String> {
    let cut = |line: &String| line.split('(').take(2).collect::<Vec<_>>().join(" ");
    log.lines().iter().map(cut).collect()
}
