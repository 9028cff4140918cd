//! Runs [`partisan_fuzz::fingerprints`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::fingerprints(data));
