//! The examples and the settings files of the releases, which `.ci/released` extracts from the
//! history. It appends a test to some examples that have no `run` function.
//!
//! rustfmt skips the modules, because their files may be missing.

#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/actors.rs"]
mod actors;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/calls.rs"]
mod calls;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/chat.rs"]
mod chat;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-proto/examples/custom_manager.rs"]
mod custom_manager;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-proto/examples/custom_strategy.rs"]
mod custom_strategy;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/fifty.rs"]
mod fifty;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/kv.rs"]
mod kv;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/monitors.rs"]
mod monitors;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/router.rs"]
mod router;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-proto/examples/std_net.rs"]
mod std_net;
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.0/partisan-tokio/examples/supervised.rs"]
mod supervised;

/// The examples of 0.1.1 that differ from those of 0.1.0. Only `cache` runs. The others do the
/// same as those above under newer names, so the compiler checks them and generates no code.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.1"]
mod second {
    #[path = "partisan-tokio/examples/actors.rs"]
    mod actors;
    #[path = "partisan-tokio/examples/cache.rs"]
    pub(super) mod cache;
    #[path = "partisan-tokio/examples/chat.rs"]
    mod chat;
    #[path = "partisan-proto/examples/custom_manager.rs"]
    mod custom_manager;
    #[path = "partisan-proto/examples/custom_strategy.rs"]
    mod custom_strategy;
    #[path = "partisan-tokio/examples/fifty.rs"]
    mod fifty;
    #[path = "partisan-tokio/examples/kv.rs"]
    mod kv;
    #[path = "partisan-tokio/examples/monitors.rs"]
    mod monitors;
    #[path = "partisan-tokio/examples/router.rs"]
    mod router;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;
    #[path = "partisan-tokio/examples/supervised.rs"]
    mod supervised;
}

/// The examples of 0.1.2 whose code no earlier release has. Those with keyed servers run.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.2"]
mod third {
    #[path = "partisan-sim/examples/actors.rs"]
    pub(super) mod actors;
    #[path = "partisan-tokio/examples/calls.rs"]
    mod calls;
    #[path = "partisan-proto/examples/mio.rs"]
    mod mio;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
    #[path = "partisan-tokio/examples/rooms/main.rs"]
    mod rooms;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;

    /// The backend of the guide for newcomers, and its test.
    #[allow(unreachable_pub, reason = "the backend is written as a library")]
    #[path = "."]
    pub(super) mod guide {
        #[path = "partisan-tokio/examples/rooms/chat.rs"]
        mod chat;
        #[path = "tests/tests/it/guide/faults.rs"]
        pub(in super::super) mod faults;
        #[path = "partisan-tokio/examples/rooms/memory.rs"]
        mod memory;
    }
}

/// The examples of 0.1.3 whose code no earlier release has. The backend of the guide runs.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.3"]
mod fourth {
    #[path = "partisan-sim/examples/actors.rs"]
    mod actors;
    #[path = "partisan-sim/examples/cache.rs"]
    mod cache;
    #[path = "partisan-tokio/examples/calls.rs"]
    mod calls;
    #[path = "partisan-sim/examples/chat.rs"]
    mod chat;
    #[path = "partisan-tokio/examples/fifty.rs"]
    mod fifty;
    #[path = "partisan-sim/examples/kv.rs"]
    mod kv;
    #[path = "partisan-proto/examples/mio.rs"]
    mod mio;
    #[path = "partisan-tokio/examples/monitors.rs"]
    mod monitors;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
    #[path = "partisan-tokio/examples/rooms/main.rs"]
    mod rooms;
    #[path = "partisan-sim/examples/router.rs"]
    mod router;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;
    #[path = "partisan-tokio/examples/tick/main.rs"]
    mod tick;

    /// The backend of the guide for newcomers, and its test.
    #[allow(unreachable_pub, reason = "the backend is written as a library")]
    #[path = "."]
    pub(super) mod guide {
        #[path = "partisan-tokio/examples/rooms/chat.rs"]
        mod chat;
        #[path = "tests/tests/it/guide/faults.rs"]
        pub(in super::super) mod faults;
        #[path = "tests/tests/it/guide/memory.rs"]
        mod memory;
    }
}

