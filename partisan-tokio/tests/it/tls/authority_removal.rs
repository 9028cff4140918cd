//! A removed CA admits nobody, even if the node's own certificate depends on it.

use partisan_proto::types::TlsError;
use partisan_tokio::Node;
use partisan_tokio::operations::HealthError;

use super::certificates::{certified, failed, warned};
use crate::support::authority::{Authority, host};
use crate::support::{contact, eventually, notified};

#[tokio::test]
async fn a_removed_authority_admits_nobody_and_only_the_health_of_its_nodes_fails() {
    let old = Authority::new();
    let new = Authority::new();
    old.write("trusted-by-a", old.certificate());
    let mut tls = old.issue("a", host());
    tls.authority = Some(old.path("trusted-by-a"));
    let a = Node::start(certified("a", tls)).await.unwrap();
    let mut events = a.events();

    old.write("trusted-by-a", "");
    warned(&mut events, "the old CA is still trusted").await;
    assert_eq!(a.health().await, Ok(()));

    old.write("trusted-by-a", new.certificate());
    warned(&mut events, "is not from a CA in `tls.authority`").await;
    assert_eq!(a.health().await, Err(HealthError::CertificateUncovered));
    assert_eq!(a.ready().await, Ok(()));
    let b = Node::start(certified("b", old.issue("b", host()))).await.unwrap();
    b.join(contact(&a)).await.unwrap();
    notified(&mut events, failed(TlsError::UnknownAuthority)).await;

    new.issue("a", host());
    for file in ["a.pem", "a.key"] {
        old.write(file, new.read(file));
    }
    eventually(|| a.certificate().unwrap().warnings.is_empty()).await;
    assert_eq!(a.health().await, Ok(()));
}
