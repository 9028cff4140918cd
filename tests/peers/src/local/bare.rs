//! The baseline: a tokio task with a bounded channel, and a oneshot channel for each reply.

use tokio::sync::{mpsc, oneshot};

pub(crate) type Server = mpsc::Sender<Option<oneshot::Sender<u64>>>;

pub(crate) fn start() -> Server {
    let (server, mut received) = mpsc::channel::<Option<oneshot::Sender<u64>>>(1_024);
    tokio::spawn(async move {
        let mut sum = 0;
        while let Some(reply) = received.recv().await {
            sum += 1;
            if let Some(reply) = reply {
                let _ = reply.send(sum);
            }
        }
    });
    server
}

pub(crate) async fn call(server: &Server) -> u64 {
    let (reply, answer) = oneshot::channel();
    server.send(Some(reply)).await.expect("the task runs");
    answer.await.expect("an answer")
}

pub(crate) async fn cast(server: &Server) {
    server.send(None).await.expect("the task runs");
}
