//! Changing the voters and the lease length of a running service, both correctly and incorrectly.

mod service;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Contact;
use partisan_tokio::leases::{LeaseError, LeaseOptions, LeaseStatus};
use partisan_tokio::operations::HealthError;
use partisan_tokio::process::SpawnOptions;

use self::service::{LENGTH, Service, voters};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, cluster, name, pass, set_clock_back};

fn sweep(long: u64) -> Sweep {
    Sweep::new(0..tier::pick(1, long)).deadline(HOUR).once()
}

/// The restart order of the first `machines` machines. Odd seeds use descending order, as
/// Kubernetes does.
fn restart_order(service: &Service, machines: usize) -> Vec<usize> {
    let is_descending = !service.simulation.seed().is_multiple_of(2);
    (0..machines).map(|it| if is_descending { machines - 1 - it } else { it }).collect()
}

/// Changes the options in two rollouts, as the manual prescribes. All clocks are set back first, so
/// fencing tokens can increase only if the voters pass them on.
async fn change(service: &Service, machines: &[usize], from: &LeaseOptions, to: &LeaseOptions) {
    for number in machines {
        set_clock_back(&service.simulation, name(*number).id(), HOUR);
    }
    service.rolling_restart(machines, &to.clone().previous(from.clone())).await;
    pass(LENGTH).await;
    for number in machines {
        assert_eq!(service.node(*number).health().await, Ok(()), "n{number}");
    }
    service.rolling_restart(machines, to).await;
}

fn no_call_fails(machines: usize, from: &LeaseOptions, to: &LeaseOptions) {
    sweep(2).run(async |simulation: Simulation| {
        // This makes the first voters' fencing tokens far greater than the clocks of all other
        // nodes.
        let network = simulation.network();
        let first = name(0).id();
        network.set_wall_clock(first, network.wall_clock(first) + HOUR);
        let service = Service::start(simulation, machines, from).await;
        change(&service, &restart_order(&service, machines), from, to).await;
        service.check_all().await
    });
}

#[test]
#[ignore = "long tier"]
fn voters_are_added_and_no_call_fails() {
    no_call_fails(5, &voters(&[0, 1, 2]), &voters(&[0, 1, 2, 3, 4]));
}

#[test]
#[ignore = "long tier"]
fn voters_are_removed_and_no_call_fails() {
    no_call_fails(5, &voters(&[0, 1, 2, 3, 4]), &voters(&[2, 3, 4]));
}

#[test]
#[ignore = "long tier"]
fn all_voters_are_replaced_and_no_call_fails() {
    no_call_fails(6, &voters(&[0, 1, 2]), &voters(&[3, 4, 5]));
}

#[test]
#[ignore = "long tier"]
fn the_lease_length_changes_and_no_call_fails() {
    let short = voters(&[0, 1, 2]).length(SECOND);
    let long = voters(&[0, 1, 2]);
    no_call_fails(3, &short, &long);
    no_call_fails(3, &long, &short);
}

#[test]
#[ignore = "long tier"]
fn a_permanently_dead_voter_is_replaced() {
    sweep(2).run(async |simulation: Simulation| {
        let from = voters(&[0, 1, 3]);
        let to = voters(&[0, 1, 2]);
        let service = Service::start(simulation, 4, &from).await;
        service.simulation.kill(name(3).id());
        change(&service, &restart_order(&service, 3), &from, &to).await;
        service.settle().await;
        service.check_all().await
    });
}

#[test]
fn a_returning_voter_frees_its_vote_for_a_lease_released_in_its_absence() {
    sweep(4).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 3).await?;
        let [holder, other, away] = [0, 1, 2].map(|number| cluster.node(number));
        let names = [holder.name(), other.name(), away.name()];
        let options = LeaseOptions::new(&names).length(MINUTE);
        let leases = holder.leases(options.clone()).await?;
        other.leases(options.clone()).await?;
        away.leases(options).await?;
        pass(2 * MINUTE).await;

        let first = holder.attach(SpawnOptions::default()).await?;
        let lease = leases.hold("writer", first.id()).await?;
        pass(SECOND).await;

        away.leave().await?;
        pass(SECOND).await;
        lease.release().await?;
        pass(SECOND).await;
        away.join(Contact::from(&*holder.spec())).await?;
        pass(3 * SECOND).await;

        // Without `other`, the quorum needs the vote of `away`.
        other.shutdown().await;
        let second = holder.attach(SpawnOptions::default()).await?;
        leases.hold("writer", second.id()).await?;
        Outcome::Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_change_is_rolled_back_from_its_second_rollout() {
    sweep(2).run(async |simulation: Simulation| {
        let from = voters(&[0, 1, 2]);
        let to = voters(&[2, 3, 4]);
        let both = to.clone().previous(from.clone());
        let service = Service::start(simulation, 5, &from).await;
        let machines = restart_order(&service, 5);

        // The first rollout and a part of the second, and then both in reverse.
        service.rolling_restart(&machines, &both).await;
        service.rolling_restart(&[3, 4], &to).await;
        service.rolling_restart(&[3, 4], &both).await;
        service.rolling_restart(&machines, &from).await;
        service.check_all().await
    });
}

