//! Runs the applications among the examples of `partisan-sim` as tests, and two examples of the core.
#![expect(
    clippy::duplicate_mod,
    reason = "each example is a program of its own, with its own copy of `common`"
)]

#[path = "../../../partisan-sim/examples/actors.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod actors;
#[path = "../../../partisan-sim/examples/cache.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod cache;
#[path = "../../../partisan-sim/examples/chat.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod chat;
#[path = "../../../partisan-proto/examples/gossip.rs"]
mod gossip;
#[path = "../../../partisan-sim/examples/kv.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod kv;
#[path = "../../../partisan-sim/examples/router.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod router;
#[path = "../../../partisan-proto/examples/turnstile.rs"]
mod turnstile;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_keeps_its_data_when_a_node_is_killed_and_comes_back() {
    kv::run(&|text| println!("{text}")).await.expect("all guarantees hold");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn the_router_keeps_the_order_of_sessions_when_a_node_is_killed() {
    router::run(&|text| println!("{text}")).await.expect("all guarantees hold");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn virtual_actors_move_to_other_nodes_when_theirs_is_killed() {
    actors::run(&|text| println!("{text}")).await.expect("all guarantees hold");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_return_new_values_and_get_a_new_limiter_when_its_node_is_killed() {
    cache::run(&|text| println!("{text}")).await.expect("all guarantees hold");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_chat_room_keeps_its_lines_in_order_when_a_node_is_killed() {
    chat::run(&|text| println!("{text}")).await.expect("all guarantees hold");
}

#[test]
fn a_broadcast_reaches_all_overlays_that_survive() {
    gossip::main().expect("no call fails");
}

#[test]
fn a_supervised_state_machine_restarts_without_tokio() {
    turnstile::main().expect("no call fails");
}
