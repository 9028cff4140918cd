//! Certificate validation, renewal, expiry and revocation.

use std::time::{Duration, SystemTime};

use partisan_proto::Incarnation;
use partisan_proto::interface::DialError;
use partisan_proto::types::{CloseReason, Refusal, TlsError};
use partisan_proto::wire::{self, Decoded, Frame};
use partisan_tokio::membership::{Address, EventStream, Notification};
use partisan_tokio::settings::{Channels, Config, TlsConfig};
use partisan_tokio::{Contact, Node, NodeEvent, SendOptions, Settings};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{encrypted, failed_dial, secret};
use crate::support::authority::{Authority, DAY, host, whole};
use crate::support::{
    DEADLINE, config, contact, eventually, fully_connected, notified, pair_of, settings, soon,
};

pub(super) fn certified(name: &str, tls: TlsConfig) -> Settings {
    settings(&format!("{name}@127.0.0.1")).tls(tls)
}

pub(super) fn failed(wanted: TlsError) -> impl Fn(&Notification) -> bool {
    move |event| matches!(event, Notification::EncryptionFailed { error, .. } if *error == wanted)
}

pub(super) async fn warned(events: &mut EventStream, wanted: &str) {
    let is_it =
        |event| matches!(event, NodeEvent::CertificateWarning { text } if text.contains(wanted));
    soon(async { while !is_it(events.next().await.unwrap()) {} }).await;
}

/// Waits until `node` has disconnected `other` and rejects its next connection with `cause`.
pub(super) async fn await_rejection(node: &Node, other: &Node, cause: TlsError) {
    node.wait_until(DEADLINE, |view| !view.is_connected(other.id())).await.unwrap();
    let mut events = node.events();
    let is_dial =
        |event: &Notification| matches!(event, Notification::EncryptionFailed { node: None, .. });
    notified(&mut events, |event| is_dial(event) && failed(cause)(event)).await;
    assert!(!node.is_connected(other.id()));
}

#[tokio::test]
async fn certificates_of_one_authority_are_enough_without_a_secret() {
    let authority = Authority::new();
    let a = certified("a", authority.issue("a", host()));
    let b = settings("b@nowhere").tls(authority.issue("b", whole("b@nowhere")));
    let (a, b) = pair_of(a, b).await;
    assert!(encrypted(&a) >= 2 && a.is_encrypted(b.id()) && b.is_encrypted(a.id()));
    assert!(a.certificate().unwrap().warnings.is_empty());

    let stranger = Node::start(settings("c@127.0.0.1")).await.unwrap();
    let mut events = stranger.events();
    stranger.join(contact(&a)).await.unwrap();
    let refused = DialError::Closed(CloseReason::Refused(Refusal::Unencrypted));
    notified(&mut events, failed_dial(refused)).await;
    assert_eq!((a.members().len(), stranger.certificate()), (2, None));
}

/// Forwards a `Hello`. If `changes` is set, tampers with its incarnation.
async fn pass_hello(from: &mut TcpStream, to: &mut TcpStream, changes: bool) {
    let mut bytes = bytes::BytesMut::new();
    let mut hello = loop {
        assert!(from.read_buf(&mut bytes).await.unwrap() > 0);
        if let Ok(Decoded::Frame(Frame::Hello(hello))) = wire::decode(&mut bytes, 1 << 10) {
            break hello;
        }
    };

    hello.incarnation = if changes { Incarnation(1 << 62) } else { hello.incarnation };
    let mut changed = Vec::new();
    wire::encode(&Frame::Hello(hello), &mut changed);
    to.write_all(&changed).await.unwrap();
}

#[tokio::test]
async fn tampering_with_either_hello_fails_the_handshake() {
    let authority = Authority::new();
    for changes_first in [true, false] {
        let a = Node::start(certified("a", authority.issue("a", host()))).await.unwrap();
        let b = Node::start(certified("b", authority.issue("b", host()))).await.unwrap();
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut on_a = a.events();
        let mut on_b = b.events();

        b.join(Contact::at(Address::from(relay.local_addr().unwrap()))).await.unwrap();
        let mut near = soon(relay.accept()).await.unwrap().0;
        let mut far = TcpStream::connect(a.spec().addresses()[0].to_string()).await.unwrap();
        soon(pass_hello(&mut near, &mut far, changes_first)).await;
        soon(pass_hello(&mut far, &mut near, !changes_first)).await;
        _ = soon(tokio::io::copy_bidirectional(&mut near, &mut far)).await;

        notified(&mut on_a, failed(TlsError::HelloChanged)).await;
        notified(&mut on_b, failed(TlsError::HelloChanged)).await;
        assert_eq!((a.members().len(), b.members().len()), (1, 1));
    }
}

