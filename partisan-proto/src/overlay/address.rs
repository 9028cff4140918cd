//! Encodes a node name as an address.
//!
//! Managers gossip addresses so that other nodes can dial them, but an overlay dials by name. Host
//! names allow few characters, so every other byte is escaped as `_` and two hexadecimal digits.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

use crate::types::{Address, ConfigError, Host, NodeName};

/// Keeps a name that consists of digits from looking like an IP address.
const PREFIX: char = 'n';
/// The maximum length of the host name, without the prefix.
const MAX_LENGTH: usize = 252;

pub(crate) fn address_of(name: &NodeName) -> Result<Address, ConfigError> {
    let mut host = String::from(PREFIX);
    for byte in name.as_str().bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.') {
            host.push(byte.into());
        } else {
            // Writing to a string cannot fail.
            _ = write!(host, "_{byte:02x}");
        }
    }

    let length = host.len() - 1;
    if length > MAX_LENGTH {
        let key = "the length of a name, with 3 for each byte but a letter, a digit, `-` or `.`,";
        return Err(ConfigError::Range {
            key,
            given: length as u64,
            least: 1,
            most: MAX_LENGTH as u64,
        });
    }
    Ok(Address { host: Host::Name(host.into()), port: 1 })
}

/// The inverse of [`address_of`]. `None` for other addresses.
pub(super) fn name_of(address: &Address) -> Option<NodeName> {
    let Host::Name(host) = &address.host else { return None };
    let mut segments = host.strip_prefix(PREFIX)?.split('_');
    let mut name = Vec::from(segments.next()?);
    for segment in segments {
        let (digits, rest) = segment.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend_from_slice(rest.as_bytes());
    }
    NodeName::new(core::str::from_utf8(&name).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_within_the_length_limit_round_trip_through_addresses() {
        let longest = "x".repeat(MAX_LENGTH);
        for name in ["7", "a@host", "10.0.0.1:9000", "[::1]:1", "_5f", "näme", &longest] {
            let name = NodeName::new(name).unwrap();
            let address = address_of(&name).unwrap();
            assert!(address.is_dialable(), "{address}");
            assert_eq!(name_of(&address), Some(name));
        }

        // Each `@` is escaped as three bytes, and 255 exceed the limit.
        assert!(address_of(&NodeName::new(&"@".repeat(85)).unwrap()).is_err());
        for other in ["127.0.0.1:1", "host:1", "n:1", "n_4:1", "n_zz:1", "n_ff:1"] {
            assert_eq!(name_of(&other.parse().unwrap()), None, "{other}");
        }
    }
}
