//! Services that follow their rosters, and the check that all of them are right.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::membership::{RosterEntry, RosterEvent, Tag};
use partisan_tokio::{Node, NodeId, Service, ServiceOptions, Settings};
use tokio::time::Instant;

use super::paths::Paths;
use crate::ledger::Ledger;
use crate::support::managers::{Manager, SERVERS};
use crate::support::{Outcome, id, ms, name, pass};

/// How long a roster may be wrong after a fault.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(30);
/// How long after its start a star's server may list a node that has not dialed it. That is the clients' longest
/// backoff, the end of a running roll call and one more, and the verdicts of the server and of its clients.
const MAX_HOLD_BACK: Duration = Duration::from_secs(50);

pub(super) struct Deployment {
    simulation: Simulation,
    manager: Manager,
    has_roster: Box<dyn Fn(usize) -> bool>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// For each machine, the entries to which the events of its current run have led.
    followed: Vec<BTreeMap<String, RosterEntry>>,
    /// The machines that run outside the cluster.
    outside: BTreeSet<usize>,
    /// Who has seen whom depart, and how.
    departures: Vec<(usize, usize, &'static str)>,
    last_tag: usize,
    paused: Option<usize>,
    /// One side of the current network partition.
    cut_off: Vec<usize>,
    paths: Paths,
    /// When each server of a star has started, and its peers since then.
    servers: BTreeMap<usize, (Instant, BTreeSet<usize>)>,
    /// When each observer began to list each of its nodes.
    listed_at: BTreeMap<(usize, usize), Instant>,
    /// Who has failed whom although a path connected the two, and for how long it had done so.
    false_failures: Vec<(usize, usize, Duration)>,
}

impl Deployment {
    /// Starts all nodes at once.
    pub(super) async fn start(
        simulation: &Simulation,
        manager: Manager,
        size: usize,
        has_roster: impl Fn(usize) -> bool + 'static,
    ) -> Self {
        let has_roster = Box::new(has_roster);
        let nodes =
            Self { simulation: simulation.clone(), manager, has_roster, state: Arc::default() };
        for _ in 0..size {
            nodes.add().await;
        }
        nodes
    }

    pub(super) async fn add(&self) {
        let number = self.len();
        self.state().followed.push(BTreeMap::new());
        let text = self.settings(number);
        let state = self.state.clone();
        let program = move |settings| serve(settings, text.clone(), number, state.clone());
        self.simulation.start(name(number).as_str(), program);
        pass(ms(2)).await;
    }

    pub(super) const fn manager(&self) -> Manager {
        self.manager
    }

    pub(super) fn len(&self) -> usize {
        self.state().followed.len()
    }

    pub(super) fn node(&self, number: usize) -> Node {
        self.simulation.network().node(id(number)).expect("the node runs")
    }

    /// The machines that run in the cluster.
    pub(super) fn live(&self) -> Vec<usize> {
        let is_running = |number: &usize| self.simulation.is_running(id(*number));
        (0..self.len()).filter(is_running).filter(|it| !self.state().outside.contains(it)).collect()
    }

    pub(super) async fn leave(&self, number: usize) {
        self.forget(number);
        self.node(number).leave().await.unwrap();
    }

    /// Stops expecting a machine in the cluster.
    pub(super) fn forget(&self, number: usize) {
        self.state().outside.insert(number);
    }

    pub(super) fn change_tags(&self, number: usize) {
        self.state().last_tag += 1;
        let tag = Tag::new(&format!("v={}", self.state().last_tag)).unwrap();
        self.node(number).set_tags([tag]).unwrap();
    }

    pub(super) async fn pause(&self, number: usize, span: Duration) {
        self.state().paused = Some(number);
        self.simulation.network().pause(id(number));
        pass(span).await;
        self.simulation.network().resume(id(number));
        self.state().paused = None;
    }

    /// Cuts some machines off from all others.
    pub(super) async fn partition(&self, side: &[usize], span: Duration) {
        self.state().cut_off = side.to_vec();
        for other in (0..self.len()).filter(|it| !side.contains(it)) {
            side.iter().for_each(|one| self.simulation.network().cut(id(*one), id(other)));
        }
        pass(span).await;
        self.simulation.network().heal();
        self.state().cut_off.clear();
    }

