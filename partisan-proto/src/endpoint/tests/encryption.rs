//! Tests of shared secrets and TLS.

use super::*;
use crate::types::ConfigError;

fn with_secret(options: &mut EndpointOptions, encryption: EncryptionMode) {
    options.config.secret = Some(Secret("a secret of the cluster".into()));
    options.encryption = encryption;
}

#[test]
fn a_node_with_a_secret_warns_when_it_does_not_encrypt() {
    let mut net = cluster(2, |_, options| with_secret(options, EncryptionMode::Off));
    assert_eq!(net.events(0)[0], EndpointEvent::NotEncrypting);
    assert_eq!(net[0].node().members().len(), 2);

    let without_secret = net.start(|options| options.encryption = EncryptionMode::Required);
    assert_eq!(without_secret, Err(StartError::CannotEncrypt));
}

#[test]
fn a_changed_secret_admits_the_nodes_that_have_it() {
    let new = Secret("another secret of the cluster".into());
    let mut net = cluster(2, |index, options| {
        with_secret(options, EncryptionMode::Off);
        if index == 1 {
            options.config.secret = Some(new.clone());
        }
    });
    assert_eq!(net[0].node().members().len(), 1);

    net[0].change_secret(new.clone(), None).unwrap();
    net.run_for(10 * SECOND);
    assert_eq!(net[0].node().members().len(), 2);

    assert_eq!(cluster(1, |_, _| {})[0].change_secret(new, None), Err(SecretError::NoSecret));
}

#[test]
fn an_endpoint_beyond_loopback_needs_a_secret_or_the_opt_out() {
    let start = |change: fn(&mut EndpointOptions)| {
        let addresses = vec!["192.0.2.1:9000".parse().unwrap()];
        let mut options = EndpointOptions::new("a".parse().unwrap(), addresses, SECOND, || [7; 32]);
        change(&mut options);
        Endpoint::start(Instant::ZERO, options).map(|endpoint| endpoint.requires_encryption)
    };
    assert!(matches!(start(|_| {}), Err(StartError::Config(ConfigError::Open { .. }))));
    assert_eq!(start(|options| options.insecure = true), Ok(false));
    assert_eq!(start(|options| with_secret(options, EncryptionMode::Off)), Ok(false));
    let by_default = if cfg!(feature = "tls") { Ok(true) } else { Err(StartError::CannotEncrypt) };
    assert_eq!(start(|options| with_secret(options, EncryptionMode::default())), by_default);
}

/// Node 2 misses the rotation. The others take each step at once, or long after each other.
#[test]
fn a_rotation_keeps_the_connections_of_its_nodes_and_ends_the_others() {
    for pause in [Duration::ZERO, 20 * SECOND] {
        let mut net = cluster(3, |_, options| with_secret(options, EncryptionMode::Off));
        let lanes = |net: &Network, peer: usize| {
            let all = net[0].node().connections().into_iter();
            Vec::from_iter(all.filter(|it| it.peer == net[peer].id()).map(|it| it.connection))
        };
        let before = [1, 2].map(|peer| lanes(&net, peer));
        let old = net[0].node().config().secret.clone();

        for previous in [old, None] {
            assert_eq!([1, 2].map(|peer| lanes(&net, peer)), before);
            for index in [0, 1] {
                let new = Secret("another secret of the cluster".into());
                net[index].change_secret(new, previous.clone()).unwrap();
                net.run_for(pause);
            }
        }
        // A program may set the same secret again and again.
        for _ in 0..=Config::default().connections.handshake_timeout.as_secs() {
            let same = net[0].node().config().secret.clone().unwrap();
            net[0].change_secret(same, None).unwrap();
            net.run_for(SECOND);
        }
        assert_eq!([1, 2].map(|peer| lanes(&net, peer)), [before[0].clone(), Vec::new()]);
        assert!(net[2].node().connections().is_empty());
    }
}

#[cfg(feature = "tls")]
#[test]
fn a_corrupt_tls_record_closes_the_connection_and_alerts_the_peer() {
    let mut net = cluster(2, |_, options| with_secret(options, EncryptionMode::Required));
    let now = net.now();
    let lane = net[1].node().connections()[1].connection;

    // A TLS record with 20 bytes of application data, which do not decrypt.
    let record = [&[23, 3, 3, 0, 20][..], &[0; 20]].concat();
    net[1].read_buffer(lane).unwrap()[..25].copy_from_slice(&record);
    net[1].on_read(now, lane, 25);
    net.run_for(5 * SECOND);
    assert_eq!([0, 1].map(|index| net[index].node().counters().tls_failures), [1, 1]);

    send(&mut net, "on a new lane").unwrap();
    net.run_for(Duration::ZERO);
    assert_eq!(inbox(&mut net, 1), ["on a new lane"]);
}

#[cfg(feature = "tls")]
#[test]
fn endpoints_encrypt_when_both_can_and_required_mode_rejects_plaintext_peers() {
    let modes = [EncryptionMode::Preferred, EncryptionMode::Required, EncryptionMode::Off];
    let mut net = cluster(3, |index, options| with_secret(options, modes[index]));
    let encrypted = |endpoint: &Endpoint, peer: NodeId| -> Vec<bool> {
        let to_peer = endpoint.node().connections().into_iter().filter(|one| one.peer == peer);
        to_peer.map(|one| endpoint.is_encrypted(one.connection)).collect()
    };

    assert_eq!(encrypted(&net[0], net[1].id()), [true, true]);
    assert_eq!(encrypted(&net[0], net[2].id()), [false, false]);
    assert!(encrypted(&net[1], net[2].id()).is_empty());
    assert!(!net.events(0).contains(&EndpointEvent::NotEncrypting));

    // A graceful shutdown flushes an encrypted connection too.
    send(&mut net, vec![7; 300_000]).unwrap();
    let now = net.now();
    net[0].stop(now);
    net.run_for(Duration::ZERO);
    assert!(net[0].is_stopped() && inbox(&mut net, 1) == [vec![7; 300_000]]);
}
