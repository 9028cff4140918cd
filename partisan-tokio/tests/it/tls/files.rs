//! Certificate and revocation list (CRL) files: every entry is either used or named in a warning.

use std::time::SystemTime;

use partisan_proto::types::TlsError;
use partisan_tokio::Node;
use partisan_tokio::settings::TlsConfig;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

use super::certificates::{await_rejection, certified, failed};
use crate::support::authority::{Authority, DAY, host};
use crate::support::{contact, eventually, notified, pair_of};

const BOM: &str = "\u{feff}";

/// Returns a revocation list that `authority` has signed, in PEM.
fn list(authority: &Authority, revoked: &[&str]) -> String {
    std::fs::read_to_string(authority.revoke(revoked, 4000)).unwrap()
}

fn der(list: &str) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap().to_vec()
}

/// The list in DER, which says that it is signed with ECDSA and SHA-512.
fn with_sha_512(list: &str) -> Vec<u8> {
    let mut der = der(list);
    while let Some(at) = der.windows(5).position(|part| part == b"\xce\x3d\x04\x03\x03") {
        der[at + 4] = 4;
    }
    der
}

/// The TLS configuration of node `a`, with these revocation lists.
fn with_lists(authority: &Authority, lists: impl AsRef<[u8]>) -> TlsConfig {
    authority.write("lists", lists);
    authority.issue("a", host()).with_revocation_list(authority.path("lists"))
}

async fn start(name: &str, tls: TlsConfig) -> Node {
    Node::start(certified(name, tls)).await.unwrap()
}

async fn refuses_as_revoked(node: &Node, peer: TlsConfig) {
    let mut events = node.events();
    let peer = start("b", peer).await;
    peer.join(contact(node)).await.unwrap();
    notified(&mut events, failed(TlsError::Revoked)).await;
    assert_eq!(node.members().len(), 1);
    peer.shutdown().await;
}

fn warnings(node: &Node) -> Vec<String> {
    node.certificate().unwrap().warnings
}

#[tokio::test]
async fn both_crls_in_a_file_apply_in_any_encoding() {
    let ours = Authority::new();
    let one = list(&ours, &["one"]);
    let other = list(&ours, &["other"]);
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let files: [Vec<u8>; 5] = [
        format!("{BOM}{one}{BOM}{other}").into(),
        format!("{}{}", one.trim(), other.trim()).into(),
        [der(&one), der(&other)].concat(),
        [one.clone().into(), der(&other)].concat(),
        utf16(&format!("{BOM}{one}{other}")),
    ];

    for file in files {
        let a = start("a", with_lists(&ours, file)).await;
        assert_eq!(warnings(&a), [""; 0]);
        for name in ["one", "other"] {
            refuses_as_revoked(&a, ours.issue(name, host())).await;
        }
        a.shutdown().await;
    }
}

#[tokio::test]
async fn one_file_with_byte_order_marks_serves_all_settings() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let below = ours.intermediate();
    below.issue("a", host());
    let texts =
        [below.read("a.pem"), below.read("a.key"), ours.read("authority"), list(&ours, &[])];
    ours.write("all", texts.map(|text| format!("{BOM}{}", text.trim())).concat());
    let both = format!("{BOM}{}{}", theirs.read("authority").trim(), ours.read("authority"));
    theirs.write("authority", both);

    let all = || ours.path("all");
    let tls = TlsConfig::default().with_files(all(), all(), theirs.path("authority"));
    let a = certified("a", tls.with_revocation_list(all()));
    let (a, _b) = pair_of(a, certified("b", theirs.issue("b", host()))).await;
    assert_eq!(warnings(&a), [""; 0]);
}

#[tokio::test]
async fn each_unused_file_entry_causes_a_warning_with_its_position() {
    let ours = Authority::new();
    let foreign = Authority::new();
    let good = list(&ours, &[]);
    let root = ours.read("authority");
    let revoking = list(&ours, &["b"]);
    ours.issue("next", host());
    // The file, the entry that is appended to it, and the expected warning.
    let cases: [(_, Vec<u8>, _); 9] = [
        ("lists", with_sha_512(&revoking), "is not used: it is signed with ECDSA with SHA-512"),
        ("lists", list(&foreign, &[]).into(), "is not used: the authority of its name"),
        ("lists", list(&ours.intermediate(), &[]).into(), "counts only for peers that show"),
        ("lists", revoking.replacen("-----", "----", 1).into(), "this part is not used"),
        ("lists", foreign.read("authority").into(), "this certificate is not used"),
        ("authority", revoking.clone().into(), "move it to `tls.revocation_list`"),
        ("authority", root.replace("CERT", "TRUSTED CERT").into(), "this part is not used"),
        ("a.pem", ours.read("next.pem").into(), "the first one is the node's"),
        ("a.key", ours.read("next.key").into(), "this private key is not used"),
    ];

    for (file, part, expected) in cases {
        ours.write("authority", &root);
        let tls = with_lists(&ours, &good);
        let before = ours.read(file);
        ours.write(file, [before.as_bytes(), &part].concat());
        let place = match part[0] {
            b'-' => format!("{file}, line {}: ", before.lines().count() + 1),
            _ => format!("{file}, byte {}: ", before.len() + 1),
        };

        let a = start("a", tls).await;
        let [warning] = &warnings(&a)[..] else { panic!("{expected}: {:?}", warnings(&a)) };
        assert!(warning.contains(&place) && warning.contains(expected), "{warning}");
        a.shutdown().await;
    }

    // Only 8 of these 20 unused lists get a warning of their own.
    let a = start("a", with_lists(&ours, good + &list(&foreign, &[]).repeat(20))).await;
    assert_eq!(warnings(&a)[8..], ["12 more parts of the files of `[tls]` are not used"]);
}

