//! Types that the default encoding cannot represent are rejected, but work as `SelfDescribing`.

use std::collections::BTreeMap;

use partisan_tokio::calls::RequestError;
use partisan_tokio::{Message, SelfDescribing, SendError, SendOptions};
use serde::Serialize;
use serde_json::json;

use crate::support::{DEADLINE, pair, soon};

#[tokio::test]
async fn a_message_that_the_receiver_could_not_read_is_refused_with_the_reason() {
    #[derive(Serialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Hello { name: String },
    }

    #[derive(Serialize)]
    struct Receipt {
        number: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        discount: Option<u8>,
    }

    let (a, b) = pair().await;
    let mut inbox = b.inbox().unwrap();
    let options = SendOptions::default();
    let tagged = Tagged::Hello { name: "n".into() };
    let left_out = Receipt { number: 1, discount: None };
    let message = "could not read it, since its type uses `skip_serializing_if`";

    for refused in [
        a.send(b.id(), &tagged, &options).await.unwrap_err(),
        a.send(b.id(), &left_out, &options).await.unwrap_err(),
        a.send(b.id(), &json!({ "a": 1 }), &options).await.unwrap_err(),
        a.send(b.id(), &Some(json!(null)), &options).await.unwrap_err(),
        a.try_send(b.id(), &json!("text"), &options).unwrap_err(),
    ] {
        assert!(matches!(refused, SendError::Encode(_)), "{refused:?}");
        assert!(refused.to_string().contains(message), "{refused}");
    }
    let refused = a.rpc::<_, u8>(b.id(), "f", &json!(1), DEADLINE).await.unwrap_err();
    assert!(matches!(refused, RequestError::Encode(_)), "{refused:?}");
    assert!(refused.to_string().contains(message), "{refused}");

    // The same values can be sent in the self-describing encoding.
    a.send(b.id(), &SelfDescribing(&tagged), &options).await.unwrap();
    a.send(b.id(), &SelfDescribing(json!({ "a": [1, null] })), &options).await.unwrap();
    let first: SelfDescribing<BTreeMap<String, String>> = next(&mut inbox).await.decode().unwrap();
    assert_eq!(first.0["type"], "Hello");
    let second: SelfDescribing<serde_json::Value> = next(&mut inbox).await.decode().unwrap();
    assert_eq!(second.0, json!({ "a": [1, null] }));
}

async fn next(mailbox: &mut partisan_tokio::Mailbox) -> Message {
    soon(mailbox.recv()).await.expect("the node has stopped")
}
