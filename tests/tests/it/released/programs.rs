//! The examples and the settings file of the last release, which `.ci/released` extracts from the history.
//!
//! The compiler checks all examples, and those that end by themselves run.

// rustfmt skips the module, because its files may be missing.
#[rustfmt::skip]
#[path = "../../../released/programs"]
mod examples {
    #[path = "partisan-sim/examples/actors.rs"]
    pub(super) mod actors;
    #[path = "partisan-proto/examples/bare_node.rs"]
    pub(super) mod bare_node;
    #[path = "partisan-sim/examples/cache.rs"]
    pub(super) mod cache;
    #[path = "partisan-tokio/examples/calls.rs"]
    pub(super) mod calls;
    #[path = "partisan-sim/examples/chat.rs"]
    pub(super) mod chat;
    #[path = "partisan-proto/examples/custom_strategy.rs"]
    pub(super) mod custom_strategy;
    #[path = "partisan-tokio/examples/fifty.rs"]
    pub(super) mod fifty;
    #[path = "partisan-proto/examples/gossip.rs"]
    pub(super) mod gossip;
    #[path = "partisan-sim/examples/kv.rs"]
    pub(super) mod kv;
    #[path = "partisan-proto/examples/mio.rs"]
    mod mio;
    #[path = "partisan-tokio/examples/monitors.rs"]
    pub(super) mod monitors;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
    #[path = "partisan-tokio/examples/rooms/main.rs"]
    mod rooms;
    #[path = "partisan-sim/examples/router.rs"]
    pub(super) mod router;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;
    #[path = "partisan-tokio/examples/supervised.rs"]
    pub(super) mod supervised;
    #[path = "partisan-tokio/examples/tick/main.rs"]
    pub(super) mod tick;
    #[path = "partisan-proto/examples/turnstile.rs"]
    pub(super) mod turnstile;

    /// The backend of the guide for newcomers, and its tests.
    #[allow(unreachable_pub, reason = "the backend is written as a library")]
    #[path = "."]
    pub(super) mod guide {
        #[path = "partisan-tokio/examples/rooms/chat.rs"]
        mod chat;
        #[path = "tests/tests/it/guide/faults.rs"]
        pub(in super::super) mod faults;
        #[path = "tests/tests/it/guide/first_tests.rs"]
        mod first_tests;
        #[path = "tests/tests/it/guide/memory.rs"]
        mod memory;
    }
}

use std::path::Path;

use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::Settings;

use self::examples::{
    actors, bare_node, cache, calls, chat, custom_strategy, fifty, gossip, guide, kv, monitors,
    router, supervised, tick, turnstile,
};

fn say(text: &str) {
    println!("{text}");
}

#[test]
fn the_short_examples_run() {
    bare_node::main().unwrap();
    calls::main().unwrap();
    custom_strategy::main().unwrap();
    gossip::main().unwrap();
    supervised::main().unwrap();
    turnstile::main().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_applications_run() {
    // Mostly, each of them waits for its nodes to notice that one was killed.
    let (actors, cache, chat, kv, router) = tokio::join!(
        actors::run(&say),
        cache::run(&say),
        chat::run(&say),
        kv::run(&say),
        router::run(&say)
    );
    (actors.unwrap(), cache.unwrap(), chat.unwrap(), kv.unwrap(), router.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_report_every_end() {
    monitors::run(&say).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn the_game_runs() {
    tick::run().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn no_broadcast_is_lost_when_nodes_die() {
    fifty::run(12, 4, &say).await.unwrap();
}

#[test]
#[ignore = "long tier"]
fn the_chat_of_the_guide_passes_its_test() {
    Sweep::new(0..tier::pick(1, 4))
        .once()
        .allow_panics()
        .run(guide::faults::all_users_see_the_same_chat);
}

#[test]
fn the_settings_file_is_read() {
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/programs");
    let settings = programs.join("partisan-tokio/examples/partisan.toml");
    Settings::from_file(settings).unwrap().validate().unwrap();
}