#[tokio::test]
async fn truncated_or_unusable_crls_do_not_replace_those_in_use() {
    let ours = Authority::new();
    let empty = list(&ours, &[]);
    let revoking = list(&ours, &["b"]);
    let a = start("a", with_lists(&ours, &revoking)).await;

    for (file, expected) in [
        ([der(&empty), der(&revoking)[..50].to_vec()].concat(), "damaged or cut off"),
        (with_sha_512(&empty), "signed with ECDSA with SHA-512"),
    ] {
        ours.write("lists", file);
        eventually(|| warnings(&a).concat().contains(expected)).await;
        refuses_as_revoked(&a, ours.issue("b", host())).await;
    }
}

#[tokio::test]
async fn a_revoked_intermediate_is_not_trusted_even_if_listed_as_a_ca() {
    let root = Authority::new();
    let middle = root.intermediate();
    let lowest = middle.intermediate();
    let chain = [lowest.certificate(), middle.certificate(), root.certificate()].concat();
    root.write("authority", &chain);
    lowest.write("authority", &chain);
    let a = certified("a", with_lists(&root, list(&root, &[])));
    let (a, c) = pair_of(a, certified("c", lowest.issue("c", host()))).await;

    root.write("lists", list(&root, &["intermediate"]));
    await_rejection(&a, &c, TlsError::Revoked).await;
    a.shutdown().await;
    c.shutdown().await;

    // The same holds if the intermediate is already revoked at startup.
    let a = start("a", with_lists(&root, list(&root, &["intermediate"]))).await;
    refuses_as_revoked(&a, middle.issue("b", host())).await;
    // `middle`, and `lowest`, which it has signed.
    assert_eq!(warnings(&a).iter().filter(|it| it.contains("authority is revoked")).count(), 2);
}

#[tokio::test]
async fn the_crl_of_an_old_intermediate_does_not_block_renewal_by_a_new_one() {
    let root = Authority::new();
    let old = root.intermediate();
    let next = root.intermediate();
    let tls = with_lists(&old, list(&old, &["b"]));
    let a = start("a", tls.clone()).await;

    let end = SystemTime::now() + DAY * 3 / 2;
    next.issue_until("a", host(), end);
    _ = ["a.pem", "a.key"].map(|file| old.write(file, next.read(file)));
    eventually(|| a.certificate().unwrap().expires > end - DAY / 4).await;

    refuses_as_revoked(&a, old.issue("b", host())).await;
    a.shutdown().await;
    refuses_as_revoked(&start("a", tls).await, old.issue("b", host())).await;
}

#[tokio::test]
async fn the_crl_of_a_peers_intermediate_applies_even_as_the_only_crl() {
    let root = Authority::new();
    let ours = root.intermediate();
    let theirs = root.intermediate();
    let a = certified("a", with_lists(&ours, list(&ours, &[])));
    let (a, b) = pair_of(a, certified("b", theirs.issue("b", host()))).await;

    ours.write("lists", list(&theirs, &["b"]));
    await_rejection(&a, &b, TlsError::Revoked).await;
}

#[tokio::test]
async fn a_leftover_crl_does_not_keep_a_removed_ca_trusted() {
    let old = Authority::new();
    let new = Authority::new();
    for authority in [&old, &new] {
        authority.write("authority", old.certificate() + &new.certificate());
    }
    let a = certified("a", with_lists(&new, list(&old, &[])));
    let (a, b) = pair_of(a, certified("b", old.issue("b", host()))).await;

    new.write("authority", new.certificate());
    await_rejection(&a, &b, TlsError::UnknownAuthority).await;
    assert!(warnings(&a).concat().contains("this revocation list is not used"));
}
