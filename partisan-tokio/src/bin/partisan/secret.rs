//! `partisan secret`: makes a shared secret.

use std::fmt::Write as _;

use crate::failure::Failure;
use crate::output;

/// Prints a new secret of 256 bits.
pub(crate) fn print() -> Result<(), Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::failed(format!("the operating system gave no random numbers: {error}"))
    })?;
    let text = bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    });
    output::print(&(text + "\n")).map(drop)
}
