//! Probes, which open short sessions, and round trips measured on request.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::net::{Net, Shared, TestManager, address, spec};
use crate::config::Config;
use crate::interface::{Change, Command, Contact, ContactId, DialError, Timer};
use crate::types::{CloseReason, Duration, Incarnation, Instance, OpenError};

/// A network whose first node makes the changes that a test requests.
struct Requester {
    net: Net,
    requested_changes: Shared<Change>,
    observed: Shared<Change>,
}

impl Requester {
    fn with(others: usize) -> Self {
        let mut net = Net::new();
        let requested_changes = Shared::default();
        let observed = Shared::default();
        let keeper = TestManager {
            requested_changes: Arc::clone(&requested_changes),
            observed: Arc::clone(&observed),
            ..TestManager::default()
        };
        net.add(&Config::default(), 1, keeper);
        for _ in 0..others {
            net.add(&Config::default(), 1, TestManager::default());
        }
        Self { net, requested_changes, observed }
    }

    /// Makes the manager request a change, and returns the changes that it has observed since the
    /// last call.
    fn request(&mut self, change: Change) -> Vec<Change> {
        self.requested_changes.lock().unwrap().push(change);
        self.net.command(0, Command::UpdateMembers(vec![]));
        self.net.settle();
        core::mem::take(&mut *self.observed.lock().unwrap())
    }

    fn probe(&mut self, other: usize) -> Vec<Change> {
        let (instance, spec) = known(other);
        let observed = self.request(Change::Probe { instance, spec });
        self.net.run_for(Duration::from_millis(1));
        [observed, core::mem::take(&mut *self.observed.lock().unwrap())].concat()
    }
}

fn known(node: usize) -> (Instance, Arc<crate::NodeSpec>) {
    let spec = Arc::new(spec(node, &Config::default()));
    (Instance { node: spec.id(), incarnation: Incarnation(1) }, spec)
}

#[test]
fn a_probe_opens_only_the_membership_connection_and_keep_opens_the_lanes() {
    let mut requester = Requester::with(1);
    let observed = requester.probe(1);
    assert!(matches!(observed[..], [Change::PeerUp { contact: None, .. }]), "{observed:?}");
    assert_eq!(requester.net.links(), 1);

    // `Change::Verify` does not open them either.
    requester.request(Change::Verify);
    assert_eq!(requester.net.links(), 1);

    let (instance, spec) = known(1);
    requester.request(Change::Keep { instance, spec, patient: false });
    assert!(requester.net.joined(0, 1));
    assert_eq!(requester.net.links(), 2);
}

#[test]
fn a_probe_of_a_connected_peer_succeeds_at_once() {
    let mut requester = Requester::with(1);
    requester.probe(1);
    let observed = requester.probe(1);
    assert!(matches!(observed[..], [Change::PeerUp { .. }]), "{observed:?}");
    assert_eq!(requester.net.links(), 1);
}

#[test]
fn a_failed_probe_is_reported_once_and_not_repeated() {
    let mut requester = Requester::with(1);
    requester.net.crash(1);

    let observed = requester.probe(1);
    let node = requester.net.id(1);
    let error = DialError::Open(OpenError::Refused);
    assert_eq!(observed, [Change::ProbeFailed { node, error }]);

    requester.net.run_for(Duration::from_secs(120));
    assert_eq!(requester.net.node(0).counters().dialled, 1);
    assert_eq!(requester.net.node(0).peer(node), None, "the peer is forgotten");
}

#[test]
fn a_lost_session_with_a_probed_peer_is_not_dialed_again() {
    let mut requester = Requester::with(1);
    requester.probe(1);

    requester.net.cut(|_, _| true);
    requester.net.run_for(Duration::from_secs(120));

    assert_eq!(requester.net.node(0).counters().dialled, 1);
    assert_eq!(requester.net.node(0).peer(requester.net.id(1)), None);
}

#[test]
fn releasing_a_probed_peer_ends_the_session_on_both_sides() {
    let mut requester = Requester::with(1);
    requester.probe(1);
    let node = requester.net.id(1);

    requester.request(Change::Release { node, reason: CloseReason::NotWanted });
    assert_eq!(requester.net.links(), 0);
    assert!(requester.net.node(1).routes().peer(requester.net.id(0)).is_none());
}

#[test]
fn a_contact_may_be_dialed_without_lanes() {
    let mut requester = Requester::with(1);
    let contact = ContactId(7);
    let target = Contact::at(address(1));

    let observed =
        requester.request(Change::DialContact { contact, target, lanes: false, failures: 0 });
    let reached = |change: &Change| matches!(change, Change::PeerUp { contact: Some(c), .. } if *c == contact);
    assert!(observed.iter().any(reached), "{observed:?}");
    assert_eq!(requester.net.links(), 1);
}

#[test]
fn a_contact_with_earlier_failures_is_dialed_later() {
    let mut requester = Requester::with(1);
    let contact = ContactId(7);
    let target = Contact::at(address(1));

    requester.request(Change::DialContact { contact, target, lanes: false, failures: 3 });
    assert_eq!(requester.net.links(), 0);
    // The backoff has doubled twice, and jitter shortens it by up to half.
    let due = requester.net.node(0).timers().find(|(_, timer)| *timer == Timer::DialContact(7));
    let wait = due.unwrap().0.since(requester.net.now);
    let min_backoff = Config::default().connections.retry_least;
    assert!((2 * min_backoff..=4 * min_backoff).contains(&wait), "{wait:?}");

    requester.net.run_for(4 * min_backoff);
    assert_eq!(requester.net.links(), 1);
}

#[test]
fn a_measurement_reports_the_round_trip() {
    let mut requester = Requester::with(1);
    requester.probe(1);
    let node = requester.net.id(1);

    let observed = requester.request(Change::Measure { node });
    assert_eq!(observed, [Change::RoundTrip { node, span: Duration::ZERO }]);
    let requester = requester.net.node(0);
    assert_eq!(requester.peer(node).unwrap().round_trip, Some(Duration::ZERO));
    assert_eq!(requester.counters().round_trips.counts()[0], 1);
}

#[test]
fn an_unanswered_measurement_does_not_close_the_connection() {
    let mut requester = Requester::with(1);
    requester.probe(1);
    let node = requester.net.id(1);

    requester.net.mute.push(1);
    for _ in 0..10 {
        assert_eq!(requester.request(Change::Measure { node }), []);
    }

    requester.net.mute.clear();
    // The unanswered measurements do not count for keep-alive, whose own pings are answered.
    requester.net.run_for(Duration::from_secs(200));
    assert!(requester.net.node(0).routes().peer(node).is_some());
}
