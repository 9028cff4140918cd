//! Aliases, and the tags of monitors.

use super::*;
use crate::interface::{Alias, AliasUntil};

/// Lets process 1 of node 0 monitor process 2 of node 1 with these options.
fn watch(net: &mut Net, number: u64, alias: Option<AliasUntil>) -> Alias {
    let target = pid(1, 2).into();
    let lane = Lane::default();
    let tag = 40 + number;
    act(net, 0, 1, ProcessAct::Monitor { number, target, lane, tag, alias });
    Alias { process: pid(0, 1), number }
}

fn owner_of(net: &Net, alias: Alias) -> Option<ProcessId> {
    net.node(0).whereis(&alias.name())
}

#[test]
fn an_alias_names_its_process_until_unalias() {
    let mut net = cluster(1);
    let local = pid(0, 1);
    let [first, second] = [1, 2].map(|number| Alias { process: local, number });
    for alias in [first, second] {
        act(&mut net, 0, 1, ProcessAct::Alias { number: alias.number });
        assert_eq!(owner_of(&net, alias), Some(local));
    }
    assert_eq!(Target::from(first), Target::Name(local.node, first.name()));

    // An alias is not a registered name, and cannot be unregistered.
    assert_eq!(net.node(0).process(Serial(1)).unwrap().names, []);
    net.command(0, Command::Unregister(first.name()));
    assert_eq!(owner_of(&net, first), Some(local));

    // Another process cannot end the alias.
    act(&mut net, 0, 2, ProcessAct::Unalias { number: 1 });
    assert_eq!(owner_of(&net, first), Some(local));

    act(&mut net, 0, 1, ProcessAct::Unalias { number: 1 });
    act(&mut net, 0, 1, ProcessAct::Unalias { number: 1 });
    assert_eq!((owner_of(&net, first), owner_of(&net, second)), (None, Some(local)));

    end(&mut net, 0, 1, ExitReason::Normal);
    assert_eq!(owner_of(&net, second), None);
    assert_eq!(net.node(0).process_counts().names, 0);
}

#[test]
fn the_alias_of_a_monitor_ends_with_the_monitor_or_with_unalias() {
    for (how, ends) in [(AliasUntil::MonitorEnds, true), (AliasUntil::TakenBack, false)] {
        let mut net = cluster(2);
        let local = Some(pid(0, 1));
        let received = watch(&mut net, 1, Some(how));
        let ended = watch(&mut net, 2, Some(how));
        let none = watch(&mut net, 3, None);
        net.settle();
        assert_eq!((owner_of(&net, received), owner_of(&net, none)), (local, None));

        act(&mut net, 0, 1, ProcessAct::Demonitor { number: 2 });
        assert_eq!(owner_of(&net, ended).is_none(), ends);

        end(&mut net, 1, 2, why("end"));
        net.settle();
        assert_eq!(downs(&mut net, 0), [(1, why("end")), (3, why("end"))]);
        assert_eq!(owner_of(&net, received).is_none(), ends);

        act(&mut net, 0, 1, ProcessAct::Unalias { number: 1 });
        assert_eq!(owner_of(&net, received), None);
    }

    // The end of the session ends the monitor, and so the alias.
    let mut net = cluster(2);
    let alias = watch(&mut net, 1, Some(AliasUntil::MonitorEnds));
    net.settle();
    net.cut(|_, _| true);
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, ExitReason::NoConnection)]);
    assert_eq!(owner_of(&net, alias), None);
}

#[test]
fn a_down_signal_carries_the_tag_of_its_monitor() {
    let mut net = cluster(2);

    // `watch` sets the tag 40 + `number`, and `monitor` the tag 0.
    watch(&mut net, 1, None);
    watch(&mut net, 2, None);
    monitor(&mut net, 0, 3, pid(1, 2));
    net.settle();

    end(&mut net, 1, 2, why("end"));
    net.settle();

    let tags = signals(&mut net, 0, 1).into_iter().map(|signal| match signal {
        Signal::Down { number, tag, .. } => (number, tag),
        other => panic!("{other:?}"),
    });
    assert_eq!(tags.collect::<Vec<_>>(), [(1, 41), (2, 42), (3, 0)]);
}

#[test]
fn a_process_that_exceeds_the_name_limit_is_killed() {
    let mut config = Config::default();
    config.processes.max_names = 1;
    let mut net = cluster_with(1, &config);
    act(&mut net, 0, 1, ProcessAct::Alias { number: 1 });
    assert_eq!(net.ended, []);
    act(&mut net, 0, 1, ProcessAct::Alias { number: 2 });
    assert_eq!(net.ended, [(0, Serial(1), ExitReason::SystemLimit)]);
    assert_eq!(net.node(0).process_counts().names, 0);
}
