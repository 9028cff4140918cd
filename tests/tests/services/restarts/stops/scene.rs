//! Random trees of servers, and their shutdown on tokio and in an `Endpoint`.
//!
//! This file uses only what the last release has too. As a program, it prints what that saves for a range of seeds:
//! `.ci/with-release --only last tests/tests/services/restarts/stops/scene.rs 0 200`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::endpoint::{Endpoint, Network};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Actor;
use partisan_proto::processes::behaviour::supervisor::{ChildSpec, Strategy};
use partisan_proto::processes::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Protocol, ServerRef, Supervisor,
    SupervisorProcess,
};
use partisan_proto::processes::keyed::KeyedOptions;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::{ExitReason, ProcessName};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Keyed, Node, Settings};

const MILLISECOND: Duration = Duration::from_millis(1);
const FOREVER: Duration = Duration::from_secs(3_600);
/// The shutdown begins this long after the start. The servers get their work just before.
const WARM_UP: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Alone,
    /// Under this supervisor. The second is a child of the first.
    Supervised(usize),
    HelperOf(usize),
    Keyed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    None,
    /// A handler that returns 4 s after the shutdown has begun.
    LongPoll,
    HungHandler,
    /// A hung handler that holds the lock.
    HungWithLock,
    HungSave,
}

#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub place: Place,
    pub traps_exits: bool,
    pub trouble: Trouble,
    pub needs_lock: bool,
    pub save: Duration,
    /// The server to which it passes each cast on.
    pub next: Option<usize>,
    /// How many casts are queued for it at the shutdown.
    pub backlog: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub servers: Vec<Server>,
}

/// When a `terminate` began and ended, in milliseconds of the shutdown, and how many casts it has saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Save {
    pub began: u64,
    pub ended: u64,
    pub casts: u32,
}

pub(crate) type Saves = BTreeMap<usize, Save>;

#[derive(Debug)]
struct Shared {
    scene: Scene,
    is_locked: AtomicBool,
    saves: Mutex<Saves>,
}

#[derive(Debug)]
struct Worker {
    number: usize,
    shared: Arc<Shared>,
    casts: u32,
}

struct Lock(Arc<Shared>);

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.is_locked.store(false, Ordering::Relaxed);
    }
}

impl Scene {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut state = seed;
        let mut below = |limit: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            ((state ^ state >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 40) as usize % limit
        };

        let mut servers: Vec<Server> = Vec::new();
        for number in 0..3 + below(8) {
            let parent = below(number.max(1));
            let place = match below(8) {
                0 | 1 => Place::Alone,
                2 if servers.get(parent).is_some_and(|it| it.place != Place::Keyed) => {
                    Place::HelperOf(parent)
                }
                2..=4 => Place::Supervised(0),
                5 => Place::Supervised(1),
                _ => Place::Keyed,
            };
            let needs_lock = below(5) == 0;
            let save =
                Duration::from_millis([0, 20, 100, 400][below(if needs_lock { 3 } else { 4 })]);
            let traps_exits = below(2) == 0;
            servers.push(Server {
                place,
                traps_exits,
                trouble: Trouble::None,
                needs_lock,
                save,
                next: None,
                backlog: 0,
            });
        }

        let troubles =
            [Trouble::LongPoll, Trouble::HungHandler, Trouble::HungWithLock, Trouble::HungSave];
        for _ in 0..below(3) {
            let number = below(servers.len());
            servers[number].trouble = troubles[below(4)];
        }
        if below(4) == 0 {
            let number = below(servers.len());
            servers[number].save = Duration::from_secs(4);
            servers[number].needs_lock = false;
        }

