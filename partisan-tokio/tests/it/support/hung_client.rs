//! A server whose replies wait for a client that has stopped reading.

use std::time::Duration;

use bytes::Bytes;
use partisan_tokio::process::Input;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, Settings};

use super::{in_network, me, name, pair_of};

/// Two nodes with the default settings in a simulated network, of which the client is paused.
pub struct HungClient {
    pub server: Node,
    _client: Node,
}

impl HungClient {
    /// The timeout of the client's calls.
    pub const TIMEOUT: Duration = Duration::from_millis(500);
    /// The size of all replies together, which is far more than the buffers of a lane hold.
    pub const REPLY_BYTES: usize = Self::CALLS << 20;
    const CALLS: usize = 40;

    /// Returns when the server has replied to all calls, before any of them has expired.
    pub async fn start() -> Self {
        let network = SimulatedNetwork::new(1);
        let settings = |text| in_network(&network, Settings::new(name(text)));
        let (server, client) = pair_of(settings("a@host"), settings("b@host")).await;
        let mut process = me(&server).await;
        let mut calls = Vec::new();
        let mut inputs = Vec::new();
        for _ in 0..Self::CALLS {
            let call = client.send_request_bytes(process.id(), Bytes::new(), Self::TIMEOUT);
            calls.push(call.await.unwrap());
            inputs.push(process.receive().await.unwrap());
        }

        network.pause(client.id());
        for input in inputs {
            let Input::Request(request) = input else { panic!("{input:?}") };
            request.reply_bytes(vec![0; Self::REPLY_BYTES / Self::CALLS].into()).await.unwrap();
        }
        Self { server, _client: client }
    }
}
