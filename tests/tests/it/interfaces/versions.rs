//! Calls within one version of an interface, and between two.

use partisan_proto::endpoint::EndpointEvent;
use partisan_proto::processes::client::ServiceError;
use partisan_sim::services::Sweep;
use partisan_tokio::KeyedError;
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::prelude::*;

use super::{NewSensor, Result, SECOND, endpoint, host, new, old, service};

const NO_REBOOT: &str = "`Device` has no method `reboot`";

#[test]
fn an_application_error_is_distinct_from_a_failed_call() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let (_host, devices) = host(&simulation).await?;
        let device = devices.key("a");
        assert_eq!(device.heartbeat(80).await, Ok(Ok(1)));
        assert_eq!(device.heartbeat(101).await, Ok(Err("too full".into())));

        // A handler of 6 s outlasts the default timeout.
        assert_eq!(device.with_timeout(7 * SECOND).wait(6).await, Ok(()));
        assert_eq!(device.wait(6).await, Err(KeyedError::Timeout));
        Ok(())
    });
}

#[test]
fn an_old_host_serves_a_new_client_and_explains_incompatible_calls() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let (host, _) = host(&simulation).await?;
        let client = service(&simulation, "client@two").await?;
        client.node().join(&*host.node().spec()).await?;
        let options = KeyedOptions::new("devices")?;
        let gadgets = Keyed::<new::GadgetProtocol>::client(client.node(), options).await?;
        let gadget = gadgets.key("a");

        // The first call passes the router, and later ones go directly to the server.
        for count in 1..=2 {
            let error = gadget.reboot(1, 2, 3).await.unwrap_err();
            assert_eq!(error, KeyedError::Incompatible(NO_REBOOT.into()));
            assert!(!error.may_have_run());
            assert_eq!(gadget.check_in(Some(9), 80).await, Ok(Ok(count)));
        }

        let reason = "`Device.label.text` has another type; expected a string";
        assert_eq!(gadget.label(4711).await, Err(KeyedError::Incompatible(reason.into())));
        let reason = "`Device.serial` has another type; expected a string";
        assert_eq!(gadget.serial().await, Err(KeyedError::Decode(reason.into())));
        Ok(())
    });
}

#[test]
fn a_new_server_without_a_key_serves_an_old_client() {
    self_describing! {
        #[derive(Debug)]
        struct Ping;
    }

    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let host = service(&simulation, "host@one").await?;
        let server = host.node().start_async_server(NewSensor).await?;
        assert_eq!(server.client().reboot(1, 2, 3).await?, [1, 2, 3]);
        let device = host.node().server::<old::DeviceProtocol>(server.process().unwrap());
        assert_eq!(device.client().heartbeat(80).await?, Ok(80));

        let error = device.client().wait(1).await.unwrap_err();
        assert_eq!(error, RequestError::Incompatible("`Device` has no method `wait`".into()));
        assert!(!error.may_have_run());
        let error = device.client().serial().await.unwrap_err();
        assert!(matches!(error, RequestError::IncompatibleReply(_)) && error.may_have_run());

        let by_hand = host.node().server::<Messages<Ping, ()>>(server.process().unwrap());
        assert_eq!(by_hand.call(&Ping).await.unwrap_err().failure(), Some(&Failure::NotUnderstood));

        let slow = host.node().start_async_server(old::Sensor::default()).await?;
        assert!(slow.client().with_timeout(SECOND).wait(2).await.unwrap_err().is_timeout());
        Ok(())
    });
}

#[test]
fn an_endpoint_sends_typed_requests_and_limits_its_reports_of_refusals() -> Result<()> {
    let mut network = endpoint()?;
    let now = network.now();
    let options = KeyedOptions::new("devices")?;
    let devices = network[0].start_keyed(now, options.clone(), |_| old::Sensor::default())?;
    let router = network[0].node().whereis(options.router_name()).unwrap();
    let gadgets = partisan_proto::processes::client::Keyed::<new::GadgetProtocol>::new(router);

    let heartbeat = network[0].request(now, devices.key("a").heartbeat(80));
    let reboots = [(); 30].map(|()| network[0].request(now, gadgets.key("a").reboot(1, 2, 3)));
    network.run_for(3 * SECOND);

    assert_eq!(network[0].take_outcome(&heartbeat), Some(Ok(Ok(1))));
    let refusal = ServiceError::Keyed(KeyedError::Incompatible(NO_REBOOT.into()));
    assert_eq!(network[0].take_outcome(&reboots[29]), Some(Err(refusal)));

    // Only 10 of the 30 refusals are reported.
    let events = network.events(0);
    assert_eq!(events.iter().filter(|it| matches!(it, EndpointEvent::Report { .. })).count(), 10);
    Ok(())
}

#[test]
fn metrics_name_the_method() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let (host, devices) = host(&simulation).await?;

        devices.key("a").serial().await?;
        devices.key("a").wait(1).await?;
        devices.key("b").wait(2).await?;

        let text = host.node().metrics_text().await;
        let value = |name: &str, method: &str| {
            let labels = format!("kind=\"devices\",method=\"{method}\"}} ");
            let mut lines = text.lines().filter(|line| line.starts_with(name));
            lines.find_map(|line| line.split_once(&labels)?.1.parse().ok().map(f64::round))
        };
        assert_eq!(value("partisan_method_calls_total", "serial"), Some(1.0));
        assert_eq!(value("partisan_method_calls_total", "wait"), Some(2.0));
        assert_eq!(value("partisan_method_seconds_sum", "wait"), Some(3.0));
        Ok(())
    });
}
