//! The guide for newcomers: its test passes, and it shows the code that is tested.
#![expect(unreachable_pub, reason = "the backend is written as a library")]

#[path = "../../../../partisan-tokio/examples/rooms/chat.rs"]
mod chat;
mod churn;
mod faults;
mod first_tests;
mod memory;

use partisan_sim::services::Sweep;
use partisan_sim::tier;

#[test]
fn all_users_see_the_same_chat() {
    Sweep::new(0..tier::pick(1, 8)).once().allow_panics().run(faults::all_users_see_the_same_chat);
}

#[test]
fn the_guide_shows_the_backend_and_its_test_as_they_are() {
    let guide = include_str!("../../../../partisan-tokio/src/guide/newcomers.md");
    let blocks =
        guide.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next());
    let backend = include_str!("../../../../partisan-tokio/examples/rooms/chat.rs");
    let main = include_str!("../../../../partisan-tokio/examples/rooms/main.rs");
    let files = [backend, main, include_str!("first_tests.rs"), include_str!("faults.rs")];

    // The guide leaves out the description and the imports of each file.
    let is_head = |line: &str| ["//!", "#![", "mod ", "use "].iter().any(|it| line.starts_with(it));
    let is_shown = |line: &&str| !line.is_empty() && !is_head(line);
    let mut shown = blocks.flat_map(str::lines).filter(is_shown);
    for line in files.into_iter().flat_map(str::lines).filter(is_shown) {
        assert_eq!(shown.next(), Some(line), "change newcomers.md together with the code");
    }
    assert_eq!(shown.next(), None, "the guide shows code that is not tested");
}
