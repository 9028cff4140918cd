//! Runs the examples as tests.
#![expect(clippy::duplicate_mod, reason = "an example has its own copy of the proxy")]

#[path = "../../examples/fifty.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod fifty;
#[path = "../../examples/monitors.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod monitors;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn no_broadcast_is_missed_when_twenty_of_fifty_nodes_are_killed() {
    let told = fifty::run(50, 20, &|text| println!("{text}")).await;
    told.expect("every promise is kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_report_every_exit_once() {
    monitors::run(&|text| println!("{text}")).await.expect("every promise is kept");
}
