//! Starts one node of the auction house, and shuts it down gracefully.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use auction::{House, Result, Store, telemetry, web};
use partisan_tokio::prelude::*;
use tokio::net::TcpListener;

/// The table `[app]` of the settings.
#[derive(serde::Deserialize)]
struct App {
    web: SocketAddr,
    database: PathBuf,
}

#[tokio::main]
async fn main() -> Result<()> {
    let traces = telemetry::install(telemetry::export_by_otlp()?);
    let options = ServiceOptions::from_env().file("one.toml").exit_within(Duration::from_secs(29));
    let started = Service::start_with_app::<App>(options).await;
    let (service, app) = started.unwrap_or_else(|error| error.exit());
    if let Err(no_voters) = service.leases() {
        no_voters.exit();
    }
    let house = House::open(&service, Store::open(app.database)?).await?;
    let web = axum::serve(TcpListener::bind(app.web).await?, web::routes(house));
    tracing::info!("the auction house is at http://{}", web.local_addr()?);
    let web = web.with_graceful_shutdown(service.stopping());
    service.run_with(web).await?;
    if let Err(error) = traces.shutdown() {
        tracing::warn!(%error, "the last traces were not exported");
    }
    Ok(())
}
