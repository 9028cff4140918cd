//! Asks a provider again and again.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use partisan_proto::readiness::Finding;
use partisan_proto::{Address, Contact};
use tokio::time::{sleep, timeout};

use super::run::Progress;
use super::{Discover, DiscoveryError, Found, MAX_FOUND};
use crate::api::events::NodeEvent;
use crate::driver::shared::Shared;
use crate::types::watch;

/// How long a provider may take for an answer.
const PATIENCE: Duration = Duration::from_secs(30);
/// The shortest and the longest pause before the next question.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// The longest pause after a failure.
const MAX_RETRY: Duration = Duration::from_secs(60);

/// Asks the provider until the node stops, and passes on every good answer. A failure is told once,
/// until another one or a good answer follows.
pub(super) async fn ask(
    mut provider: Box<dyn Discover>,
    shared: &Shared,
    found: watch::Sender<Option<Vec<Contact>>>,
    progress: &Progress,
) {
    let name = provider.name();
    let mut complaint = None;
    let mut retry = PAUSES.0;
    loop {
        match answer(&mut provider).await {
            Ok(answer) => {
                if complaint.take().is_some() {
                    tracing::info!(provider = name, "discovery works again");
                }
                retry = PAUSES.0;
                let moved = |before: &mut Option<Vec<Contact>>| {
                    let moved = before.as_ref() != Some(&answer.contacts);
                    *before = Some(answer.contacts);
                    moved
                };
                if found.send_if_modified(moved) {
                    tracing::debug!(provider = name, "discovery found other contacts");
                }
                sleep(answer.again.clamp(PAUSES.0, PAUSES.1)).await;
            }
            Err(error) => {
                let error = error.to_string();
                progress.report(Finding::Failed(format!("{name}: {error}")));
                if complaint.as_ref() != Some(&error) {
                    tracing::warn!(provider = name, error, "discovery failed; trying again");
                    shared.tell(NodeEvent::DiscoveryFailed {
                        provider: name.clone(),
                        error: error.clone(),
                    });
                    complaint = Some(error);
                }
                sleep(retry).await;
                retry = (retry * 2).min(MAX_RETRY);
            }
        }
    }
}

/// One answer, with contacts that can be dialed. They are sorted, so that equal answers are equal.
async fn answer(provider: &mut Box<dyn Discover>) -> Result<Found, DiscoveryError> {
    let asked = AssertUnwindSafe(async { provider.discover().await }).catch_unwind();
    let answer = timeout(PATIENCE, asked).await.map_err(|_| DiscoveryError::Slow)?;
    let Found { contacts, again } = answer.map_err(|_| DiscoveryError::Panicked)??;
    // A fixed list is empty on the first node of a cluster. Any other source may just be late.
    let is_first_node = contacts.is_empty() && again == Duration::MAX;
    let contacts = usable(contacts);
    if contacts.is_empty() && !is_first_node {
        return Err(DiscoveryError::Empty);
    }
    Ok(Found { contacts, again })
}

/// The contacts with at least one address that can be dialed, without duplicates, and only as many
/// as have [`MAX_FOUND`] addresses together.
fn usable(mut contacts: Vec<Contact>) -> Vec<Contact> {
    for contact in &mut contacts {
        contact.addresses.retain(Address::is_dialable);
    }
    contacts.retain(|contact| !contact.addresses.is_empty());
    contacts.sort_by(|a, b| (&a.addresses, &a.name).cmp(&(&b.addresses, &b.name)));
    contacts.dedup();
    let mut addresses = 0;
    let fits = |contact: &&Contact| {
        addresses += contact.addresses.len();
        addresses <= MAX_FOUND
    };
    let room = contacts.iter().take_while(fits).count();
    if room < contacts.len() {
        let ignored = contacts.len() - room;
        tracing::debug!(ignored, "discovery found more contacts than it uses");
        contacts.truncate(room);
    }
    contacts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Contact {
        Contact::at(text.parse().unwrap())
    }

    #[test]
    fn an_answer_is_sorted_and_bounded_and_can_be_dialed() {
        let (a, b) = (at("10.0.0.1:9000"), at("10.0.0.2:9000"));
        let given = vec![b.clone(), at("0.0.0.0:9000"), a.clone(), at("10.0.0.3:0"), b.clone()];
        assert_eq!(usable(given), [a, b]);
        let many = (1..=2000).map(|port| at(&format!("10.0.0.1:{port}"))).collect();
        assert_eq!(usable(many).len(), MAX_FOUND);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_empty_and_panicking_providers_are_errors() {
        struct Stuck;
        impl Discover for Stuck {
            fn discover(&mut self) -> super::super::Discovering<'_> {
                Box::pin(std::future::pending())
            }
        }
        struct Broken;
        impl Discover for Broken {
            fn discover(&mut self) -> super::super::Discovering<'_> {
                panic!("a bug of the application")
            }
        }
        let asked = async |mut provider: Box<dyn Discover>| answer(&mut provider).await;
        assert!(matches!(asked(Box::new(Stuck)).await, Err(DiscoveryError::Slow)));
        assert!(matches!(asked(Box::new(Broken)).await, Err(DiscoveryError::Panicked)));
        let undialable = vec![at("0.0.0.0:9000")];
        assert!(matches!(asked(Box::new(undialable)).await, Err(DiscoveryError::Empty)));
    }
}
