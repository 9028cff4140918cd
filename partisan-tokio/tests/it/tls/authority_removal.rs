//! A node keeps trusting a removed CA while its own certificate depends on it, and says so.

use partisan_proto::types::TlsError;
use partisan_tokio::Node;

use super::certificates::{await_rejection, certified, warned};
use crate::support::authority::{Authority, host};
use crate::support::{DEADLINE, contact, eventually};

#[tokio::test]
async fn a_removed_authority_is_trusted_until_the_node_has_a_new_certificate() {
    let old = Authority::new();
    let new = Authority::new();
    old.write("trusted-by-a", old.certificate());
    let mut tls = old.issue("a", host());
    tls.authority = Some(old.path("trusted-by-a"));
    let a = Node::start(certified("a", tls)).await.unwrap();
    let mut events = a.events();

    old.write("trusted-by-a", new.certificate());
    warned(&mut events, "the old CA is still trusted and its nodes can still join. That ends when")
        .await;
    old.write("authority", old.certificate() + &new.certificate());
    let b = Node::start(certified("b", old.issue("b", host()))).await.unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();

    new.issue("a", host());
    for file in ["a.pem", "a.key"] {
        old.write(file, new.read(file));
    }
    await_rejection(&a, &b, TlsError::UnknownAuthority).await;
    eventually(|| a.certificate().unwrap().warnings.is_empty()).await;
}
