//! A panic in a function of a specification is a failure of that child.

use super::*;

fn broken() -> ChildSpec {
    ChildSpec::new("broken", || -> ServerProcess<TestChild> { panic!("oh") })
}

#[test]
fn a_panic_fails_only_the_requested_start() {
    let mut tree = Tree::new(three(Strategy::OneForAll).dynamic(|id| match id {
        "constructor" => Some(broken()),
        "places" => Some(ChildSpec::remote("remote", |_| panic!("oh"))),
        _ => panic!("oh"),
    }));

    for id in ["constructor", "places", "lookup"] {
        let failed = ChildError::Failed(ExitReason::panicked("oh"));
        let answer = tree.call(Ask::StartChild { id: id.into(), args: vec![] });
        assert_eq!(answer, Answer::Started(Err(failed)), "{id}");
        assert_eq!(tree.running_children(), ["a", "b", "c"]);
    }
}

#[test]
fn a_panic_at_the_first_start_stops_the_earlier_children_in_order() {
    let mut tree = Tree::not_started(three(Strategy::OneForOne).child(broken()));
    assert!(!tree.start());
    assert_eq!(tree.log()[3..], ["c ends", "b ends", "a ends"]);
}