        let can_chain = |it: &usize| {
            servers[*it].place != Place::Keyed && servers[*it].trouble == Trouble::None
        };
        let mut chain = Vec::from_iter((0..servers.len()).filter(can_chain));
        for index in 1..chain.len() {
            chain.swap(index, below(index + 1));
        }
        chain.truncate(below(2) * (1 + below(4)));
        chain.windows(2).for_each(|pair| servers[pair[0]].next = Some(pair[1]));
        chain.first().inspect(|head| servers[**head].backlog = [1, 50, 1_200][below(3)]);
        Self { servers }
    }

    fn share(&self) -> Arc<Shared> {
        Arc::new(Shared {
            scene: self.clone(),
            is_locked: AtomicBool::new(false),
            saves: Mutex::default(),
        })
    }

    fn at(&self, place: Place) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(move |number| self.servers[*number].place == place)
    }

    /// Returns the saves and the milliseconds of the shutdown. `inspect` gets the stopped node.
    pub(crate) fn run_on_tokio(&self, inspect: impl FnOnce(&Node)) -> (Saves, u64) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let shared = self.share();
            let driver =
                DriverConfig { network: Some(SimulatedNetwork::new(1)), ..DriverConfig::default() };
            let stop_at = tokio::time::Instant::now() + WARM_UP;
            let node =
                Node::start(Settings::new("a@a".parse().unwrap()).driver(driver)).await.unwrap();
            for (actor, options) in roots(&shared) {
                let mut spawn = partisan_tokio::process::SpawnOptions::default();
                spawn = options.name.into_iter().fold(spawn, |spawn, name| spawn.name(name));
                spawn = if options.trap_exit { spawn.trap_exit() } else { spawn };
                match actor {
                    Root::Server(actor) => node.spawn_actor_with(spawn, *actor).await.unwrap(),
                    Root::Supervisor(actor) => node.spawn_actor_with(spawn, *actor).await.unwrap(),
                };
            }

            let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
            let of_keys = Arc::clone(&shared);
            let keyed = Keyed::start(&leases, kind(), move |it| {
                Worker::new(it.key.parse().unwrap(), &of_keys)
            });
            let keyed = keyed.await.unwrap();
            for number in self.at(Place::Keyed) {
                keyed.call(&number.to_string(), &()).await.unwrap();
            }

            tokio::time::sleep_until(stop_at).await;
            node.shutdown().await;
            inspect(&node);
            (shared.saves.lock().unwrap().clone(), stop_at.elapsed().as_millis() as u64)
        })
    }

    /// Like [`Scene::run_on_tokio`].
    pub(crate) fn run_on_endpoint(&self, inspect: impl FnOnce(&Endpoint)) -> (Saves, u64) {
        let shared = self.share();
        let mut net = Network::default();
        net.start(|_| {}).unwrap();
        let began = net.now();
        for (actor, options) in roots(&shared) {
            match actor {
                Root::Server(actor) => net[0].spawn(began, *actor, options).unwrap(),
                Root::Supervisor(actor) => net[0].spawn(began, *actor, options).unwrap(),
            };
        }

        let voter = net[0].node().spec().name().clone();
        net[0].leases(began, LeaseOptions::single_node(&voter)).unwrap();
        let of_keys = Arc::clone(&shared);
        let keyed = net[0]
            .start_keyed(began, kind(), move |it| Worker::new(it.key.parse().unwrap(), &of_keys));
        let keyed = keyed.unwrap();
        net.run_for(WARM_UP / 2);
        let now = net.now();
        let call = |number: usize| net[0].request(now, keyed.call(&number.to_string(), &()));
        let _calls = Vec::from_iter(self.at(Place::Keyed).map(call));
        net.run_for(WARM_UP / 2);

        let stop_at = net.now();
        net[0].stop(stop_at);
        while !net[0].is_stopped() {
            net.run_for(Duration::from_millis(10));
        }
        inspect(&net[0]);
        (shared.saves.lock().unwrap().clone(), net.now().since(stop_at).as_millis() as u64)
    }
}

enum Root {
    Server(Box<AsyncServerProcess<Worker>>),
    Supervisor(Box<SupervisorProcess>),
}

fn kind() -> KeyedOptions {
    KeyedOptions::new("workers").unwrap()
}

fn name(number: usize) -> ProcessName {
    format!("worker-{number}").parse().unwrap()
}

/// The processes that the program spawns itself.
fn roots(shared: &Arc<Shared>) -> Vec<(Root, SpawnOptions)> {
    let of_tree = Arc::clone(shared);
    let nested = ChildSpec::new("nested", move || SupervisorProcess::new(supervisor(&of_tree, 1)));
    let top = SupervisorProcess::new(supervisor(shared, 0).child(nested.supervisor()));
    let alone = shared.scene.at(Place::Alone).map(|number| {
        (Root::Server(Box::new(Worker::process(number, shared))), shared.spawn_options(number))
    });
    alone.chain([(Root::Supervisor(Box::new(top)), SpawnOptions::default())]).collect()
}

