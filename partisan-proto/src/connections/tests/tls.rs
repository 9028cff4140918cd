//! TLS upgrades: when encryption is required, what proofs cover, and secret rotation.

use alloc::vec;
use alloc::vec::Vec;

use super::net::{Net, TestManager};
use crate::Notification;
use crate::config::{Config, Encryption, Secret, StretchedKey};
use crate::types::{Duration, Refusal};

/// A node's secrets, the current one first, and whether it requires TLS (`None` without TLS
/// support).
type Security<'a> = (&'a [&'a str], Option<bool>);

/// A network of two nodes that do not know each other.
fn pair(nodes: [Security<'_>; 2]) -> Net {
    let mut net = Net::new();
    for (secrets, encryption) in nodes {
        let secret = |number: usize| secrets.get(number).map(|text| Secret((*text).into()));
        let config = Config { secret: secret(0), previous_secret: secret(1), ..Config::default() };
        let key = |secret: &&str| StretchedKey([secret.as_bytes()[0]; 32]);
        let keys = secrets.iter().map(key).collect();
        net.encryption = encryption.map(|required| Encryption::new(required, keys));
        net.add(&config, 1, TestManager::default());
    }
    net
}

fn refusals(net: &mut Net, index: usize) -> Vec<Refusal> {
    let refusal = |note| match note {
        Notification::PeerRefused { refusal, .. } => Some(refusal),
        _ => None,
    };
    net.take_notes(index).into_iter().filter_map(refusal).collect()
}

/// Long enough for a handshake, and too short for a second dial.
const HANDSHAKE_TIME: Duration = Duration::from_millis(100);

const NEW: &str = "new: a shared secret";
const OLD: &str = "old: a shared secret";

#[test]
fn a_node_without_tls_is_refused_only_where_encryption_is_required() {
    let secret: &[&str] = &[NEW];
    for one in [None, Some(false), Some(true)] {
        for other in [None, Some(false), Some(true)] {
            let mut net = pair([(secret, one), (secret, other)]);
            net.join(0, 1);
            net.run_for(HANDSHAKE_TIME);

            let is_compatible = !matches!((one, other), (None, Some(true)) | (Some(true), None));
            assert_eq!(net.joined(0, 1), is_compatible, "{one:?} and {other:?}");
            if !is_compatible {
                let refused = [refusals(&mut net, 0), refusals(&mut net, 1)].concat();
                assert_eq!(refused, vec![Refusal::Unencrypted]);
            }
        }
    }
}

#[test]
fn a_tls_man_in_the_middle_is_refused() {
    let secret: &[&str] = &[NEW];
    let mut net = pair([(secret, Some(false)), (secret, Some(false))]);
    net.intercepted = true;

    net.join(0, 1);
    net.run_for(HANDSHAKE_TIME);

    assert!(!net.joined(0, 1));
    assert_eq!(refusals(&mut net, 1), vec![Refusal::Secret]);
}

#[test]
fn a_rolling_secret_rotation_causes_no_refusals() {
    let (old, both, new): (&[&str], &[&str], &[&str]) = (&[OLD], &[NEW, OLD], &[NEW]);
    for (one, other) in [(old, both), (both, old), (both, both), (both, new), (new, both)] {
        let mut net = pair([(one, Some(true)), (other, Some(true))]);
        net.join(0, 1);
        net.run_for(HANDSHAKE_TIME);
        assert!(net.joined(0, 1), "{one:?} and {other:?}");
        assert!(refusals(&mut net, 1).is_empty());
    }

    let mut net = pair([(old, Some(true)), (new, Some(true))]);
    net.join(0, 1);
    net.run_for(HANDSHAKE_TIME);
    assert_eq!(refusals(&mut net, 1), vec![Refusal::Secret]);
}

#[test]
fn without_tls_a_repeated_dial_tries_the_other_secret() {
    let (old, both): (&[&str], &[&str]) = (&[OLD], &[NEW, OLD]);
    let mut net = pair([(both, None), (old, None)]);
    net.join(0, 1);
    net.run_for(Duration::from_secs(3));
    assert!(net.joined(0, 1));
    assert_eq!(refusals(&mut net, 1), vec![Refusal::Secret]);
}
