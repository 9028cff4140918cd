//! Tests of shared secrets and TLS.

use super::*;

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