#[test]
#[ignore = "long tier"]
fn a_node_that_missed_the_first_rollout_cannot_become_a_second_holder() {
    sweep(4).run(async |simulation: Simulation| {
        let from = voters(&[0, 1]);
        let to = voters(&[2, 3]);
        let service = Service::start(simulation, 6, &from).await;

        // Machine 5 is never restarted, and keeps the old options.
        service.rolling_restart(&[0, 1, 2, 3, 4], &to.clone().previous(from.clone())).await;
        service.rolling_restart(&[4], &to).await;
        pass(3 * LENGTH).await;
        service.rolling_restart(&[2, 3], &to).await;

        let ready = service.node(5).ready().await;
        assert!(matches!(ready, Err(HealthError::Leases(LeaseStatus::OtherOptions(_)))));
        service.settle().await;
        service.check_all().await
    });
}

#[test]
#[ignore = "long tier"]
fn a_change_in_one_rollout_stops_both_sides_and_elects_no_second_holder() {
    let all = [voters(&[3, 4]), voters(&[2, 3, 4]), voters(&[0, 1, 2]).length(SECOND)];
    for to in all.into_iter().take(tier::pick(1, 3)) {
        sweep(2).run(async |simulation: Simulation| {
            let service = Service::start(simulation, 5, &voters(&[0, 1, 2])).await;

            let mut were_stopped = 0;
            for number in restart_order(&service, 5) {
                service.stop(number).await;
                service.add(number, &to);
                pass(2 * LENGTH).await;
                for other in 0..5 {
                    let ready = service.node(other).ready().await;
                    were_stopped += usize::from(matches!(ready, Err(HealthError::Leases(_))));
                }
            }

            assert!(were_stopped >= 5, "{were_stopped}");
            service.settle().await;
            service.check_all().await
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_misconfigured_node_blocks_only_itself_and_its_error_names_both_configurations() {
    let cases = [
        (voters(&[0, 1, 2]).length(MINUTE), "n3@h3 has the length 60s", "have the length 2s"),
        (voters(&[3]), "n3@h3 has the voters [n3@h3]", "have the voters [n0@h0, n1@h1, n2@h2]"),
        (LeaseOptions::single_node(&name(3)), "has `single_node(n3@h3)`", "with the length 2s"),
    ];
    for (options, own, theirs) in cases {
        sweep(1).run(async |simulation: Simulation| {
            let service = Service::start(simulation, 3, &voters(&[0, 1, 2])).await;

            service.add(3, &options);
            pass(SECOND).await;

            let misconfigured = service.node(3);
            let text = misconfigured.ready().await.unwrap_err().to_string();
            assert!(text.contains(own) && text.contains(theirs), "{text}");
            assert_eq!(misconfigured.health().await.unwrap_err().to_string(), text);
            let holder =
                misconfigured.leases(options.clone()).await.unwrap().holder("writer").await;
            assert!(matches!(holder, Err(LeaseError::OtherOptions(_))), "{holder:?}");

            service.rolling_restart(&[0, 1], &voters(&[0, 1, 2])).await;
            assert_eq!(service.node(0).health().await, Ok(()));
            // The misconfigured machine has never worked as the holder.
            assert!(!service.record().steps.contains_key(&3));
            service.check_all().await
        });
    }
}

#[test]
fn fencing_tokens_increase_when_other_voters_have_served_in_between() {
    sweep(1).run(async |simulation: Simulation| {
        let service = Service::start(simulation, 1, &voters(&[0])).await;
        for (before, next) in [(0, 1), (1, 0)] {
            service.stop(before).await;
            service.add(next, &voters(&[next]));
            service.settle().await;
        }
        service.check_all().await
    });
}

#[test]
#[ignore = "long tier"]
fn a_single_node_answers_within_a_second_and_grows_into_a_cluster() {
    sweep(2).run(async |simulation: Simulation| {
        let single = LeaseOptions::single_node(&name(0));
        let service = Service::start(simulation, 0, &single).await;

        for _ in 0..2 {
            service.stop(0).await;
            let (answers, fence) = {
                let record = service.record();
                (record.answers, record.fence)
            };
            service.add(0, &single);
            pass(SECOND).await;
            assert!(service.record().answers > answers && service.record().fence > fence);
        }

        let from = voters(&[0]);
        let to = voters(&[0, 1, 2]);
        service.rolling_restart(&[0], &from).await;
        [1, 2]
            .into_iter()
            .for_each(|number| service.add(number, &to.clone().previous(from.clone())));
        service.settle().await;
        for number in 0..3 {
            assert_eq!(service.node(number).ready().await, Ok(()));
        }

        change(&service, &[0, 1, 2], &from, &to).await;
        service.settle().await;
        service.check_all().await
    });
}

#[test]
#[ignore = "long tier"]
fn the_health_check_explains_why_no_keyed_server_can_start() {
    sweep(1).run(async |simulation: Simulation| {
        let options = voters(&[0, 1, 2]);
        let service = Service::start(simulation, 4, &options).await;
        let status = async |number| match service.node(number).health().await {
            Err(HealthError::Leases(status)) => status,
            other => other.map(|()| LeaseStatus::Working).unwrap(),
        };

        service.stop(1).await;
        service.stop(2).await;
        pass(SECOND).await;
        assert_eq!(status(0).await, LeaseStatus::NoMajority);

        // Voter 1 returns without its stored fencing token, while voter 2 is still down.
        let disk = service.simulation.network().disk(name(1).id());
        let node = name(1).id();
        disk.remove(format!("state/fence-{node}")).await.unwrap();
        service.add(1, &options);
        pass(3 * LENGTH).await;
        assert_eq!(status(1).await, LeaseStatus::NoNumber);
        assert_eq!(status(3).await, LeaseStatus::NoFences);

        service.add(2, &options);
        service.settle().await;
        for number in 0..4 {
            assert_eq!(status(number).await, LeaseStatus::Working);
        }
        service.check_all().await
    });
}