fn supervisor(shared: &Arc<Shared>, level: usize) -> Supervisor {
    let child = |number: usize| {
        let of_child = Arc::clone(shared);
        let child = ChildSpec::new(number.to_string(), move || Worker::process(number, &of_child))
            .name(name(number));
        if shared.scene.servers[number].traps_exits { child.trap_exit() } else { child }
    };
    let children = shared.scene.at(Place::Supervised(level)).map(child);
    children.fold(Supervisor::new(Strategy::OneForOne), Supervisor::child)
}

impl Shared {
    fn spawn_options(&self, number: usize) -> SpawnOptions {
        let trap_exit = self.scene.servers[number].traps_exits;
        SpawnOptions { name: Some(name(number)), trap_exit, ..SpawnOptions::default() }
    }

    async fn lock(self: &Arc<Self>, cx: &AsyncContext) -> Lock {
        while self.is_locked.swap(true, Ordering::Relaxed) {
            cx.sleep(10 * MILLISECOND).await;
        }
        Lock(Arc::clone(self))
    }
}

impl Worker {
    fn new(number: usize, shared: &Arc<Shared>) -> Self {
        Self { number, shared: Arc::clone(shared), casts: 0 }
    }

    fn process(number: usize, shared: &Arc<Shared>) -> AsyncServerProcess<Self> {
        AsyncServerProcess::of_async(Self::new(number, shared))
    }

    fn server(&self) -> &Server {
        &self.shared.scene.servers[self.number]
    }

    fn cast(number: usize, cx: &AsyncContext) {
        cx.cast(&ServerRef::<Self>::new((cx.me().node, name(number))), &()).unwrap();
    }
}

fn millis_of_shutdown(cx: &AsyncContext) -> u64 {
    cx.now().since(partisan_proto::Instant::ZERO + WARM_UP).as_millis() as u64
}

impl Protocol for Worker {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn started(&mut self, cx: &AsyncContext) {
        for helper in self.shared.scene.at(Place::HelperOf(self.number)) {
            let actor: Box<dyn Actor> = Box::new(Self::process(helper, &self.shared));
            let options =
                SpawnOptions { link: Some(cx.me().serial), ..self.shared.spawn_options(helper) };
            cx.act(move |cx| _ = cx.spawn_with(actor, options));
        }
        let work_at = partisan_proto::Instant::ZERO + (WARM_UP - Duration::from_millis(2));
        cx.set_timer("work", work_at.since(cx.now()));
    }

    async fn handle_named_timer(&mut self, _: &str, cx: &AsyncContext) {
        (0..self.server().backlog).for_each(|_| Self::cast(self.number, cx));
        match self.server().trouble {
            Trouble::None | Trouble::HungSave => {}
            Trouble::LongPoll => cx.sleep(4_000 * MILLISECOND).await,
            Trouble::HungHandler => cx.sleep(FOREVER).await,
            Trouble::HungWithLock => {
                let _lock = self.shared.lock(cx).await;
                cx.sleep(FOREVER).await;
            }
        }
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, (): (), cx: &AsyncContext) {
        cx.sleep(MILLISECOND).await;
        self.casts += 1;
        self.server().next.inspect(|next| Self::cast(*next, cx));
    }

    async fn handle_info(
        &mut self,
        _: partisan_proto::processes::behaviour::Info,
        _: &AsyncContext,
    ) {
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        let began = millis_of_shutdown(cx);
        if self.server().trouble == Trouble::HungSave {
            cx.sleep(FOREVER).await;
        }
        let _lock = if self.server().needs_lock { Some(self.shared.lock(cx).await) } else { None };
        cx.sleep(self.server().save).await;
        let save = Save { began, ended: millis_of_shutdown(cx), casts: self.casts };
        self.shared.saves.lock().unwrap().insert(self.number, save);
    }
}

/// Prints a line for each seed: the seed, and `SERVER:BEGAN` for each save on tokio.
#[allow(dead_code, reason = "the program runs on the last release")]
pub(crate) fn main() {
    let [first, end] = [1, 2].map(|index| std::env::args().nth(index).unwrap().parse().unwrap());
    for seed in first..end {
        let (saves, _) = Scene::draw(seed).run_on_tokio(|_| {});
        let saves =
            Vec::from_iter(saves.iter().map(|(number, save)| format!(" {number}:{}", save.began)));
        println!("{seed}{}", saves.concat());
    }
}
