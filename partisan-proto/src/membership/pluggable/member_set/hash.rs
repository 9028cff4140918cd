//! The hash of an entry. It must be the same on every node and in every version, because nodes
//! compare digests.

use core::hash::Hasher;
use core::net::IpAddr;

use crate::types::{Host, Incarnation, NodeId, NodeSpec};
use crate::wire::{Presence, StableHasher};

pub(super) fn entry_hash(node: NodeId, removed: Incarnation, presence: Option<&Presence>) -> u64 {
    let mut hasher = StableHasher::default();
    hasher.write_u64(node.as_u64());
    hasher.write_u64(removed.0);
    if let Some(presence) = presence {
        hasher.write_u64(presence.incarnation.0);
        hasher.write_u64(presence.joined.0);
        hash_spec(&presence.spec, &mut hasher);
    }
    hasher.finish()
}

/// Written by hand, because derived hashes may change from one compiler version to the next.
fn hash_spec(spec: &NodeSpec, hasher: &mut StableHasher) {
    hash_text(spec.name().as_str(), hasher);

    hasher.write_usize(spec.addresses().len());
    for address in spec.addresses() {
        // A tag byte tells the kinds of host apart: 4 for IPv4, 6 for IPv6, and 0 for a name.
        match &address.host {
            Host::Ip(IpAddr::V4(ip)) => {
                hasher.write(&[4]);
                hasher.write(&ip.octets());
            }
            Host::Ip(IpAddr::V6(ip)) => {
                hasher.write(&[6]);
                hasher.write(&ip.octets());
            }
            Host::Name(name) => {
                hasher.write(&[0]);
                hash_text(name, hasher);
            }
        }
        hasher.write_u16(address.port);
    }

    hasher.write_usize(spec.channels().len());
    for channel in spec.channels() {
        hash_text(channel.name.as_str(), hasher);
        hasher.write(&[channel.parallelism]);
    }

    hasher.write_usize(spec.tags().len());
    for tag in spec.tags() {
        hash_text(tag.as_str(), hasher);
    }
}

fn hash_text(text: &str, hasher: &mut StableHasher) {
    hasher.write_usize(text.len());
    hasher.write(text.as_bytes());
}
