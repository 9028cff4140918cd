//! A node of a release before 0.2.1 is refused, whichever side dials.

use partisan_proto::Duration;
use partisan_proto::config::{Config, HyParViewConfig, ManagerConfig};
use partisan_proto::wire::Frame;
use partisan_sim::Verdict;

use crate::setup::watched;

/// The only bit that the hello of 0.2.0 lacks.
const NEWEST_BIT: u64 = 1 << 32;
const OLD: usize = 2;

#[test]
fn a_node_before_0_2_1_gets_no_session() {
    for manager in [ManagerConfig::default(), HyParViewConfig::default().into()] {
        for (joiner, contact) in [(OLD, 0), (0, OLD)] {
            let config = Config { manager: manager.clone(), ..Config::default() };
            let mut world = watched(1, config);
            (0..=OLD).for_each(|_| _ = world.add_node());
            world.rule(|sent| match sent.frame {
                Frame::Hello(hello) if sent.from == OLD => {
                    let mut hello = hello.clone();
                    hello.features &= !NEWEST_BIT;
                    Verdict::Rewrite(Box::new(Frame::Hello(hello)))
                }
                _ => Verdict::Pass,
            });

            world.join(1, 0);
            world.join(joiner, contact);
            world.run_for(Duration::from_secs(30));

            let counters = |node: usize| world.hosts()[node].node().unwrap().counters();
            assert!(counters(0).refused > 0, "{:?}", counters(0));
            assert_eq!(counters(OLD).sessions, 0);
            assert!(world.agree(&[0, 1]));
        }
    }
}
