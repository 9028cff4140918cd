//! The process of one node: starts a `Service`, runs the traffic, and shuts down gracefully.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use partisan_tokio::{Service, ServiceOptions};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::journal::{Incarnation, Writer};
use crate::log::Log;
use crate::{Outcome, traffic};

/// Twice the manual's bound for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(58);

/// What the operator tells a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) incarnation: Incarnation,
    /// The size of the cluster.
    pub(crate) nodes: usize,
    pub(crate) journal: PathBuf,
    /// The node's settings, as TOML.
    pub(crate) settings: String,
}

pub(crate) fn run(launch: &Launch) -> Outcome {
    tracing::subscriber::set_global_default(Log { started: Instant::now() })?;
    let stop = watch_standard_input();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(launch, stop))
}

pub(crate) fn name(node: usize) -> String {
    format!("n{node}@localhost")
}

/// The end of standard input requests the shutdown. The input also ends if the operator is killed,
/// so no node is left behind.
fn watch_standard_input() -> oneshot::Receiver<()> {
    let (request, stop) = oneshot::channel();
    thread::spawn(move || {
        _ = io::copy(&mut io::stdin(), &mut io::sink());
        _ = request.send(());
        thread::sleep(SHUTDOWN_TIMEOUT);
        eprintln!("error: the shutdown has not ended after {SHUTDOWN_TIMEOUT:?}");
        process::exit(1);
    });
    stop
}

async fn serve(launch: &Launch, stop: oneshot::Receiver<()>) -> Outcome {
    let journal = Writer::open(&launch.journal, launch.incarnation)?;
    let name = format!("name = '{}'", name(launch.incarnation.node));
    let options = ServiceOptions::from_env().toml(name).toml(&launch.settings);
    let service = Service::start(options).await?;
    if let Some(recovered) = service.node().recovered() {
        return Err(format!("the stored state is unusable: {}", recovered.error).into());
    }

    let traffic = traffic::start(&service, journal, launch.nodes).await?;
    let work = async {
        tokio::select! {
            _ = stop => Ok(()),
            outcome = traffic => outcome,
        }
    };
    service.run_with(work).await
}
