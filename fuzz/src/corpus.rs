//! The committed corpus. `corpus/<target>.txt` has one input per line: a name, then base64 data.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// The inputs of one target, by name.
pub type Inputs = BTreeMap<String, Vec<u8>>;

/// Reads the inputs of a target. A new target has none.
pub fn read(target: &str) -> io::Result<Inputs> {
    match fs::read_to_string(path(target)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Inputs::new()),
        text => parse(&text?).map_err(|error| io::Error::other(format!("{target}.txt: {error}"))),
    }
}

/// Replaces the inputs of a target.
pub fn write(target: &str, inputs: &Inputs) -> io::Result<()> {
    fs::write(path(target), format(inputs))
}

/// Parses a corpus file. An error names the invalid line.
pub fn parse(text: &str) -> io::Result<Inputs> {
    let mut inputs = Inputs::new();
    for (line, number) in text.lines().zip(1..) {
        let wrong = |advice| io::Error::other(format!("line {number}: {advice}"));
        let input = line.split_once(' ').and_then(|(name, data)| Some((name, decode(data)?)));
        let (name, data) = input.ok_or_else(|| wrong("write a name, a space and base64"))?;
        if inputs.insert(name.to_owned(), data).is_some() {
            return Err(wrong("choose a name that no other input has"));
        }
    }
    Ok(inputs)
}

/// Returns the text of a corpus.
#[must_use]
pub fn format(inputs: &Inputs) -> String {
    inputs.iter().map(|(name, data)| format!("{name} {}\n", encode(data))).collect()
}

fn path(target: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "corpus", &format!("{target}.txt")].iter().collect()
}

fn encode(data: &[u8]) -> String {
    let mut text = String::new();
    for group in data.chunks(3) {
        let bits =
            (0..3).fold(0, |bits, at| (bits << 8) | usize::from(*group.get(at).unwrap_or(&0)));
        let digit = |at: usize| char::from(DIGITS[(bits >> (18 - 6 * at)) & 63]);
        text.extend((0..4).map(|at| if at <= group.len() { digit(at) } else { '=' }));
    }
    text
}

fn decode(text: &str) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    let mut bits = 0_usize;
    let mut count = 0;
    for digit in text.trim_end_matches('=').bytes() {
        bits = (bits << 6) | DIGITS.iter().position(|known| *known == digit)?;
        count += 6;
        if count >= 8 {
            count -= 8;
            data.push((bits >> count) as u8);
        }
    }
    (text.len() == data.len().div_ceil(3) * 4).then_some(data)
}