    /// Checks the rosters against the overlay, until it is dropped.
    pub(super) async fn watch(&self, ledger: &Ledger) {
        let mut numbers = BTreeMap::new();
        loop {
            pass(ms(500)).await;
            numbers.extend((numbers.len()..self.len()).map(|it| (id(it), it)));
            let peers = self.working_sessions(&numbers);
            let mut state = self.state();
            state.paths.update(numbers.len(), &peers);
            for (server, (_, heard)) in &mut state.servers {
                heard.extend(peers.get(server).into_iter().flatten());
            }

            state.check_failures(ledger);
            self.check_listed(&state, ledger);
        }
    }

    /// Checks that no observer lists a node to which it has had no path for [`MAX_DELAY`].
    fn check_listed(&self, state: &State, ledger: &Ledger) {
        let apart = state.paths.apart_for(MAX_DELAY);
        let mut wrong = Vec::from_iter(apart.filter(|pair| state.listed_at.contains_key(pair)));
        let mut allow = |allowance, is_excused: &dyn Fn((usize, usize)) -> bool| {
            ledger.allow(allowance, wrong.extract_if(.., |pair| is_excused(*pair)).count());
        };

        let is_star = self.manager == Manager::Star;
        // See "Time to notice a departure" in docs/membership.md for the last two.
        allow("listed: a third node may have brought news", &|pair| !state.is_stale(pair));
        allow("listed: a new server awaits its clients", &|pair| {
            is_star && state.may_be_in_backoff(pair)
        });
        allow("listed: a server without the roster holds no roll call", &|_| {
            is_star && !(0..SERVERS).all(&self.has_roster)
        });
        ledger.check("no node lists one that is gone", wrong.is_empty(), || format!("{wrong:?}"));
    }

    /// The peers of each healthy machine, except those behind a partition.
    fn working_sessions(
        &self,
        numbers: &BTreeMap<NodeId, usize>,
    ) -> BTreeMap<usize, BTreeSet<usize>> {
        let state = self.state();
        let healthy = numbers.iter().filter(|(_, number)| state.paused != Some(**number));
        let sessions = healthy.filter_map(|(id, number)| {
            let node =
                self.simulation.network().node(*id).filter(|_| self.simulation.is_running(*id))?;
            let peers = node.peers().into_iter().map(|peer| numbers[&peer]);
            let is_near = |it: &usize| state.cut_off.contains(it) == state.cut_off.contains(number);
            Some((*number, peers.filter(is_near).collect()))
        });
        sessions.collect()
    }

    /// The departures that the nodes in the cluster have seen since the last call.
    pub(super) fn take_departures(&self) -> Vec<(usize, usize, &'static str)> {
        std::mem::take(&mut self.state().departures)
    }

    /// As [`Deployment::take_departures`], of one observer and sorted.
    pub(super) fn take_departures_at(&self, observer: usize) -> Vec<(usize, &'static str)> {
        let seen = self.take_departures().into_iter().filter(|(by, ..)| *by == observer);
        BTreeSet::from_iter(seen.map(|(_, number, how)| (number, how))).into_iter().collect()
    }

    /// Waits until each roster is right, and returns how long that took.
    pub(super) async fn settle(&self, timeout: Duration) -> Result<Duration, String> {
        let began = Instant::now();
        loop {
            pass(ms(100).max(began.elapsed() / 10)).await;
            match self.check().await {
                Ok(()) => return Ok(began.elapsed()),
                Err(problem) if began.elapsed() >= timeout => return Err(problem),
                Err(_) => {}
            }
        }
    }

