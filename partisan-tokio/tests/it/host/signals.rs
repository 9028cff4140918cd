//! A node raises no signal that would kill its host program.

use std::process::{self, Command};

use bytes::Bytes;
use futures_util::FutureExt;
use partisan_proto::config::Secret;
use partisan_tokio::SendOptions;
use tokio::signal::unix::{SignalKind, signal};

use crate::support::own_process::in_own_process;
use crate::support::{DEADLINE, pair_of, settings, soon};

#[tokio::test]
async fn writing_to_a_crashed_peer_raises_no_sigpipe() {
    in_own_process(async || {
        let mut sigpipe = signal(SignalKind::pipe()).unwrap();
        let mut marker = signal(SignalKind::user_defined1()).unwrap();

        // TLS writes with vectors, also for a single record.
        for secret in [None, Some(Secret("0123456789abcdef0123456789abcdef".into()))] {
            let [a, b] = ["a@127.0.0.1", "b@127.0.0.1"].map(|name| {
                let mut settings = settings(name);
                settings.config.secret.clone_from(&secret);
                settings
            });
            let (a, b) = pair_of(a, b).await;
            b.abort().await;
            _ = a.send_bytes(b.id(), Bytes::from(vec![1; 200_000]), &SendOptions::default()).await;
            a.wait_until(DEADLINE, |view| !view.is_connected(b.id())).await.unwrap();
            soon(a.shutdown()).await;
        }

        // Tokio reports all earlier signals together with this one.
        Command::new("kill").args(["-USR1", &process::id().to_string()]).status().unwrap();
        soon(marker.recv()).await;
        assert!(sigpipe.recv().now_or_never().is_none());
    })
    .await;
}