/// Replaces each occurrence of `old` with `new` in the DER of the certificate `FILE.pem`.
fn patch(authority: &Authority, file: &str, old: &[u8], new: &[u8]) {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let file = format!("{file}.pem");
    let mut der = CertificateDer::from_pem_file(authority.path(&file)).unwrap().to_vec();
    while let Some(at) = der.windows(old.len()).position(|part| part == old) {
        der[at..at + new.len()].copy_from_slice(new);
    }

    // Encode the result in Base64.
    let bit = |at: usize| der.get(at / 8).map_or(0, |byte| usize::from(byte >> (7 - at % 8)) & 1);
    let digit = |at: usize| DIGITS[(at..at + 6).fold(0, |sum, at| 2 * sum + bit(at))] as char;
    let text: String = (0..8 * der.len()).step_by(6).map(digit).collect();
    let end = "=".repeat((3 - der.len() % 3) % 3) + "\n-----END CERTIFICATE-----\n";
    authority.write(&file, format!("-----BEGIN CERTIFICATE-----\n{text}{end}"));
}

/// A certificate for one node that says it is signed with ECDSA and SHA-512.
fn with_sha_512(authority: &Authority, name: &str) -> TlsConfig {
    let tls = authority.issue("sha", whole(name));
    patch(authority, "sha", b"\xce\x3d\x04\x03\x03", b"\xce\x3d\x04\x03\x04");
    tls
}

#[tokio::test]
#[ignore = "long tier"]
async fn a_wrong_certificate_is_refused_and_the_error_names_the_cause() {
    let ours = Authority::new();
    let foreign = Authority::new();
    let now = SystemTime::now();
    let strict = ours.issue("a", host()).with_revocation_list(ours.revoke(&["gone"], 4000));
    let a = Node::start(certified("a", strict).config(secret())).await.unwrap();
    for (text, mut tls, expected) in [
        ("b@b", ours.issue_until("old", whole("b@b"), now - DAY), TlsError::Expired),
        ("c@b", foreign.issue("foreign", whole("c@b")), TlsError::UnknownAuthority),
        ("d@b", ours.issue("other", whole("b@b")), TlsError::WrongName),
        ("e@b", ours.issue("gone", whole("e@b")), TlsError::Revoked),
        ("f@b", with_sha_512(&ours, "f@b"), TlsError::UnsupportedAlgorithm),
    ] {
        // This node does not check certificates, not even its own.
        tls.authority = None;
        let b = Node::start(settings(text).config(secret()).tls(tls)).await.unwrap();
        let mut on_a = a.events();
        let mut on_b = b.events();

        b.join(contact(&a)).await.unwrap();
        notified(&mut on_a, failed(expected)).await;
        notified(&mut on_b, failed(TlsError::OwnCertificate)).await;

        a.join(contact(&b)).await.unwrap();
        notified(&mut on_a, failed_dial(DialError::Closed(CloseReason::Tls(expected)))).await;
        assert_eq!((a.members().len(), b.members().len()), (1, 1));
        b.shutdown().await;
    }
}

#[tokio::test]
async fn a_node_does_not_start_with_unusable_files_and_says_why() {
    let ours = Authority::new();
    let foreign = Authority::new();
    let now = SystemTime::now();
    let with_key = |file: &str, key: &str| {
        let tls = ours.issue(file, host());
        ours.write(&format!("{file}.key"), key);
        tls
    };

    let curve = ours.issue("curve", host());
    let mut inline = ours.issue("inline", host());
    // P-384 becomes P-521.
    patch(&ours, "curve", b"\x2b\x81\x04\x00\x22", b"\x2b\x81\x04\x00\x23");
    let key = ours.read("inline.key");
    inline.key = Some(key.clone().into());
    let mut of_other = foreign.issue("a", host());
    of_other.authority = Some(ours.path("authority"));

    let cases = [
        (ours.issue_until("old", host(), now - DAY), "this node's certificate has expired"),
        (
            ours.issue_until("new", host(), now + 3 * DAY),
            "this node's certificate is not valid yet",
        ),
        (ours.issue("other", whole("b@b")), "this node's certificate is for another node"),
        (of_other, "this node's certificate is not from an authority"),
        (ours.issue("gone", host()).with_revocation_list(ours.revoke(&["gone"], 4000)), "revoked"),
        (
            ours.issue("a", host()).with_revocation_list(foreign.revoke(&[], 4000)),
            "has signed a list",
        ),
        (ours.issue("b", host()).with_revocation_list(ours.path("b.pem")), "no revocation list"),
        (with_sha_512(&ours, "a@127.0.0.1"), "signed with ECDSA with SHA-512"),
        (curve, "its key is P-521"),
        (with_key("locked", &key.replace("PRIVATE", "ENCRYPTED PRIVATE")), "has a password"),
        (with_key("pair", &key), "does not fit the certificate"),
        (with_key("cut", &key[..key.len() - 10]), "line 1 is damaged or cut off"),
        (with_key("bare", &key.replace("-----", "")), "no private key in PEM"),
        (inline, "not shown"),
    ];

    for (tls, expected) in cases {
        let error = Node::start(certified("a", tls)).await.unwrap_err();
        let message = format!("{error} {error:?}");
        assert!(message.contains(expected) && !message.contains("peer"), "{message}");
        assert!(
            !message.contains(key.lines().nth(2).unwrap()) && message.len() < 1000,
            "{message}"
        );
    }
}