    /// Compares each roster, and the result of its events, with the live nodes.
    async fn check(&self) -> Result<(), String> {
        let mut listed = self.live();
        listed.retain(|number| (self.has_roster)(*number));
        let describe =
            |node: Node| (node.name().to_string(), node.spec().addresses().to_vec(), node.tags());
        let expected = BTreeSet::from_iter(listed.iter().map(|it| describe(self.node(*it))));

        for &number in &listed {
            let followed = Vec::from_iter(self.state().followed[number].values().cloned());
            let describe = |it: &RosterEntry| {
                (it.name().to_string(), it.addresses().to_vec(), it.tags().to_vec())
            };
            let found = BTreeSet::from_iter(followed.iter().map(describe));
            if let Some(difference) = found.symmetric_difference(&expected).next() {
                let verb = if found.contains(difference) { "lists" } else { "lacks" };
                return Err(format!("{:?}: node {number} {verb} {difference:?}", self.manager));
            }
            if self.node(number).roster().await != Ok(followed) {
                return Err(format!("the roster of node {number} differs from its events"));
            }
        }
        Ok(())
    }

    fn settings(&self, number: usize) -> String {
        self.manager.settings(number, (self.has_roster)(number))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// Checks the failures since the last call. A verdict may still stem from a fault that has just ended.
    fn check_failures(&mut self, ledger: &Ledger) {
        let (wrong, excused): (Vec<_>, Vec<_>) =
            self.false_failures.drain(..).partition(|(.., connected)| *connected >= MAX_DELAY);
        ledger.allow("failed: the path is less than 30 s old", excused.len());
        ledger.check("no node fails a healthy one", wrong.is_empty(), || format!("{wrong:?}"));
    }

    /// Whether an observer still lists a node to which it has long had no path. If that node has run in the
    /// meantime, a third one may have brought news of it, and the time counts from there.
    fn is_stale(&self, (observer, subject): (usize, usize)) -> bool {
        let listed_at = self.listed_at.get(&(observer, subject));
        listed_at.is_some_and(|at| at.elapsed().max(self.paths.down_for(subject)) > MAX_DELAY)
    }

    /// Whether the observer reaches only new servers, none of which the subject has dialed yet.
    fn may_be_in_backoff(&self, (observer, subject): (usize, usize)) -> bool {
        let is_reached = |server| server == observer || self.paths.is_connected(observer, server);
        let mut reached = self.servers.iter().filter(|(server, _)| is_reached(**server)).peekable();
        reached.peek().is_some()
            && reached.all(|(_, (started_at, heard))| {
                started_at.elapsed() < MAX_HOLD_BACK && !heard.contains(&subject)
            })
    }

    fn on_start(&mut self, number: usize) {
        if number < SERVERS {
            self.servers.insert(number, (Instant::now(), BTreeSet::new()));
        }
        self.followed[number].clear();
        self.listed_at.retain(|(observer, _), _| *observer != number);
        self.paths.on_start(number);
    }

    /// Applies an event, which must fit those before it.
    fn on_event(&mut self, observer: usize, event: RosterEvent) {
        let entry = event.entry().clone();
        let name = entry.name().to_string();
        let before = self.followed[observer].remove(&name).map(|it| it.incarnation());
        let is_new = matches!(event, RosterEvent::Joined(_));
        assert_eq!(before, (!is_new).then_some(entry.incarnation()), "{event:?} at {observer}");

        let number = name[1..name.find('@').unwrap()].parse().unwrap();
        self.listed_at.entry((observer, number)).or_insert_with(Instant::now);
        let how = match event {
            RosterEvent::Left(_) => "left",
            RosterEvent::Failed(_) => "failed",
            _ => return drop(self.followed[observer].insert(name, entry)),
        };
        self.listed_at.remove(&(observer, number));
        if !self.outside.contains(&observer) {
            self.departures.push((observer, number, how));
            if how == "failed" && self.paths.is_connected(observer, number) {
                let connected_for = self.paths.connected_for(observer, number);
                self.false_failures.push((observer, number, connected_for));
            }
        }
    }
}

async fn serve(
    settings: Settings,
    text: String,
    number: usize,
    state: Arc<Mutex<State>>,
) -> Outcome {
    state.lock().unwrap().on_start(number);
    let service = Service::start(ServiceOptions::from(settings).toml(text)).await?;
    let events = service.node().roster_events().await;
    let follow = async {
        let Ok(mut events) = events else { return };
        while let Some(event) = events.recv().await {
            state.lock().unwrap().on_event(number, event);
        }
    };
    tokio::join!(follow, service.run());
    Ok(())
}
