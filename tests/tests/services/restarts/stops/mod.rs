//! A graceful stop saves all that can be saved, and reports the rest.

mod backlogs;
mod handover;
mod output;
mod scene;

use partisan_proto::driver::host::ShutdownReport;

use self::scene::{Place, Saves, Scene, Server, Trouble};

/// When Docker kills by default, and the deadline of a node, in milliseconds.
const DOCKER: u64 = 10_000;
const DEADLINE: u64 = 25_000;
/// What the last release saves, as `scene.rs` prints it. `STOPS=FILE` names another recording.
const RECORDING: &str = include_str!("../../../../released/0.2.1/stops.txt");

fn hangs(server: &Server) -> bool {
    !matches!(server.trouble, Trouble::None | Trouble::LongPoll)
}

fn check(
    scene: &Scene,
    (saves, took): &(Saves, u64),
    report: &ShutdownReport,
) -> Result<(), String> {
    let ensure = |holds: bool, what: &str| holds.then_some(()).ok_or_else(|| what.to_owned());
    let servers = &scene.servers;
    let hung = servers.iter().filter(|it| hangs(it)).count();
    let is_locked = servers.iter().any(|it| it.trouble == Trouble::HungWithLock);
    ensure(*took <= DEADLINE, "the stop exceeds its deadline")?;

    for (number, server) in servers.iter().enumerate().filter(|(_, it)| !hangs(it)) {
        let Some(save) = saves.get(&number) else {
            ensure(is_locked && server.needs_lock, &format!("{number} is not saved"))?;
            continue;
        };
        let upstream = servers.iter().position(|it| it.next == Some(number));
        let casts =
            upstream.map_or(server.backlog, |it| saves.get(&it).map_or(save.casts, |it| it.casts));
        ensure(save.casts == casts, &format!("{number} has lost casts"))?;

        let is_slow = |it: &Server| it.save.as_secs() > 0 || it.trouble == Trouble::LongPoll;
        let is_one_hang_alone = hung <= 1 && !is_locked && !servers.iter().any(is_slow);
        ensure(!is_one_hang_alone || save.ended < DOCKER, &format!("a hang delays {number}"))?;

        if let Place::HelperOf(parent) = server.place
            && let Some(of_parent) = saves.get(&parent).filter(|_| !is_locked)
        {
            ensure(save.began >= of_parent.ended, &format!("{number} stops before its parent"))?;
        }
    }

    let killed = report.killed_processes + report.killed_keyed_servers;
    ensure(killed == servers.len() - saves.len(), "the report does not count the cuts")?;
    ensure(report.is_clean() == (hung == 0), "the report is wrong about being clean")
}

/// `released` has each server that the last release saves, and when its `terminate` begins.
fn compare(scene: &Scene, saves: &Saves, released: &[(usize, u64)]) -> Result<(), String> {
    let has_work = |it: &Server| it.backlog > 0 || it.place == Place::Keyed && !it.save.is_zero();
    let only_hangs = !scene.servers.iter().any(has_work);
    for &(number, began) in released {
        let save = saves.get(&number).ok_or_else(|| format!("the last release saves {number}"))?;
        let server = &scene.servers[number];
        let is_unrelated = server.place == Place::Alone && server.trouble == Trouble::None;
        if only_hangs && is_unrelated && save.began > began + 100 {
            return Err(format!("the last release begins to save {number} at {began} ms"));
        }
    }
    Ok(())
}

#[test]
fn random_trees_save_their_work_and_report_each_cut() {
    let recording = std::env::var("STOPS").map(|path| std::fs::read_to_string(path).unwrap());
    let mut failures = Vec::new();
    for line in recording.as_deref().unwrap_or(RECORDING).lines() {
        let mut words = line.split(' ');
        let seed = words.next().unwrap().parse().unwrap();
        let pairs = words.map(|word| word.split_once(':').unwrap());
        let released = Vec::from_iter(
            pairs.map(|(number, at)| (number.parse().unwrap(), at.parse().unwrap())),
        );

        let scene = Scene::draw(seed);
        let mut reports = [None, None];
        let on_tokio = scene.run_on_tokio(|node| reports[0] = node.shutdown_report());
        let on_endpoint = scene.run_on_endpoint(|it| reports[1] = it.shutdown_report().cloned());
        for (driver, (run, report)) in
            ["tokio", "endpoint"].iter().zip([on_tokio, on_endpoint].iter().zip(reports))
        {
            let report = report.unwrap();
            if let Err(what) =
                check(&scene, run, &report).and_then(|()| compare(&scene, &run.0, &released))
            {
                failures.push(format!(
                    "seed {seed} on {driver}: {what}\n{scene:?}\n{run:?}\n{report:?}"
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n\n"));
}
