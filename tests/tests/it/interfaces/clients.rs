//! Typed clients as owned values, timeouts on handles, and named servers.

use futures_util::future::try_join_all;
use partisan_proto::processes::client::ServiceError;
use partisan_sim::services::Sweep;
use partisan_tokio::behaviour::{KeyClient, interface};
use partisan_tokio::prelude::*;
use partisan_tokio::{KeyedError, ProcessName};

use super::{Result, SECOND, endpoint, host, old, service};

#[test]
fn a_client_is_kept_cloned_and_moved_to_other_tasks() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let (_host, devices) = host(&simulation).await?;
        let device: KeyClient<old::DeviceProtocol> = devices.client_for(format!("acme/{}", 0));
        assert_eq!(device.heartbeat(80).await?, Ok(1));
        assert_eq!(tokio::spawn(device.heartbeat(80)).await??, Ok(2));

        let calls = (0..2).map(|number| devices.client_for(format!("acme/{number}")).heartbeat(80));
        assert_eq!(try_join_all(calls).await?, [Ok(3), Ok(1)]);

        let clone = device.clone();
        drop((device, devices));
        assert_eq!(tokio::spawn(async move { clone.heartbeat(80).await }).await??, Ok(4));
        Ok(())
    });
}

#[test]
fn the_timeout_of_a_handle_applies_unless_a_client_overrides_it() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let (host, devices) = host(&simulation).await?;
        let slow = devices.with_timeout(20 * SECOND).by_messages();
        // A handler of 7 s outlasts the default timeout.
        assert_eq!(slow.client_for("a").wait(7).await, Ok(()));
        assert_eq!(slow.clone().key("a").wait(7).await, Ok(()));
        assert!(slow.call("a", &old::DeviceCall::Wait { seconds: 7 }).await.is_ok());

        let short_timeout = slow.client_for("a").with_timeout(SECOND);
        assert_eq!(short_timeout.wait(2).await, Err(KeyedError::Timeout));
        assert_eq!(devices.client_for("b").wait(7).await, Err(KeyedError::Timeout));

        let server = host.node().start_async_server(old::Sensor::default()).await?;
        assert_eq!(server.with_timeout(9 * SECOND).by_messages().client().wait(7).await, Ok(()));
        assert!(server.client().wait(7).await.unwrap_err().is_timeout());
        Ok(())
    });
}

#[test]
fn the_handle_of_an_endpoint_has_a_timeout_too() -> Result<()> {
    let mut network = endpoint()?;
    let now = network.now();
    let options = KeyedOptions::new("devices")?;
    let devices = network[0].start_keyed(now, options, |_| old::Sensor::default())?;

    let slow = network[0].request(now, devices.with_timeout(9 * SECOND).key("a").wait(7));
    let usual = network[0].request(now, devices.key("b").wait(7));
    network.run_for(9 * SECOND);

    assert_eq!(network[0].take_outcome(&slow), Some(Ok(())));
    assert_eq!(
        network[0].take_outcome(&usual),
        Some(Err(ServiceError::Keyed(KeyedError::Timeout)))
    );
    Ok(())
}

#[test]
fn a_server_with_an_interface_is_called_by_its_name_from_another_node() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let host = service(&simulation, "host@one").await?;
        let name = ProcessName::new("sensor")?;
        host.node().start_server_with(name.clone(), old::Sensor::default()).await?;
        let caller = service(&simulation, "caller@two").await?;
        caller.node().sync_join(&*host.node().spec(), 9 * SECOND).await?;

        let sensor = caller.node().server::<old::DeviceProtocol>((host.node().id(), name));
        assert_eq!(sensor.client().serial().await?, 7);
        Ok(())
    });
}

#[tokio::test]
async fn the_macro_works_when_the_crate_is_renamed() {
    use partisan_tokio as renamed;

    #[interface(crate = "renamed", name = "Device")]
    trait Short {
        async fn serial(&self) -> u32;
    }

    #[derive(Debug)]
    struct Server;

    #[interface(crate = "renamed")]
    impl Short for Server {
        async fn serial(&self) -> u32 {
            7
        }
    }

    assert_eq!(Server.serial().await, 7);
}
