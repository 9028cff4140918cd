//! Runs [`partisan_fuzz::patterns`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::patterns(data));
