//! Seeds, discoveries, canceled joins and queued casts, as a driver passes them to its node.

use partisan_proto::{Answer, Config, Duration};
use partisan_sim::Restart;

use crate::setup::watched;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn seeds_and_discovered_contacts_form_one_cluster() {
    let mut world = watched(0, Config::default());
    world.add_nodes(3);
    world.join_seed(1, 0);
    let tickets = world.discover(2, &[0], MINUTE);
    assert!(world.hosts()[2].node().unwrap().is_joining());

    world.run_for(MINUTE);
    assert!(world.agree(&[0, 1, 2]));
    assert!(matches!(world.reply(2, tickets[0]), Some(Ok(Answer::Joined(_)))));
    assert_eq!(world.violations(), []);
}

#[test]
fn canceling_a_join_says_whether_there_was_one() {
    let mut world = watched(0, Config::default());
    world.add_nodes(2);
    world.crash(1);
    world.join_seed(0, 1);
    world.run_for(MINUTE);

    for was_joining in [true, false] {
        let ticket = world.cancel_join(0, 1);
        assert_eq!(world.reply(0, ticket), Some(&Ok(Answer::WasJoining(was_joining))));
    }
    assert_eq!(world.violations(), []);
}

#[test]
fn a_cast_waits_for_a_member_that_is_about_to_connect() {
    let mut world = watched(0, Config::default());
    world.add_nodes(2);
    world.join(1, 0);
    world.run_for(MINUTE);
    world.crash(0);
    world.restart(0, Restart { keep_state: true, new_address: false });

    let ticket = world.cast(0, 1, "early");
    world.run_for(MINUTE);
    assert_eq!(world.reply(0, ticket), Some(&Ok(Answer::Done)));
    assert_eq!(world.deliveries(1).len(), 1);
    assert_eq!(world.violations(), []);
}
