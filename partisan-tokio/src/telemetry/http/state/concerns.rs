//! The warnings at the top of the live page, which may apply even if the node is healthy.

use partisan_proto::config::ManagerConfig;

use crate::telemetry::sample::{Peer, Sample};

/// The maximum number of nodes that one warning lists by name.
const MAX_NAMED: usize = 5;

/// Returns the warnings. `lost` names the peers whose sessions have broken recently.
pub(super) fn concerns(sample: &Sample, lost: &[String]) -> Vec<String> {
    let named = |predicate: &dyn Fn(&Peer) -> bool| -> Vec<&str> {
        sample.peers.iter().filter(|peer| predicate(peer)).map(|peer| &*peer.name).collect()
    };
    let mut all = Vec::new();

    let missing = named(&|peer| is_missing(sample, peer));
    if !missing.is_empty() {
        let count = missing.len();
        let members = sample.view.members.len();
        all.push(format!("{count} of {members} members not connected: {}", list(&missing)));
    }

    if sample.config.manager.has_partial_view() {
        // A partial view drops a dead node, so no other part of the page would show it.
        let is_unlisted = |name: &&str| sample.peers.iter().all(|peer| peer.name != *name);
        let lost: Vec<&str> = lost.iter().map(String::as_str).filter(is_unlisted).collect();
        if !lost.is_empty() {
            all.push(format!("lost in the last minutes: {}", list(&lost)));
        }
    }

    let unencrypted = named(&|peer| peer.connected && !peer.encrypted);
    if !unencrypted.is_empty() && has_keys(sample) {
        all.push(format!("not encrypted: {}", list(&unencrypted)));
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

/// Whether a member should be connected but is not. In a client-server cluster not all members
/// connect to each other, so there a member counts only if a dial to it has failed.
pub(super) fn is_missing(sample: &Sample, peer: &Peer) -> bool {
    let is_client_server = matches!(sample.config.manager, ManagerConfig::ClientServer(_));
    !peer.connected && (!is_client_server || peer.failures > 0)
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
