//! Load generators, and the outcomes of their calls.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::service::{Request, Service, key};
use super::store::hash;
use crate::support::{SECOND, ms, pass};

/// How callers behave.
#[derive(Clone, Copy, Debug)]
pub(super) struct Callers {
    /// The timeout that they pass with a call.
    pub(super) timeout: Duration,
    /// When they drop the call, as a web server does at its own timeout.
    pub(super) cancel_after: Duration,
    pub(super) retries: usize,
}

/// The outcomes of calls. Times count from the first call.
pub(super) struct Calls(Vec<Call>);

struct Call {
    account: u64,
    began: Duration,
    ended: Duration,
    outcome: Result<(), String>,
}

impl Callers {
    pub(super) const DEFAULT: Self =
        Self { timeout: Duration::from_secs(5), cancel_after: Duration::MAX, retries: 0 };

    /// Makes `rate` calls a second until `until` completes, whether or not earlier calls have
    /// ended. `choose` turns a random number into a key and a request.
    pub(super) async fn offer(
        self,
        service: &Service,
        rate: u64,
        choose: impl Fn(u64) -> (u64, Request),
        until: impl Future<Output = ()>,
    ) -> Calls {
        let start = Instant::now();
        let salt = hash(service.simulation.elapsed().as_secs() + rate) + service.simulation.seed();
        let mut until = pin!(until);
        let mut calls = JoinSet::new();
        for number in 0.. {
            if timeout_at(start + ms(number * 1_000 / rate), &mut until).await.is_ok() {
                break;
            }
            let (account, request) = choose(hash(salt + number));
            let service = service.clone();
            calls.spawn(async move {
                let began = start.elapsed();
                let outcome = self.call(&service, account, &request).await;
                Call { account, began, ended: start.elapsed(), outcome }
            });
        }
        let mut calls = calls.join_all().await;
        calls.sort_by_key(|call| (call.began, call.account));
        Calls(calls)
    }

    /// Calls each account once, `concurrency` at a time.
    pub(super) async fn call_each(
        self,
        service: &Service,
        accounts: Range<u64>,
        request: Request,
        concurrency: u64,
    ) -> Calls {
        let start = Instant::now();
        let calls = stream::iter(accounts).map(async |account| {
            let began = start.elapsed();
            let outcome = self.call(service, account, &request).await;
            Call { account, began, ended: start.elapsed(), outcome }
        });
        Calls(calls.buffer_unordered(concurrency as usize).collect().await)
    }

    /// Calls an account, and retries a failure after 100 ms while retries remain.
    pub(super) async fn call(
        mut self,
        service: &Service,
        account: u64,
        request: &Request,
    ) -> Result<(), String> {
        let accounts = service.client();
        let key = key(account);
        loop {
            let call = accounts.call_with(&key, request, self.timeout);
            let error = match timeout(self.cancel_after, call).await {
                Ok(Ok(true)) => return Ok(()),
                Ok(Ok(false)) => "the handler failed".into(),
                Ok(Err(error)) => format!("{error:?}"),
                Err(_) => "canceled".into(),
            };
            self.retries = self.retries.checked_sub(1).ok_or(error)?;
            pass(ms(100)).await;
        }
    }
}

impl Calls {
    /// The number of calls a second that succeeded within a span of seconds.
    pub(super) fn goodput(&self, seconds: Range<u32>) -> f64 {
        let span = seconds.start * SECOND..seconds.end * SECOND;
        let answers = self.0.iter().filter(|it| it.outcome.is_ok() && span.contains(&it.ended));
        answers.count() as f64 / seconds.len() as f64
    }

    /// Keeps the calls that began after this time.
    pub(super) fn after(mut self, time: Duration) -> Self {
        self.0.retain(|call| call.began >= time);
        self
    }

    /// Keeps the calls to these accounts.
    pub(super) fn to(mut self, is_kept: impl Fn(u64) -> bool) -> Self {
        self.0.retain(|call| is_kept(call.account));
        self
    }

    /// Keeps the calls that succeeded within `max` in `reference`, another run of the same calls.
    pub(super) fn quick_in(self, reference: &Self, max: Duration) -> Self {
        let is_quick = |(call, other): &(Call, &Call)| {
            assert_eq!((call.account, call.began), (other.account, other.began));
            other.outcome.is_ok() && other.ended - other.began < max
        };
        Self(self.0.into_iter().zip(&reference.0).filter(is_quick).map(|(call, _)| call).collect())
    }

    /// The longest time that a call has taken, whether it has succeeded or failed.
    pub(super) fn max_latency(&self) -> Duration {
        self.0.iter().map(|call| call.ended - call.began).max().unwrap_or_default()
    }

    /// Describes the failures, if there are any.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut errors = BTreeMap::<_, usize>::new();
        let mut last = Duration::ZERO;
        for call in &self.0 {
            if let Err(error) = &call.outcome {
                *errors.entry(error).or_default() += 1;
                last = last.max(call.began);
            }
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(format!("of {} calls these failed, until {last:?}: {errors:?}", self.0.len()))
    }
}
