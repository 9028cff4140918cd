//! The texts of panics in simulated runs. They are reported with the run and not printed.

use std::cell::RefCell;
use std::panic;
use std::sync::{Mutex, Once, PoisonError};

use partisan_proto::types::ordered::OrderedMap;

thread_local! {
    /// The listener of this thread, while it runs a simulation.
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
}

struct Listener {
    texts: Vec<String>,
    on_panic: Box<dyn Fn()>,
}

/// The panics in the runs of a sweep that have passed: by seed, their number and the first text.
#[derive(Default)]
pub(super) struct Survived(Mutex<OrderedMap<u64, (usize, String)>>);

impl Survived {
    pub(super) fn add(&self, seed: u64, panics: &[String]) {
        if let Some(first) = panics.first() {
            let mut seeds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            seeds.insert(seed, (panics.len(), first.clone()));
        }
    }

    /// `None` if nothing has panicked.
    pub(super) fn summary(&self) -> Option<String> {
        let seeds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (seed, (_, first)) = seeds.first_key_value()?;
        let panics: usize = seeds.values().map(|(count, _)| count).sum();
        Some(format!(
            "{} seed(s) passed despite {panics} panic(s); `Sweep::fail_on_panics` fails on them. \
             With seed {seed}, a handler or task {first}",
            seeds.len(),
        ))
    }
}

/// Calls `run`. Returns its result and the texts of all panics meanwhile on this thread.
pub(super) fn listen<T>(
    on_panic: impl Fn() + 'static,
    run: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            LISTENER.with_borrow_mut(|listener| match listener {
                Some(listener) => {
                    listener.texts.push(panic.to_string());
                    (listener.on_panic)();
                }
                None => print(panic),
            });
        }));
    });
    LISTENER.set(Some(Listener { texts: Vec::new(), on_panic: Box::new(on_panic) }));
    let result = run();
    (result, LISTENER.take().map(|listener| listener.texts).unwrap_or_default())
}
