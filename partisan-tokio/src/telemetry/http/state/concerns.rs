//! What needs the attention of an operator although the node may be healthy, for the top of the page.

use partisan_proto::config::ManagerConfig;

use crate::telemetry::sample::{Peer, Sample};

/// How many nodes a concern names.
const MAX_NAMED: usize = 5;

/// The concerns in words. `lost` names the peers whose sessions have broken lately.
pub(super) fn concerns(sample: &Sample, lost: &[String]) -> Vec<String> {
    let named = |is_meant: &dyn Fn(&Peer) -> bool| -> Vec<&str> {
        sample.peers.iter().filter(|peer| is_meant(peer)).map(|peer| &*peer.name).collect()
    };
    let mut all = Vec::new();
    let missing = named(&|peer| is_missing(sample, peer));
    if !missing.is_empty() {
        let count = missing.len();
        let members = sample.view.members.len();
        all.push(format!("{count} of {members} members not connected: {}", list(&missing)));
    }
    if sample.config.manager.has_partial_view() {
        // Such a view forgets a dead node, so no other part of the page shows it.
        let is_unlisted = |name: &&str| sample.peers.iter().all(|peer| peer.name != *name);
        let lost: Vec<&str> = lost.iter().map(String::as_str).filter(is_unlisted).collect();
        if !lost.is_empty() {
            all.push(format!("lost in the last minutes: {}", list(&lost)));
        }
    }
    let plain = named(&|peer| peer.connected && !peer.encrypted);
    if !plain.is_empty() && has_keys(sample) {
        all.push(format!("not encrypted: {}", list(&plain)));
    }
    all.extend(sample.certificate.iter().flat_map(|status| status.warnings.iter().cloned()));
    if !sample.view.partitions.is_empty() {
        all.push("an injected partition stops messages; `partisan ctl partitions` lists it".into());
    }
    if let (Ok(()), Err(error)) = (sample.health(), sample.ready()) {
        all.push(format!("not ready: {error}"));
    }
    all
}

/// Whether a member is not connected although it should be. Clients and servers are connected to only
/// some of their members.
pub(super) fn is_missing(sample: &Sample, peer: &Peer) -> bool {
    let is_star = matches!(sample.config.manager, ManagerConfig::ClientServer(_));
    !peer.connected && (!is_star || peer.failures > 0)
}

/// Whether the node has a secret or a certificate. Without either it encrypts nothing.
pub(super) fn has_keys(sample: &Sample) -> bool {
    sample.config.secret.is_some() || sample.certificate.is_some()
}

fn list(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