#[tokio::test]
async fn a_renewed_certificate_keeps_all_connections_and_an_expired_one_closes_them() {
    // Certificates expire by the wall clock, which a test cannot move. The nodes must connect and
    // renew before then, so they have few connections and the fastest curve.
    let authority = Authority::with_algorithm(&rcgen::PKCS_ECDSA_P256_SHA256);
    let end = SystemTime::now() + Duration::from_secs(6);
    let config = Config { channels: Channels::default(), ..config() };
    let short =
        |name| certified(name, authority.issue_until(name, host(), end)).config(config.clone());
    let (a, b) = pair_of(short("a"), short("b")).await;
    let c = Node::start(short("c")).await.unwrap();
    let mut on_a = a.events();
    let mut on_c = c.events();
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    let lanes = || {
        let all = a.view().connections.to_vec();
        Vec::from_iter(all.into_iter().filter(|it| it.peer == b.id()).map(|it| it.connection))
    };
    let before = lanes();
    let mut inbox = b.inbox().unwrap();
    assert!(c.certificate().unwrap().warnings[0].contains("expires in"));

    _ = ["a", "b"].map(|name| authority.issue(name, host()));
    notified(&mut on_a, failed(TlsError::Expired)).await;
    assert!(SystemTime::now() > end);
    warned(&mut on_c, "has expired").await;
    await_rejection(&a, &c, TlsError::Expired).await;
    await_rejection(&b, &c, TlsError::Expired).await;

    a.send(b.id(), "still here", &SendOptions::default()).await.unwrap();
    assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), "still here");
    assert_eq!(lanes(), before);
    assert!(a.certificate().unwrap().expires > end + DAY / 2);
    authority.issue("c", host());
    fully_connected(&a, &c).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn a_revoked_certificate_closes_its_connections_even_while_a_renewal_fails() {
    let root = Authority::new();
    let earlier = Authority::new();
    let below = root.intermediate();
    // An authority of the same name lists the same serial number.
    earlier.revoke(&["b"], 4000);
    let revoke = |files: &[&str], next| {
        root.revoke(files, next);
        root.write("lists", earlier.read("revoked") + &root.read("revoked"));
    };
    revoke(&[], 4000);
    let with = |name, by: &Authority| {
        certified(name, by.issue(name, host()).with_revocation_list(root.path("lists")))
    };
    let (a, b) = pair_of(with("a", &root), with("b", &root)).await;
    let c = Node::start(with("c", &below)).await.unwrap();
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    let mut on_a = a.events();
    let mut on_b = b.events();

    root.write("a.pem", "broken");
    warned(&mut on_a, "the old certificates stay in use").await;
    assert!(a.certificate().unwrap().renewal_failed);

    // The next update of this list was due in 2021. It applies although it is overdue.
    revoke(&["intermediate"], 2021);
    warned(&mut on_a, "past its next update").await;
    await_rejection(&a, &c, TlsError::Revoked).await;
    assert!(a.is_connected(b.id()));

    revoke(&["b"], 4000);
    warned(&mut on_b, "is revoked").await;
    await_rejection(&a, &b, TlsError::Revoked).await;

    root.issue("a", host());
    // Only the list of the earlier authority still needs attention.
    let is_unused = |text: &String| text.contains("line 1: this revocation list is not used");
    eventually(|| matches!(&a.certificate().unwrap().warnings[..], [one] if is_unused(one))).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn ca_rotation_keeps_sessions_and_rejects_nodes_of_the_old_ca() {
    let old = Authority::new();
    let new = Authority::new();
    let start = |name| certified(name, old.issue(name, host()));
    let (a, b) = pair_of(start("a"), start("b")).await;
    let c = Node::start(start("c")).await.unwrap();
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    let session = || a.view().routes().peer(b.id()).map(|peer| peer.epoch);
    let before = session();

    // Trust both CAs, and give `a` and `b` certificates of the new one. `c` keeps its old one.
    old.write("authority", old.read("authority") + &new.read("authority"));
    let end = SystemTime::now() + DAY * 3 / 2;
    for name in ["a", "b"] {
        new.issue_until(name, host(), end);
        for file in [format!("{name}.pem"), format!("{name}.key")] {
            old.write(&file, new.read(&file));
        }
    }
    let is_renewed = |node: &Node| node.certificate().unwrap().expires > end - DAY / 4;
    eventually(|| is_renewed(&a) && is_renewed(&b)).await;

    // Stop trusting the old CA.
    old.write("authority", new.read("authority"));
    await_rejection(&a, &c, TlsError::UnknownAuthority).await;
    await_rejection(&b, &c, TlsError::UnknownAuthority).await;
    assert_eq!(session(), before);
}
