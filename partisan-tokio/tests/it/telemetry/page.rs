//! The warnings at the top of the live status page.

use std::net::SocketAddr;

use partisan_proto::config::{HyParViewConfig, ManagerConfig, Secret};
use partisan_tokio::Node;
use partisan_tokio::settings::EncryptionMode;
use serde_json::{Value, json};

use super::{get, managed, serve};
use crate::support::{DEADLINE, contact, pair_of, settings, soon};

/// Waits for a state of the page that meets a condition.
async fn state_with(at: SocketAddr, condition: impl Fn(&Value) -> bool) -> Value {
    soon(async {
        loop {
            let state = serde_json::from_str(&get(at, "/state.json").await.1).unwrap();
            if condition(&state) {
                return state;
            }
        }
    })
    .await
}

/// The state of a healthy node after the third node of its cluster has died.
async fn after_a_death(manager: ManagerConfig) -> Value {
    let (a, _b) = pair_of(managed("a@h", &manager), managed("b@h", &manager)).await;
    let (_server, at) = serve(&a).await;
    let c = Node::start(managed("c@h", &manager)).await.unwrap();
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    let state = state_with(at, |state| state["connected"] == 2 && state["members"] == 3).await;
    assert_eq!(state["concerns"], json!([]));

    c.abort().await;
    let has_concern = |state: &Value| state["concerns"] != json!([]);
    let is_settled = |state: &Value| state["partial_view"].is_null() || state["members"] == 2;
    let state = state_with(at, |state| has_concern(state) && is_settled(state)).await;
    assert_eq!(state["problem"], Value::Null);
    state
}

#[tokio::test]
async fn a_dead_member_is_named_at_the_top_and_listed_first() {
    let state = after_a_death(ManagerConfig::default()).await;
    assert_eq!(state["concerns"], json!(["1 of 3 members not connected: c@h"]));
    assert_eq!(state["peers"][0]["name"], "c@h");
    assert_eq!(state["partial_view"], Value::Null);
}

#[tokio::test]
async fn a_partial_view_reports_a_dead_node_as_lost_and_not_as_having_left() {
    let state = after_a_death(HyParViewConfig::default().into()).await;
    assert_eq!(state["concerns"], json!(["lost in the last minutes: c@h"]));
    assert_eq!(state["partial_view"]["active"], 1);
    assert!(!state["events"].to_string().contains(" left"), "{}", state["events"]);
}

#[tokio::test]
async fn an_unencrypted_peer_is_flagged_if_the_node_prefers_encryption() {
    let (mut a, mut b) = (settings("a@h"), settings("b@h"));
    a.config.secret = Some(Secret("0123456789abcdef".into()));
    b.config.secret.clone_from(&a.config.secret);
    a.driver.tls.encryption = EncryptionMode::Preferred;
    b.driver.tls.encryption = EncryptionMode::Off;
    let (a, _b) = pair_of(a, b).await;
    let (_server, at) = serve(&a).await;

    let state = state_with(at, |_| true).await;
    assert_eq!(state["concerns"], json!(["not encrypted: b@h"]));
    assert_eq!(state["peers"][0]["encrypted"], false);
}
