//! The examples and the settings files of the releases.
//!
//! Examples of 99b6adc without a `run` function contain a test.

#[path = "../../../released/partisan-tokio/examples/actors.rs"]
mod actors;
#[path = "../../../released/partisan-tokio/examples/calls.rs"]
mod calls;
#[path = "../../../released/partisan-tokio/examples/chat.rs"]
mod chat;
#[path = "../../../released/partisan-proto/examples/custom_manager.rs"]
mod custom_manager;
#[path = "../../../released/partisan-proto/examples/custom_strategy.rs"]
mod custom_strategy;
#[path = "../../../released/partisan-tokio/examples/fifty.rs"]
mod fifty;
#[path = "../../../released/partisan-tokio/examples/kv.rs"]
mod kv;
#[path = "../../../released/partisan-tokio/examples/monitors.rs"]
mod monitors;
#[path = "../../../released/partisan-tokio/examples/router.rs"]
mod router;
#[path = "../../../released/partisan-proto/examples/std_net.rs"]
mod std_net;
#[path = "../../../released/partisan-tokio/examples/supervised.rs"]
mod supervised;

/// The examples of 6578cbd that differ from those of 99b6adc. Only `cache` runs. The others do the
/// same as those above under newer names, so the compiler checks them and generates no code.
#[path = "../../../released/6578cbd"]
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
async fn no_broadcast_is_lost_when_nodes_die() {
    fifty::run(12, 4, &|text| println!("{text}")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_caches_run() {
    second::cache::run(&|text| println!("{text}")).await.unwrap();
}

#[test]
fn the_settings_files_are_read() {
    for release in [super::first(), super::second()] {
        let settings = release.join("partisan-tokio/examples/partisan.toml");
        Settings::from_file(settings).unwrap().validate().unwrap();
    }
}