/// The backend of the guide of 0.1.4, with its typed interface. Its tests run.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.4"]
mod fifth {
    #[path = "partisan-tokio/examples/rooms/main.rs"]
    mod rooms;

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

/// The examples of 0.1.5 whose code no earlier release has. The new one, `gossip`, runs.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.5"]
mod sixth {
    #[path = "partisan-sim/examples/actors.rs"]
    mod actors;
    #[path = "partisan-sim/examples/chat.rs"]
    mod chat;
    #[path = "partisan-proto/examples/custom_strategy.rs"]
    mod custom_strategy;
    #[path = "partisan-tokio/examples/fifty.rs"]
    mod fifty;
    #[path = "partisan-proto/examples/gossip.rs"]
    mod gossip;
    #[path = "partisan-sim/examples/kv.rs"]
    mod kv;
    #[path = "partisan-proto/examples/mio.rs"]
    mod mio;
    #[path = "partisan-tokio/examples/monitors.rs"]
    mod monitors;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
    #[path = "partisan-tokio/examples/rooms/main.rs"]
    mod rooms;
    #[path = "partisan-sim/examples/router.rs"]
    mod router;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;
    #[path = "partisan-tokio/examples/tick/main.rs"]
    mod tick;
}

/// The examples of 0.1.7 whose code no earlier release has. The new one, `turnstile`, runs.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.7"]
mod eighth {
    #[path = "partisan-tokio/examples/fifty.rs"]
    mod fifty;
    #[path = "partisan-proto/examples/gossip.rs"]
    mod gossip;
    #[path = "partisan-tokio/examples/monitors.rs"]
    mod monitors;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
    #[path = "partisan-proto/examples/std_net.rs"]
    mod std_net;
    #[path = "partisan-tokio/examples/tick/main.rs"]
    mod tick;
    #[path = "partisan-proto/examples/turnstile.rs"]
    mod turnstile;
}

/// The examples of 0.1.8 whose code no earlier release has.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.8"]
mod ninth {
    #[path = "partisan-tokio/examples/calls.rs"]
    mod calls;
    #[path = "partisan-tokio/examples/monitors.rs"]
    mod monitors;
    #[path = "partisan-sim/examples/ring/main.rs"]
    mod ring;
}

/// The example that is new in 0.1.9.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.9"]
mod tenth {
    #[path = "partisan-proto/examples/bare_node.rs"]
    mod bare_node;
}

/// The examples of 0.1.11 whose code no earlier release has.
#[rustfmt::skip]
#[path = "../../../released/programs/0.1.11"]
mod twelfth {
    #[path = "partisan-proto/examples/bare_node.rs"]
    mod bare_node;
    #[path = "partisan-proto/examples/custom_strategy.rs"]
    mod custom_strategy;
    #[path = "partisan-proto/examples/mio.rs"]
    mod mio;
    #[path = "partisan-tokio/examples/tick/main.rs"]
    mod tick;
}

use std::path::Path;

use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::Settings;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_applications_run() {
    let say = |text: &str| println!("{text}");
    // Mostly, each of them waits for its nodes to notice that one was killed.
    let (kv, router) = (kv::run(&say), router::run(&say));
    let (kv, router, actors, chat) = tokio::join!(kv, router, actors::run(&say), chat::run(&say));
    (kv.unwrap(), router.unwrap(), actors.unwrap(), chat.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_report_every_end() {
    monitors::run(&|text| println!("{text}")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn no_broadcast_is_lost_when_nodes_die() {
    fifty::run(12, 4, &|text| println!("{text}")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_caches_run() {
    second::cache::run(&|text| println!("{text}")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keyed_servers_run() {
    third::actors::run(&|text| println!("{text}")).await.unwrap();
}

#[test]
#[ignore = "long tier"]
fn the_chat_of_the_guide_passes_its_test() {
    Sweep::new(0..tier::pick(1, 4)).once().run(third::guide::faults::all_users_see_the_same_chat);
}

#[test]
#[ignore = "long tier"]
fn the_chat_of_the_guide_of_0_1_3_passes_its_test() {
    Sweep::new(0..tier::pick(1, 2)).once().run(fourth::guide::faults::all_users_see_the_same_chat);
}

#[test]
#[ignore = "long tier"]
fn the_chat_of_the_guide_of_0_1_4_passes_its_test() {
    Sweep::new(0..tier::pick(1, 2)).once().run(fifth::guide::faults::all_users_see_the_same_chat);
}

#[test]
fn the_settings_files_are_read() {
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/programs");
    for (version, _) in super::RELEASES {
        let settings = programs.join(version).join("partisan-tokio/examples/partisan.toml");
        Settings::from_file(settings).unwrap().validate().unwrap();
    }
}
