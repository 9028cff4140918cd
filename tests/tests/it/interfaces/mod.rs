//! Typed interfaces: an old and a new version of one interface, over every transport.

mod clients;
mod cycles;
mod fakes;
mod mistakes;
mod panics;
mod values;
mod vectors;
mod versions;

use std::time::Duration;

use partisan_proto::endpoint::Network;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const SECOND: Duration = Duration::from_secs(1);

mod old {
    use super::*;

    #[interface]
    pub(super) trait Device {
        async fn heartbeat(&mut self, battery: u8) -> Result<u32, String>;
        async fn wait(&self, cx: &AsyncContext, seconds: u32);
        async fn label(&mut self, text: String);
        async fn serial(&self) -> u32;
    }

    #[derive(Debug, Default)]
    pub(super) struct Sensor(u32);

    #[interface]
    impl Device for Sensor {
        async fn heartbeat(&mut self, battery: u8) -> Result<u32, String> {
            self.0 += 1;
            if battery <= 100 { Ok(self.0) } else { Err("too full".into()) }
        }

        async fn wait(&self, cx: &AsyncContext, seconds: u32) {
            cx.sleep(seconds * SECOND).await;
        }

        async fn label(&mut self, text: String) {
            assert!(!text.is_empty(), "a label is empty");
        }

        async fn serial(&self) -> u32 {
            7
        }
    }
}

/// The next version. It adds, reorders and renames methods and arguments, which is compatible. It
/// also changes the types in `label` and `serial`, which is not.
mod new {
    use super::*;

    #[interface(name = "Device")]
    pub(super) trait Gadget {
        /// The argument names collide on purpose with names in the macro's expansion.
        async fn reboot(&mut self, cx: u8, call: u8, r#type: u8) -> [u8; 3];
        async fn label(&mut self, text: u32);
        async fn serial(&self) -> String;
        #[interface(name = "heartbeat")]
        async fn check_in(
            &mut self,
            signal: Option<u32>,
            #[interface(name = "battery")] charge: u8,
        ) -> Result<u32, String>;
        #[cfg(false)]
        async fn disabled(&self) -> Missing;
    }
}

#[derive(Debug)]
struct NewSensor;

/// Implements the trait by its path, with none of the generated names in scope.
#[interface]
impl new::Gadget for NewSensor {
    async fn reboot(&mut self, cx: u8, call: u8, r#type: u8) -> [u8; 3] {
        [cx, call, r#type]
    }

    async fn label(&mut self, _: u32) {}

    async fn serial(&self) -> String {
        "secret".into()
    }

    async fn check_in(&mut self, signal: Option<u32>, charge: u8) -> Result<u32, String> {
        Ok(signal.unwrap_or_else(|| charge.into()))
    }
}

/// Starts a node of a cluster whose only voter is `host@one`.
async fn service(simulation: &Simulation, name: &str) -> Result<Service> {
    let settings = Settings::new(NodeName::new(name)?).driver(simulation.driver());
    let leases = "leases = { voters = ['host@one'], length = '2s' }";
    Ok(Service::start(ServiceOptions::from(settings).toml(leases)).await?)
}

/// Starts a host of the old devices.
async fn host(simulation: &Simulation) -> Result<(Service, Keyed<old::Sensor>)> {
    let host = service(simulation, "host@one").await?;
    let options = KeyedOptions::new("devices")?;
    let devices = Keyed::start(host.leases()?, options, |_| old::Sensor::default()).await?;
    Ok((host, devices))
}

/// A network with one endpoint, which is its own voter.
fn endpoint() -> Result<Network> {
    let mut network = Network::default();
    network.start(|_| {})?;
    let now = network.now();
    let leases = LeaseOptions::new(&[network[0].node().spec().name().clone()]).length(SECOND);
    network[0].start_service(now, partisan_proto::driver::host::Service::Leases(leases))?;
    network.run_for(3 * SECOND);
    Ok(network)
}
