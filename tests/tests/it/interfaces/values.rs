//! Arguments and results round-trip unchanged, and `Vec<u8>` is encoded as a byte string.

use bytes::Bytes;
use partisan_proto::erlang::term::{Term, from_term, to_term};
use partisan_proto::types::{SelfDescribing, read_whole, write_whole};
use partisan_sim::services::Sweep;
use partisan_tokio::KeyedError;
use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::{Result, service};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Patch {
    nickname: Option<Option<String>>,
    extra: Option<Value>,
}

#[interface]
#[derive(PartialEq)]
pub(super) trait Files {
    async fn put(&mut self, data: Vec<u8>, preview: Option<Vec<u8>>);
    async fn get(&self, chunks: Vec<Vec<u8>>) -> Result<Option<Vec<u8>>, String>;
    async fn share(&self, data: Bytes) -> Bytes;
    async fn touch(&self, mode: Option<Option<u8>>) -> Option<()>;
    async fn resize(&self, #[serde(with = "as_text")] size: Option<u8>, #[serde(default)] by: u8);
}

mod as_text {
    use super::*;

    pub(super) fn serialize<S: Serializer>(value: &Option<u8>, to: S) -> Result<S::Ok, S::Error> {
        value.map(|number| number.to_string()).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u8>, D::Error> {
        Ok(Option::<String>::deserialize(from)?.and_then(|text| text.parse().ok()))
    }
}

/// The messages with an array of numbers for each `Vec<u8>`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "dyn Files", rename_all = "lowercase")]
enum OldCall {
    Put { data: Vec<u8> },
    Resize {},
}

fn round_trip<T: serde::de::DeserializeOwned>(value: &impl Serialize) -> T {
    read_whole(&write_whole(value).unwrap()).unwrap()
}

#[test]
fn byte_vectors_are_encoded_compactly_even_inside_options_and_vectors() {
    // In an array of numbers, each byte of this value would take two.
    let data = vec![200; 100_000];
    let calls = [
        FilesCall::Put { data: data.clone(), preview: None },
        FilesCall::Put { data: Vec::new(), preview: Some(data.clone()) },
        FilesCall::Get { chunks: vec![data.clone()] },
        FilesCall::Share { data: data.clone().into() },
    ];

    for call in calls {
        assert!(
            write_whole(&call).unwrap().len() < 100_100 && round_trip::<FilesCall>(&call) == call
        );
    }

    let reply = FilesReply::Get(Ok(Some(data.clone())));
    assert!(write_whole(&reply).unwrap().len() < 100_100);
    assert!(matches!(round_trip(&reply), FilesReply::Get(Ok(Some(read))) if read == data));
}

#[test]
fn byte_strings_and_integer_arrays_are_interchangeable_and_options_may_be_missing() {
    let old = SelfDescribing(OldCall::Put { data: vec![1, 200] });
    let new = FilesCall::Put { data: vec![1, 200], preview: None };
    assert_eq!(round_trip::<FilesCall>(&old), new);
    assert_eq!(round_trip::<SelfDescribing<OldCall>>(&new), old);

    let resize = round_trip::<FilesCall>(&SelfDescribing(OldCall::Resize {}));
    assert_eq!(resize, FilesCall::Resize { size: None, by: 0 });
}

#[test]
fn bytes_that_look_like_a_deeply_nested_message_round_trip() {
    let data = [&b"\xd9\xd9\xf7"[..], &[0x81; 200]].concat();
    let call = FilesCall::Put { data, preview: None };
    assert_eq!(round_trip::<FilesCall>(&call), call);
}

#[test]
fn a_call_with_bytes_is_read_within_a_tagged_message() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Envelope {
        Forward { call: FilesCall },
    }

    let call = FilesCall::Put { data: vec![1, 200], preview: None };
    let envelope = SelfDescribing(Envelope::Forward { call });
    assert_eq!(round_trip::<SelfDescribing<Envelope>>(&envelope), envelope);
}

#[test]
fn other_serde_formats_get_the_default_representation() {
    let call = FilesCall::Put { data: vec![1, 2], preview: None };
    let term = to_term(&call).unwrap();
    assert!(!format!("{term:?}").contains(&format!("{:?}", Term::Binary(vec![1, 2]))));
    assert_eq!(from_term::<FilesCall>(term).unwrap(), call);

    let resize = serde_json::to_value(FilesCall::Resize { size: Some(7), by: 1 }).unwrap();
    assert_eq!(resize, json!({ "resize": { "size": "7", "by": 1 } }));
}

#[test]
fn some_none_round_trips_and_excessive_nesting_is_an_error() {
    #[interface]
    trait Echo {
        async fn echo(&self, patch: Patch) -> Patch;
    }

    #[derive(Debug)]
    struct Mirror;

    #[interface]
    impl Echo for Mirror {
        async fn echo(&self, patch: Patch) -> Patch {
            patch
        }
    }

    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let host = service(&simulation, "host@one").await?;
        let mirrors = Keyed::start(host.leases()?, KeyedOptions::new("echo")?, |_| Mirror).await?;
        let mirror = mirrors.client_for("a");
        // The first call passes the router, and later ones go directly to the server.
        for _ in 0..2 {
            let deep = (0..200).fold(json!(1), |inner, _| json!([inner]));
            let error = mirror.echo(Patch { nickname: None, extra: Some(deep) }).await.unwrap_err();
            assert!(matches!(&error, KeyedError::NotSent(it) if it.contains("nested too deeply")));
            let patch = Patch { nickname: Some(None), extra: Some(json!(null)) };
            assert_eq!(mirror.echo(patch.clone()).await?, patch);
        }
        Ok(())
    });
}

#[test]
fn an_interface_with_bytes_derives_arbitrary() {
    use arbitrary::{Arbitrary, Unstructured};

    mod own {
        #[derive(Debug, arbitrary::Arbitrary, serde::Serialize, serde::Deserialize)]
        pub(super) struct Bytes(pub u8);
    }

    #[interface]
    #[derive(Arbitrary)]
    trait Blobs {
        async fn put(&self, size: own::Bytes, data: Bytes, parts: Option<Vec<Bytes>>);
    }

    let BlobsCall::Put { size, data, .. } =
        BlobsCall::arbitrary(&mut Unstructured::new(&[1; 64])).unwrap();
    assert!(size.0 == 1 && !data.is_empty());
}
