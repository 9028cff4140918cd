//! Captures panic messages in simulated runs, so that they are reported instead of printed.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::{mem, panic};

use partisan_proto::internals::types::ordered::OrderedMap;
use tokio::runtime::{self, Handle};

thread_local! {
    /// The listener of this thread, while it runs a simulation.
    static LISTENER: RefCell<Option<Arc<Listener>>> = const { RefCell::new(None) };
}

/// The listeners of all simulations. Threads of a runtime's blocking pool have no thread-local
/// listener, so they look theirs up here.
static LISTENERS: Mutex<Vec<Arc<Listener>>> = Mutex::new(Vec::new());

struct Listener {
    runtime: Option<runtime::Id>,
    texts: Mutex<Vec<String>>,
    on_panic: Box<dyn Fn() + Send + Sync>,
}

/// The panics in runs that passed anyway: for each seed, the count and the first message.
#[derive(Default)]
pub(super) struct ToleratedPanics(Mutex<OrderedMap<u64, (usize, String)>>);

impl ToleratedPanics {
    pub(super) fn add(&self, seed: u64, panics: &[String]) {
        if let Some(first) = panics.first() {
            let mut seeds = lock(&self.0);
            seeds.insert(seed, (panics.len(), first.clone()));
        }
    }

    /// Returns the warning to print, or `None` if nothing has panicked.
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

/// Calls `run`. Returns its result, and the messages of all panics that occurred during the call on
/// this thread or in `runtime`.
pub(super) fn listen<T>(
    runtime: Option<runtime::Id>,
    on_panic: impl Fn() + Send + Sync + 'static,
    run: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    static HOOK: Once = Once::new();
    // The panic hook is process-wide, so install it once and dispatch to the run's listener.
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
