//! The channel of a kind of keyed servers, over loopback.

use partisan_tokio::behaviour::ServerProcess;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedError, KeyedOptions};

use super::Counter;
use crate::support::{DEADLINE, pair, pair_of, settings, tcp_config};

#[tokio::test]
async fn calls_need_the_channel_of_their_kind_but_lookups_do_not() {
    let mut strict = settings("a@127.0.0.1");
    strict.config.connections.channel_fallback = false;
    let mut without_bulk = settings("b@127.0.0.1");
    without_bulk.config.channels = tcp_config().channels;

    for (caller, host) in [pair().await, pair_of(strict, without_bulk).await] {
        let options = KeyedOptions::new("counters").unwrap();
        let leases = host.leases(LeaseOptions::single_node(&host.name())).await.unwrap();
        let create = |activation| ServerProcess::new(Counter(activation, 0));
        let hosted = Keyed::start(&leases, options.clone(), create).await.unwrap();
        let options = options.channel(caller.channel("bulk").unwrap());
        let counters = Keyed::<Counter>::client(&caller, options).await.unwrap();

        // The first call passes the router, and the second goes directly to the server.
        for count in 1..=2 {
            let sum = counters.call_with("a", &1, DEADLINE).await.map(|(sum, ..)| sum);
            match host.channel("bulk") {
                Some(_) => assert_eq!(sum, Ok(count)),
                None => assert!(matches!(sum, Err(KeyedError::NotSent(_))), "{sum:?}"),
            }
        }
        assert_eq!(hosted.counts().servers(), 1);
    }
}
