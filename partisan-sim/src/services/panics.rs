//! The texts of panics in simulated runs. They are reported with the run and not printed.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::{mem, panic};

use partisan_proto::types::ordered::OrderedMap;
use tokio::runtime::{self, Handle};

thread_local! {
    /// The listener of this thread, while it runs a simulation.
    static LISTENER: RefCell<Option<Arc<Listener>>> = const { RefCell::new(None) };
}

/// The listeners of all simulations, for the other threads of their runtimes, which run blocking work.
static LISTENERS: Mutex<Vec<Arc<Listener>>> = Mutex::new(Vec::new());

struct Listener {
    runtime: Option<runtime::Id>,
    texts: Mutex<Vec<String>>,
    on_panic: Box<dyn Fn() + Send + Sync>,
}

/// The panics in the runs of a sweep that have passed: by seed, their number and the first text.
#[derive(Default)]
pub(super) struct Survived(Mutex<OrderedMap<u64, (usize, String)>>);

impl Survived {
    pub(super) fn add(&self, seed: u64, panics: &[String]) {
        if let Some(first) = panics.first() {
            let mut seeds = lock(&self.0);
            seeds.insert(seed, (panics.len(), first.clone()));
        }
    }

    /// `None` if nothing has panicked.
    pub(super) fn summary(&self) -> Option<String> {
        let seeds = lock(&self.0);
        let (seed, (_, first)) = seeds.first_key_value()?;
        let panics: usize = seeds.values().map(|(count, _)| count).sum();
        Some(format!(
            "{} seed(s) passed despite {panics} panic(s); `Sweep::fail_on_panics` fails on them. \
             With seed {seed}, a handler or task {first}",
            seeds.len(),
        ))
    }
}

/// Calls `run`. Returns its result and the texts of all panics meanwhile, on this thread and in `runtime`.
pub(super) fn listen<T>(
    runtime: Option<runtime::Id>,
    on_panic: impl Fn() + Send + Sync + 'static,
    run: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| match current_listener() {
            Some(listener) => {
                lock(&listener.texts).push(panic.to_string());
                (listener.on_panic)();
            }
            None => print(panic),
        }));
    });
    let listener =
        Arc::new(Listener { runtime, texts: Mutex::default(), on_panic: Box::new(on_panic) });
    LISTENER.set(Some(Arc::clone(&listener)));
    lock(&LISTENERS).push(Arc::clone(&listener));
    let result = run();
    lock(&LISTENERS).retain(|other| !Arc::ptr_eq(other, &listener));
    LISTENER.take();
    (result, mem::take(&mut lock(&listener.texts)))
}

fn current_listener() -> Option<Arc<Listener>> {
    LISTENER.with_borrow(Option::clone).or_else(|| {
        let runtime = Handle::try_current().ok()?.id();
        lock(&LISTENERS).iter().find(|it| it.runtime == Some(runtime)).cloned()
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
