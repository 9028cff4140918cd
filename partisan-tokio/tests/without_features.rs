//! A build without the feature `dns`. The workspace always enables that feature, so `.ci/features`
//! runs these tests:
//!
//! ```sh
//! cargo test -p partisan-tokio --no-default-features --test without_features
//! ```

#[path = "it/support/mod.rs"]
mod support;

use partisan_tokio::{Contact, Node, Settings, StartError};
use support::{DEADLINE, address, settings, start};

#[tokio::test]
async fn a_setting_that_needs_dns_is_an_error_that_names_the_feature() {
    let running = start("running@127.0.0.1").await;
    for (setting, value) in
        [("discovery.dns", "localhost:9000"), ("discovery.srv", "_partisan._tcp.localhost")]
    {
        let settings = Settings::from_toml(&format!("name = 'a'\n{setting} = '{value}'")).unwrap();
        let invalid = settings.validate().unwrap_err();
        let not_discovering = running.discover_all(&settings.driver.discovery).unwrap_err();
        let not_started = Node::start(settings).await.unwrap_err();

        for error in [invalid, not_discovering, not_started] {
            let StartError::MissingFeature { key, feature } = error else { panic!("{error}") };
            assert_eq!((key, feature), (setting, "dns"));
        }
    }
}

#[tokio::test]
async fn a_contact_with_a_host_name_is_joined_and_discovered() {
    let seed = Node::start(settings("seed@127.0.0.1").listen([address("localhost:0")])).await;
    let seed = seed.unwrap();
    let port = seed.spec().addresses()[0].port;
    let by_name = Contact::at(address(&format!("localhost:{port}")));

    let joining = start("joining@127.0.0.1").await;
    joining.sync_join(by_name.clone(), DEADLINE).await.unwrap();

    let discovering = start("discovering@127.0.0.1").await;
    let _discovery = discovering.discover(vec![by_name]);
    discovering.wait_until(DEADLINE, |view| view.members.len() == 3).await.unwrap();
}
